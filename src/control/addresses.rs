//! The recovery decision after a change of addresses.

use lineage::{Candidates, Evidence, RecoveryVerdict};

use crate::recovery::{Addresses, RecoveryRequest};

impl Addresses {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(crate) const fn is_unchanged(&self) -> bool {
        matches!(self, Self::Unchanged)
    }
}

impl RecoveryRequest {
    /// [`lineage::decide`], except that a change of addresses replaces intact logs too. The old
    /// generation must then be fenced as for a restore, and every voter accounted for (R1).
    #[must_use]
    pub fn decide(&self, evidence: &Evidence) -> RecoveryVerdict {
        let verdict = lineage::decide(evidence);
        let replaces = verdict == RecoveryVerdict::Restart
            && self.addresses == Addresses::Changed
            && evidence.unknown().is_empty()
            && lineage::may_restore(evidence);
        let candidates = Candidates::of(evidence);
        match lineage::choose(&candidates, evidence) {
            Some((seed, log)) if replaces => RecoveryVerdict::Choose {
                seed,
                log,
                loss: lineage::bound(&candidates, evidence, &log),
            },
            _ => verdict,
        }
    }
}
