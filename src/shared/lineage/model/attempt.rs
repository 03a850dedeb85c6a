//! Models a coordinator: a control group that fences hosts, collects evidence, chooses a seed, and
//! then opens or aborts the choice.
//!
//! A scenario may have two, as when a control group is re-formed while the old one is still alive.
//! Each has a consistent log, so it never both aborts and opens an attempt.

use std::collections::BTreeSet;

use base::Epoch;
use lineage::{
    Attempt, Candidates, Choice, Evidence, Fence, FenceRequest, Hold, Identity, Loss, RecordState,
    RecoveryVerdict, authority, choose, decide, decide_after_move, is_blocked, may_open,
    may_open_empty,
};
use uuid::Uuid;

use crate::{
    evidence::{Broken, Observed, Setting, evidence, host_of, member, position},
    salvage,
    world::{AtOpen, CLUSTER, Host, Hosts, OLD, Recorded, Truth, each, only},
};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Idle,
    Gathering,
    /// The choice is committed, and the `accepted` hosts have accepted it.
    Chosen {
        choice: Choice,
        loss: Loss,
        accepted: Hosts,
        adopted: bool,
    },
    Opened,
    Aborted,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Coordinator {
    pub(crate) attempt: Attempt,
    pub(crate) phase: Phase,
    pub(crate) observed: Vec<Observed>,
    /// The voter set given with the last confirmation.
    pub(crate) listed: Option<Recorded>,
    /// Distinguishes the cluster tokens of the two control groups.
    pub(crate) token: u8,
}

impl Coordinator {
    pub(crate) fn new(token: u8, author: u8, hosts: usize) -> Self {
        Self {
            token,
            attempt: Attempt { epoch: OLD, by: Uuid::from_u128(u128::from(author) + 1) },
            phase: Phase::Idle,
            observed: vec![Observed::Nothing; hosts],
            listed: None,
        }
    }

    /// Starts an attempt with a higher epoch. Confirmations from earlier attempts remain in its
    /// evidence.
    pub(crate) fn begin(&mut self, epoch: u64) {
        self.attempt.epoch = Epoch::new(epoch);
        self.phase = Phase::Gathering;
        for observed in &mut self.observed {
            if matches!(observed, Observed::Attested(_)) {
                *observed = Observed::Nothing;
            }
        }
    }

    /// Fences one host, which stops its node, promises and reports. Returns false if the host
    /// refuses.
    pub(crate) fn fence(&mut self, setting: &Setting, at: usize, host: &mut Host) -> bool {
        let request = FenceRequest { cluster: CLUSTER, replaces: OLD, attempt: self.attempt };
        let Ok(fence) = host.fence.promise(&request) else { return false };
        host.fence = fence;
        host.up = false;
        host.leads = false;
        host.guarded = setting.stock && setting.broken != Broken::NoGuard;
        self.observed[at] = Observed::Attested(Box::new(host.clone()));
        true
    }

    pub(crate) fn evidence(&self, setting: &Setting) -> Evidence {
        evidence(setting, self.attempt, &self.observed, self.listed)
    }

    /// Makes a choice if the evidence allows one.
    pub(crate) fn decide(&mut self, setting: &Setting, truth: &mut Truth) -> bool {
        let evidence = self.evidence(setting);
        let (choice, mut loss, adopted) = match verdict(setting, &evidence) {
            RecoveryVerdict::Choose { seed, log, loss } => {
                let epoch = self.attempt.epoch;
                let lineage = Identity {
                    cluster: CLUSTER,
                    epoch,
                    token: self.token.to_string(),
                    cluster_id: None,
                };
                (Choice { lineage, seed, image_end: log.last }, loss, false)
            }
            RecoveryVerdict::Adopt { choice, loss } => (choice, loss, true),
            RecoveryVerdict::Restart | RecoveryVerdict::Wait { .. } => return false,
        };
        if setting.broken == Broken::AdoptedLossStands {
            let declared = truth.declared.iter().find(|(declared, _)| *declared == choice);
            match declared {
                Some((_, before)) => loss = *before,
                None => truth.declared.push((choice.clone(), loss)),
            }
        }
        self.phase = Phase::Chosen { choice, loss, accepted: 0, adopted };
        true
    }

    /// Has one host accept the choice. Returns false if it refuses.
    pub(crate) fn accept(&mut self, setting: &Setting, at: usize, host: &mut Host) -> bool {
        let Phase::Chosen { choice, accepted, .. } = &mut self.phase else { return false };
        let mut fence = host.fence.clone();
        if setting.broken == Broken::AbortedIsAccepted && fence.hold == Hold::Free {
            fence.hold = Hold::Promised;
        }
        let Ok(fence) = fence.accept(self.attempt, choice) else { return false };
        host.fence = fence;
        host.up = false;
        host.leads = false;
        *accepted |= only(at);
        true
    }

