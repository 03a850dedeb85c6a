//! The recovery decision after a change of addresses.

use lineage::{Evidence, RecoveryVerdict};

use crate::recovery::{Addresses, RecoveryRequest};

impl Addresses {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(crate) const fn is_unchanged(&self) -> bool {
        matches!(self, Self::Unchanged)
    }
}

impl RecoveryRequest {
    /// The decision for this request.
    #[must_use]
    pub fn decide(&self, evidence: &Evidence) -> RecoveryVerdict {
        match self.addresses {
            Addresses::Unchanged => lineage::decide(evidence),
            Addresses::Changed => lineage::decide_after_move(evidence),
        }
    }
}
