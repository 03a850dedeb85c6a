//! The drain's part of the status: its holder, the warning when it lasts, and the next step. Pure.

use base::layout::duration;
use control::{Drain, DrainPhase};
use host::problem::{AdvisedCommand, Problem, ProblemCode, Remedy, Subject};

use crate::status::{DrainReport, StatusReport};

/// A drain that has lasted this many seconds may have been forgotten.
const OVERDUE_SECONDS: u64 = 60 * 60;

pub(super) fn report(drain: &Drain, now_ms: u64) -> DrainReport {
    let state = match drain.phase {
        DrainPhase::Draining => "is being drained",
        DrainPhase::Drained if drain.boot_id.is_some() => "is drained until it reboots",
        DrainPhase::Drained => "is drained",
        DrainPhase::Suspended => {
            "holds the drain lock, but its nodes were started again because the cluster needed them; do not reboot it"
        }
        DrainPhase::Returning => "holds the drain lock until its nodes are healthy",
    };
    let age = duration(now_ms.saturating_sub(drain.since_ms) / 1000);
    let reason = if drain.reason.is_empty() { "" } else { &format!("{}, ", drain.reason) };
    DrainReport {
        host: drain.host.clone(),
        nodes: drain.nodes.iter().cloned().collect(),
        reason: drain.reason.clone(),
        since_ms: drain.since_ms,
        until_reboot: drain.boot_id.is_some(),
        phase: drain.phase,
        text: format!("{} {state} ({reason}requested {age} ago)", drain.holder()),
    }
}

pub(super) fn overdue(drain: &Drain, now_ms: u64) -> Option<Problem> {
    let text = format!(
        "{} has held the drain lock for over an hour. Other drains, restarts and defragmentation wait for it",
        drain.holder()
    );
    (now_ms.saturating_sub(drain.since_ms) / 1000 >= OVERDUE_SECONDS)
        .then(|| Problem::new(ProblemCode::DrainOverdue, Subject::Host(drain.host.clone()), text))
}

/// The next step if the quorum needs the drained nodes.
pub(super) fn end_now(report: &StatusReport, drain: &Drain) -> Option<Remedy> {
    let is_needed = drain.keeps_nodes_down() && report.quorum.tolerance < 0;
    // The operator has accepted this outage, but no `apply` works before the drain ends.
    if drain.interrupts {
        return end_later(report, drain).filter(|_| is_needed);
    }
    let text = format!("the cluster has no quorum without {}. Start its nodes now", drain.holder());
    undrain(report, drain, text).filter(|_| is_needed)
}

/// The next step if the quota is full, because a drain blocks defragmentation.
pub(super) fn end_for_quota(report: &StatusReport, drain: &Drain) -> Option<Remedy> {
    let text = format!(
        "the full quota cannot be cleared during the drain of {}. End it now",
        drain.holder()
    );
    undrain(report, drain, text).filter(|_| drain.phase != DrainPhase::Returning)
}

pub(super) fn end_later(report: &StatusReport, drain: &Drain) -> Option<Remedy> {
    let holder = drain.holder();
    let text = match drain.phase {
        DrainPhase::Returning => return None,
        DrainPhase::Suspended => format!(
            "run `drain` again before you reboot {holder} or continue the work on it. If the work is finished, end its drain"
        ),
        DrainPhase::Draining | DrainPhase::Drained => {
            format!("when the work on {holder} is finished, end its drain")
        }
    };
    undrain(report, drain, text)
}

fn undrain(report: &StatusReport, drain: &Drain, text: String) -> Option<Remedy> {
    let is_reachable = report.hosts.iter().all(|it| it.host != drain.host || it.answers);
    (is_reachable && report.rebuilding.is_none())
        .then(|| Remedy::run(text, AdvisedCommand::Undrain { host: drain.host.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_drain_warns_against_a_reboot() {
        let drain =
            Drain { host: "h".to_owned(), phase: DrainPhase::Suspended, ..Drain::default() };
        assert!(report(&drain, 0).text.contains("do not reboot it"));
        let next = end_later(&crate::status::fixtures::report(), &drain);
        assert!(next.unwrap().text.starts_with("run `drain` again"));
    }
}
