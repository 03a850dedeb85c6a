//! Decides whether a recovery stays within the loss that was allowed, or needs an operator's decision (R18).

use std::collections::BTreeSet;

use lineage::{Loss, Objection};

use crate::{
    recovery::{ANY_AMOUNT, Recovery, RecoveryRequest},
    salvage::Salvage,
};

impl Recovery {
    /// Returns the reason why recovering with `salvage` needs an operator's decision, if it does.
    #[must_use]
    pub fn refusal(&self, salvage: &Salvage) -> Option<String> {
        let request = &self.request;
        request.loss_max?;
        // A dry run shows a gap in advance. A number of log entries does not express consent to
        // weaker access control, or to a loss that only reading the files has revealed.
        let stops = |it: &&Objection| !request.manual || !matches!(it, Objection::Gap { .. });
        let reasons: Vec<String> =
            salvage.objections.iter().filter(stops).map(ToString::to_string).collect();
        if reasons.is_empty() {
            return request.excess(salvage.remaining(self.chosen.as_ref()?.loss));
        }
        let lost = request.confirmed.iter().filter_map(|member| request.voters.get(member));
        let lost: BTreeSet<String> =
            lost.map(|location| format!(" --lost {}", location.host)).collect();
        Some(format!(
            "{}. `etcd-manager report {}` shows the evidence. To recover anyway, run `etcd-manager recover --yes --accept-loss any{}`",
            reasons.join("; "),
            self.id,
            String::from_iter(lost)
        ))
    }
}

impl RecoveryRequest {
    /// Returns a refusal message if `loss` may exceed the allowed limit (R18).
    #[must_use]
    pub fn excess(&self, loss: Loss) -> Option<String> {
        let allowed = self.loss_max?;
        let is_within = match loss {
            Loss::None => true,
            Loss::AtMost { entries, .. } => entries <= allowed,
            Loss::Unknown => allowed == ANY_AMOUNT,
        };
        (!is_within).then(|| {
            if self.manual {
                return format!(
                    "the possible data loss ({loss}) may exceed the accepted limit of {allowed} \
                     entries"
                );
            }
            format!(
                "the possible data loss ({loss}) may exceed the automatic recovery limit of \
                 {allowed} entries. Run `etcd-manager recover` to review it and decide"
            )
        })
    }
}
