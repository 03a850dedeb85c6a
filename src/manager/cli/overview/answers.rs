//! One line for each of an operator's questions: is the cluster healthy, what is it doing, and what
//! would be lost if it failed now? Pure.

use agent::StatusReport;
use base::layout::Tone;
use control::EventOutcome;
use host::{
    MemberState, UploadReport,
    problem::{ProblemCode, Severity},
    reports_full_quota,
};
use serde::Serialize;

use super::{
    operation::Operation,
    text::{counted, elapsed},
};

/// Writes that have waited this long for a backup are a warning.
const UNSAVED_MAX_MS: u64 = 5 * 60 * 1000;
/// The same while the status has warnings, as it does if the recorder is failing.
const UNSAVED_WARNED_MAX_MS: u64 = 30 * 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Answers {
    pub(crate) health: Headline,
    pub(crate) activity: Headline,
    pub(crate) loss: Headline,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Headline {
    pub(crate) level: Level,
    /// One or two words in capitals, or a duration. Conveys the level without colour.
    pub(crate) label: String,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Good,
    Busy,
    Warning,
    Bad,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Problem {
    pub(crate) code: ProblemCode,
    /// `Bad` or `Warning`.
    pub(crate) level: Level,
    pub(crate) text: String,
}

impl Answers {
    /// The answers while the status is stale.
    pub(super) fn unknown(age_ms: Option<u64>, is_connected: bool) -> Self {
        let unknown = |text: &str| answer(Level::Unknown, "UNKNOWN", text);
        let age = elapsed(0, age_ms.unwrap_or(0));
        let cause = if is_connected { "waiting for the agent" } else { "reconnecting" };
        Self {
            health: unknown(&format!("no status for {age}; {cause}")),
            activity: unknown("no current status"),
            loss: unknown("no current status"),
        }
    }

    /// Each answer with its heading.
    pub(crate) fn headed(&self) -> [(&'static str, &Headline); 3] {
        [("Health", &self.health), ("Activity", &self.activity), ("At risk", &self.loss)]
    }
}

impl Level {
    pub(crate) fn tone(self) -> Tone {
        match self {
            Self::Good => Tone::Good,
            Self::Busy => Tone::Strong,
            Self::Warning | Self::Unknown => Tone::Warning,
            Self::Bad => Tone::Bad,
        }
    }
}

fn answer(level: Level, label: &str, text: impl Into<String>) -> Headline {
    Headline { level, label: label.to_owned(), text: text.into() }
}

/// The answer to every question if the agent cannot describe a cluster.
fn without_cluster(report: &StatusReport) -> Option<Headline> {
    if report.removed {
        return Some(answer(Level::Unknown, "UNKNOWN", "this agent was removed from the cluster"));
    }
    let text = match &report.destroyed {
        Some(it) if it.released => format!("cluster {} is no longer managed", it.cluster),
        Some(it) => format!("cluster {} was destroyed", it.cluster),
        None => "the agent manages no cluster".to_owned(),
    };
    report.members.is_empty().then(|| answer(Level::Unknown, "NO CLUSTER", text))
}

pub(crate) fn health(report: &StatusReport, operation: Option<&Operation>) -> Headline {
    if let Some(answer) = without_cluster(report) {
        return answer;
    }
    let (quorum, members) = (report.quorum, &report.members);
    let unknown = report.unknown_voters_remark();
    let voters = format!("{} of {} voters healthy{unknown}", quorum.healthy, quorum.voters);
    if members.iter().all(|member| member.state == MemberState::Stopped) {
        return answer(Level::Bad, "STOPPED", "no node is running");
    }
    let Ok(tolerance) = u64::try_from(quorum.tolerance) else {
        let needed = quorum.voters / 2 + 1;
        return answer(Level::Bad, report.no_quorum_label(), format!("{voters}, {needed} needed"));
    };
    if members.iter().any(|member| reports_full_quota(&member.errors)) {
        return answer(Level::Bad, "NO WRITES", "the space quota was exceeded");
    }
    if !report.divergent.is_empty() {
        let nodes = report.divergent.join(", ");
        return answer(Level::Bad, "DIVERGED", format!("the data of {nodes} differs; {voters}"));
    }
    if report.has(&ProblemCode::ClusterReplaced) {
        return answer(Level::Bad, "REPLACED", voters);
    }
    if report.awaits_restore {
        return answer(Level::Warning, "NOT SERVING", "no keys are served until a restore");
    }
    // The operation comes from the events, which can be seconds ahead of the status.
    let kind =
        operation.map(|it| it.kind.as_str()).filter(|it| ["recovery", "restore"].contains(it));
    if let Some(kind) = kind.or(report.rebuilding.as_deref()).filter(|_| !report.rebuilt_serves) {
        return answer(Level::Warning, "NOT SERVING", format!("a {kind} is restarting all nodes"));
    }
    let text = match tolerance {
        // A member whose agent is down may well be healthy.
        0 if !unknown.is_empty() => format!("{voters}, may survive no failure"),
        0 => format!("{voters}, survives no failure"),
        more => format!("{voters}, survives {}", counted(more, "failure")),
    };
    let is_degraded =
        members.iter().any(|member| !member.is_healthy() && !report.is_adding(member))
            || quorum.healthy < quorum.voters
            || report.rebuilding.is_some()
            || report.problems().iter().any(host::problem::Problem::is_failure);
    if is_degraded {
        answer(Level::Warning, "DEGRADED", text)
    } else {
        answer(Level::Good, "HEALTHY", text)
    }
}

pub(super) fn activity(
    report: &StatusReport,
    operation: Option<&Operation>,
    now_ms: u64,
) -> Headline {
    if let Some(answer) = without_cluster(report) {
        return answer;
    }
    if let Some(fault) = report.control_fault() {
        return answer(Level::Bad, "BLOCKED", format!("{fault}; nothing can be changed"));
    }
    if let Some(Operation { kind, title, since_ms, step, .. }) = operation {
        let label = match kind.as_str() {
            "recovery" => "RECOVERING",
            "restore" => "RESTORING",
            _ => "WORKING",
        };
        let time = since_ms.map_or_default(|it| format!(" ({})", elapsed(it, now_ms)));
        let step = step.as_ref().filter(|step| *step != title);
        let step = step.map_or_default(|step| format!(": {step}"));
        return answer(Level::Busy, label, format!("{title}{time}{step}"));
    }
    if let Some(pause) = &report.paused {
        let reason = if pause.reason.is_empty() { "no reason given" } else { &pause.reason };
        let text = format!("for {}: {reason}", elapsed(pause.since_ms, now_ms));
        return answer(Level::Warning, "PAUSED", text);
    }
    if let Some(drain) = &report.drain {
        return answer(Level::Busy, "HOST DRAIN", &*drain.text);
    }
    let revision = report.spec_revision;
    if !report.maintenance.is_empty() {
        return answer(Level::Busy, "WORKING", report.maintenance.join("; "));
    }
    if report.converged {
        return answer(Level::Good, "IDLE", format!("matches spec revision {revision}"));
    }
    match report.last.as_ref().map(|last| (&last.outcome, last)) {
        Some((EventOutcome::Deferred | EventOutcome::Postponed, last)) => {
            answer(Level::Warning, "WAITING", &*last.reason)
        }
        Some((EventOutcome::Failed | EventOutcome::Refused | EventOutcome::Held, last)) => {
            let text = format!("the last request did not finish: {}", last.reason);
            answer(Level::Warning, "IDLE", text)
        }
        _ => answer(Level::Warning, "IDLE", format!("not converged at spec revision {revision}")),
    }
}

/// The writes that a restore would lack if every member lost its data. `epoch` is the cluster's
/// generation, and `observed_ms` is the time of the report.
pub(super) fn loss(report: &StatusReport, epoch: Option<u64>, observed_ms: u64) -> Headline {
    if let Some(answer) = without_cluster(report) {
        return answer;
    }
    let Some(backup) = &report.backup else {
        return answer(Level::Warning, "ALL DATA", "backups are off");
    };
    let Some(range) = backup.restorable else {
        return match &backup.id {
            Some(_) => answer(Level::Bad, "ALL DATA", "the agent finds no restorable backup"),
            None => answer(Level::Warning, "ALL DATA", "no backup has been taken yet"),
        };
    };
    if epoch.is_some_and(|epoch| range.epoch < epoch) {
        return answer(
            Level::Warning,
            "NEW WRITES",
            "no backup since the last recovery or restore",
        );
    }
    // Without a quorum, an unreachable member may have a later revision.
    let revision = report.members.iter().filter_map(|member| member.revision).max();
    let revision = revision.filter(|_| report.quorum.tolerance >= 0);
    // The members are observed before the backups are listed. If the backups are ahead, writes
    // are arriving, and the number of unsaved ones is unknown.
    let unsaved = revision.and_then(|it| u64::try_from(it - range.last_revision).ok());
    let saved_ms = backup.recorded_ms.unwrap_or(0).max(range.last_ms);
    let time = elapsed(saved_ms, observed_ms);
    let (label, text) = match unsaved {
        Some(0) => ("0 REVISIONS".to_owned(), "backups are up to date".to_owned()),
        Some(count) => {
            (format!("LAST {time}"), format!("{} not saved", counted(count, "revision")))
        }
        None => (format!("LAST {time}"), format!("saved up to revision {}", range.last_revision)),
    };
    let waited_ms = observed_ms.saturating_sub(saved_ms);
    let max_ms = if report.warnings.is_empty() { UNSAVED_MAX_MS } else { UNSAVED_WARNED_MAX_MS };
    // Without `recorded_ms`, deltas are off or have a gap, and only a backup will save the writes.
    let is_late = unsaved != Some(0) && (backup.recorded_ms.is_none() || waited_ms > max_ms);
    let is_failing =
        backup.failure.is_some() || backup.uploads.iter().any(|it| it.failure.is_some());
    let level =
        if is_late || is_failing || revision.is_none() { Level::Warning } else { Level::Good };
    let loss = answer(
        level,
        &label,
        format!("{text}; {}", off_site(report, &backup.uploads, observed_ms)),
    );
    with_rebuild(loss, backup.rebuild.as_ref())
}

fn with_rebuild(loss: Headline, rebuild: Option<&agent::RebuildReport>) -> Headline {
    let Some(rebuild) = rebuild else { return loss };
    let level = if rebuild.configured && !rebuild.ready { Level::Warning } else { loss.level };
    Headline { level, text: format!("{}; {}", loss.text, rebuild.summary), ..loss }
}

/// The state of the copy that survives the loss of all hosts.
fn off_site(report: &StatusReport, uploads: &[UploadReport], observed_ms: u64) -> String {
    match uploads.iter().filter_map(|store| store.uploaded_ms).max() {
        Some(at_ms) => format!("object store {} behind", elapsed(at_ms, observed_ms)),
        None if uploads.is_empty() => "no object store".to_owned(),
        None if report.lacks_leader_agent() => "object store not checked".to_owned(),
        None => "no confirmed upload".to_owned(),
    }
}

pub(crate) fn problems(report: &StatusReport) -> Vec<Problem> {
    let view = |it: host::problem::Problem| Problem {
        level: if it.is_failure() { Level::Bad } else { Level::Warning },
        text: if it.remedy == report.next { it.text } else { it.to_string() },
        code: it.code,
    };
    needing_attention(report).map(view).collect()
}

/// During an operation, the differences from the spec are only its remaining work.
pub(crate) fn needing_attention(
    report: &StatusReport,
) -> impl Iterator<Item = host::problem::Problem> {
    report
        .main_problems()
        .into_iter()
        .filter(|it| it.severity > Severity::Note || report.goal.is_none())
}
