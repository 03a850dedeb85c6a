//! The drain's part of the status: its holder, the warning when it lasts, and the next step. Pure.

use control::{Drain, DrainPhase};

use crate::status::{Advice, DrainReport, StatusReport, layout::duration};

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

/// Adds the warning and, unless another problem comes first, the next step.
pub(super) fn add(report: &mut StatusReport, drain: &Drain, now_ms: u64) {
    let holder = drain.holder();
    if now_ms.saturating_sub(drain.since_ms) / 1000 >= OVERDUE_SECONDS {
        report.warnings.push(format!(
            "{holder} has held the drain lock for over an hour. Other drains, restarts and defragmentation wait for it"
        ));
    }
    if drain.keeps_nodes_down() {
        let members = report.members.iter_mut().filter(|it| drain.nodes.contains(&it.name));
        for exit in members.flat_map(|it| &mut it.last_exit).filter(|it| it.cause == "stopped") {
            exit.remedy = format!("run `etcd-manager {}`", drain.undrain());
        }
    }
    let is_reachable = report.hosts.iter().all(|it| it.host != drain.host || it.answers);
    let is_needed = drain.keeps_nodes_down() && !drain.interrupts && report.quorum.tolerance < 0;
    if is_reachable && is_needed && !report.agents_lack_quorum() && report.rebuilding.is_none() {
        let text = format!("the cluster has no quorum without {holder}. Start its nodes now");
        report.advice = Some(Advice::run(text, &drain.undrain()));
    }
    if is_reachable
        && report.rebuilding.is_none()
        && report.advice.is_none()
        && drain.phase != DrainPhase::Returning
    {
        let text = if drain.phase == DrainPhase::Suspended {
            format!(
                "run `drain` again before you reboot {holder} or continue the work on it. If the work is finished, end its drain"
            )
        } else {
            format!("when the work on {holder} is finished, end its drain")
        };
        report.advice = Some(Advice::run(text, &drain.undrain()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_drain_warns_against_a_reboot() {
        let drain =
            Drain { host: "h".to_owned(), phase: DrainPhase::Suspended, ..Drain::default() };
        assert!(report(&drain, 0).text.contains("do not reboot it"));
        let mut status = StatusReport { advice: None, ..crate::status::tests::report() };
        add(&mut status, &drain, 0);
        assert!(status.advice.unwrap().text.starts_with("run `drain` again"));
    }
}