    /// Opens the new generation if enough agents have accepted and the seed still has its log, or
    /// opens an adopted choice whose seed is gone without data.
    pub(crate) fn open(&mut self, setting: &Setting, hosts: &[Host], truth: &mut Truth) -> bool {
        let Phase::Chosen { choice, loss, accepted, adopted } = &self.phase else { return false };
        let seed = &hosts[host_of(choice.seed)];
        let evidence = self.evidence(setting);
        let is_image = choice.is_image(&position(seed)) || setting.broken == Broken::ImageUnchecked;
        let has_image = seed.disk && !seed.rebuilt && seed.fence.hold != Hold::Free && is_image;
        let is_empty = *adopted
            && setting.broken != Broken::NeverOpenedEmpty
            && may_open_empty(&evidence, choice, &each(*accepted).map(member).collect());
        if !(has_image || is_empty) || !enough(setting, &evidence, *accepted) {
            return false;
        }
        if truth.opened.is_empty() && !is_empty {
            salvage::check(setting, seed, *loss, truth);
        }
        truth.note_opened(choice, *loss, hosts, *adopted);
        self.phase = Phase::Opened;
        true
    }
}

/// The production decision, unless the scenario breaks a rule of the decision itself.
fn verdict(setting: &Setting, evidence: &Evidence) -> RecoveryVerdict {
    let verdict = if setting.moved { decide_after_move(evidence) } else { decide(evidence) };
    let candidates = Candidates::of(evidence);
    match (setting.broken, verdict) {
        (Broken::BlockingIsEnough, RecoveryVerdict::Wait { missing }) => {
            let blocked = candidates.iter().all(|candidate| is_blocked(candidate, evidence));
            match choose(&candidates, evidence) {
                Some((seed, log)) if blocked && !candidates.is_empty() => {
                    let loss = lineage::bound(&candidates, evidence, &log);
                    RecoveryVerdict::Choose { seed, log, loss }
                }
                Some(_) | None => RecoveryVerdict::Wait { missing },
            }
        }
        (Broken::SeedByLength, RecoveryVerdict::Choose { seed, log, loss }) => {
            let logs =
                candidates.voters().into_iter().filter_map(|member| match evidence.class(member) {
                    lineage::Class::Live(log) => Some((member, log)),
                    _ => None,
                });
            let longest = logs.max_by_key(|(_, log)| (log.last.index, log.last.term));
            let (seed, log) = longest.unwrap_or((seed, log));
            RecoveryVerdict::Choose { seed, log, loss }
        }
        (Broken::TailIsKept, RecoveryVerdict::Choose { seed, log, .. }) => {
            let mut tail = log;
            tail.commit = tail.last.index;
            let loss = lineage::bound(&candidates, evidence, &tail);
            RecoveryVerdict::Choose { seed, log, loss }
        }
        (_, verdict) => verdict,
    }
}

fn enough(setting: &Setting, evidence: &Evidence, accepted: Hosts) -> bool {
    let accepted: BTreeSet<_> = each(accepted).map(member).collect();
    let candidates = Candidates::of(evidence);
    if setting.broken == Broken::BlockingIsEnough {
        return candidates.iter().all(|candidate| candidate.is_blocked_by(&accepted));
    }
    // Cross-checks `may_open` against `authority`.
    let with_right = candidates.iter().all(|one| authority(one, evidence, &accepted).is_some());
    let may = may_open(&candidates, evidence, &accepted);
    assert!(!may || with_right, "both are one rule");
    may
}

impl Truth {
    fn note_opened(&mut self, choice: &Choice, loss: Loss, hosts: &[Host], adopted: bool) {
        if self.opened.contains(choice) {
            return;
        }
        self.split |= !self.opened.is_empty();
        let epochs = self.opened.iter().map(|opened| opened.lineage.epoch);
        self.epoch_twice |= epochs.into_iter().any(|epoch| epoch == choice.lineage.epoch);
        self.opened.push(choice.clone());
        if self.at_open.is_none() {
            let mut logs: BTreeSet<_> = hosts.iter().map(|host| host.log.clone()).collect();
            logs.insert(self.committed.clone());
            let image = hosts[host_of(choice.seed)].log.clone();
            self.at_open = Some(AtOpen { logs, image, loss });
            self.note_late();
        }
        self.opened_without_loss |= loss == Loss::None;
        self.opened_with_bound |= matches!(loss, Loss::AtMost { .. });
        self.opened_by_adoption |= adopted;
    }
}

/// An agent that promised but accepted nothing times out and restarts its node.
pub(crate) fn time_out(setting: &Setting, host: &mut Host) -> bool {
    host.fence.hold == Hold::Promised && learn_abort(setting, host, host.fence.promised)
}

/// A host learns of an abort, and restarts its node if its disk and record are unchanged.
pub(crate) fn learn_abort(setting: &Setting, host: &mut Host, attempt: Attempt) -> bool {
    let mut fence = host.fence.abort(attempt);
    let accepted = fence.accepted().map(|accepted| accepted.attempt);
    if setting.broken == Broken::AdoptedIsAborted && accepted == Some(attempt) {
        fence.hold = Hold::Free;
    }
    if fence == host.fence {
        return false;
    }
    host.fence = fence;
    host.guarded = false;
    host.up = host.disk && !host.booted && !host.off && host.record == RecordState::Intact;
    true
}

/// A host learns that a generation was opened, and rebuilds its directory from the image (R3, R9).
pub(crate) fn learn_open(host: &mut Host, choice: &Choice) -> bool {
    let fence: Fence = host.fence.open(choice);
    if fence == host.fence {
        return false;
    }
    host.fence = fence;
    host.rebuilt = host.disk;
    host.up = false;
    host.leads = false;
    true
}
