//! Rates a status document for `--check` and `--wait`. Pure.

use agent::StatusReport;
use base::layout::printable;
use host::problem::{ProblemCode, Severity};

use crate::overview::{Level, answers};

/// The states of a monitoring plugin. The values are its exit statuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) state: State,
    /// Whether all members and agents are healthy, and no operation is about to change that.
    pub(super) is_ready: bool,
    /// The health, followed by the most serious problem.
    pub(super) text: String,
}

impl Verdict {
    pub(super) fn of(report: &StatusReport) -> Self {
        let health = answers::health(report, None);
        if health.level == Level::Unknown {
            let cause = report.advice.as_ref().map(|it| &it.text).or_else(|| report.notes.first());
            let cause = cause.map_or_default(|it| format!("; {it}"));
            return Self { state: State::Unknown, is_ready: false, text: health.text + &cause };
        }
        let unsettled = unsettled(report);
        let mut found = answers::needing_attention(report).peekable();
        // The headline states a full quota.
        let critical = found
            .next_if(|it| it.severity == Severity::Critical && it.code != ProblemCode::QuotaFull);
        // An outvoted member is also unhealthy, for the same reason.
        let outvoted = critical
            .as_ref()
            .filter(|it| it.code == ProblemCode::MemberDivergent)
            .map(|it| it.subject.clone());
        let found = found.filter(|it| {
            it.code != ProblemCode::MemberUnhealthy || Some(&it.subject) != outvoted.as_ref()
        });
        let critical = critical.map(|it| match report.control_fault() {
            Some(fault) if it.code == ProblemCode::AgentsLackQuorum => fault,
            _ => it.text,
        });
        let mut problems =
            Vec::from_iter(found.map(|it| it.text).filter(|it| !unsettled.contains(it)));
        problems.extend(report.paused.as_ref().map(|pause| pause.text.clone()));
        if problems.is_empty() && unsettled.is_empty() && !report.converged && report.goal.is_none()
        {
            problems.push("the cluster does not match its spec".to_owned());
        }
        let is_down = health.level == Level::Bad
            || report.awaits_restore
            || report.rebuilding.is_some() && !report.rebuilt_serves;
        let is_healthy = health.level == Level::Good && critical.is_none() && unsettled.is_empty();
        let state = if is_down || critical.is_some() {
            State::Critical
        } else if is_healthy && problems.is_empty() {
            State::Ok
        } else {
            State::Warning
        };
        let label = if is_down { format!("{}, ", health.label) } else { String::new() };
        let mut parts = vec![format!("{}: {label}{}", report.cluster, health.text)];
        parts.extend(critical);
        parts.extend(unsettled);
        parts.extend(report.goal.as_ref().map(|goal| format!("{goal} in progress")));
        parts.extend(problems.first().map(|first| match problems.len() {
            1 => first.clone(),
            count => format!("first of {count} problems: {first}"),
        }));
        Self { state, is_ready: is_healthy && report.goal.is_none(), text: parts.join("; ") }
    }
}

/// The reasons not to rely on members that are healthy at this moment.
fn unsettled(report: &StatusReport) -> Vec<String> {
    let lagging = report.problems().into_iter().filter(|it| it.code == ProblemCode::AgentBehind);
    report.drain.iter().map(|drain| drain.text.clone()).chain(lagging.map(|it| it.text)).collect()
}

/// Joins the lines of a message, and removes its control characters.
pub(super) fn one_line(text: &str) -> String {
    printable(text).split_whitespace().collect::<Vec<_>>().join(" ")
}
