//! The progress check (R19): once failures stop, one more attempt of a single control group leads to
//! a serving cluster.

use lineage::{Candidates, RecordTrust, RecoveryVerdict, decide, may_open, may_restore};

use crate::{
    attempt::{Coordinator, learn_abort},
    evidence::{Observed, Setting},
    world::{Host, Truth, newest},
};

/// Aborts the current attempt, and starts another in which every host answers or is confirmed off.
/// Returns whether the members can then be restarted, recovered from a log or, if no log is left,
/// restored from a backup.
pub(crate) fn can_serve(
    setting: &Setting,
    mut hosts: Vec<Host>,
    mut coordinator: Coordinator,
    mut truth: Truth,
) -> bool {
    // An opened generation that cannot serve is an initial state of this model with lost disks.
    if !truth.opened.is_empty() {
        return true;
    }
    let aborted = coordinator.attempt;
    let used = hosts.iter().map(|host| host.fence.promised.epoch).fold(aborted.epoch, Ord::max);
    coordinator.begin(used.get() + 1);
    if setting.trust == RecordTrust::Confirmed || hosts.iter().any(|host| host.off) {
        coordinator.listed = Some(newest(&truth, setting.first));
    }
    for (at, host) in hosts.iter_mut().enumerate() {
        if host.off {
            coordinator.observed[at] = Observed::Confirmed(coordinator.attempt);
        } else {
            learn_abort(setting, host, aborted);
            coordinator.fence(setting, at, host);
        }
    }
    let evidence = coordinator.evidence(setting);
    match decide(&evidence) {
        RecoveryVerdict::Restart => true,
        RecoveryVerdict::Wait { .. } => {
            let witnesses = evidence.witnesses().map(|(member, _)| member).collect();
            may_restore(&evidence) && may_open(&Candidates::of(&evidence), &evidence, &witnesses)
        }
        RecoveryVerdict::Choose { .. } | RecoveryVerdict::Adopt { .. } => {
            coordinator.decide(setting, &mut truth);
            for (at, host) in hosts.iter_mut().enumerate().filter(|(_, host)| !host.off) {
                coordinator.accept(setting, at, host);
            }
            coordinator.open(setting, &hosts, &mut truth)
        }
    }
}
