//! The token and the first revision of a rebuilt cluster generation, which no earlier generation or
//! cluster may have used (R9). Pure.

use control::{ControlState, recovery::Recovery};
use lineage::Choice;

/// Minimum increase of the revision, so that clients never see it go back even if acknowledged
/// writes were lost.
pub(super) const BUMP: u64 = 1_000_000_000;
/// Revision range reserved per epoch when restoring a backup. It exceeds one generation's revisions
/// plus the bumps of recoveries from logs.
const LINEAGE_REVISIONS: u64 = 1000 * BUMP;
/// Ends the token of a generation to which [`least_revision`] applies. A recovery that an early
/// build recorded lacks it, and its remaining members must start at the same revision as the others.
const ABOVE_SOURCE: &str = "-v14";

/// The `initial-cluster-token` of the generation that `recovery` builds.
///
/// etcd derives the cluster ID and the member IDs from it. Epochs start again in a new cluster, so
/// the token also names the cluster and the control group.
#[must_use]
pub fn recovery_token(spec_token: &str, recovery: &Recovery) -> String {
    let (cluster, attempt) = (recovery.request.cluster.simple(), recovery.attempt);
    format!("{spec_token}-{}-{cluster}-{:x}{ABOVE_SOURCE}", attempt.epoch, attempt.by.as_u128())
}

/// The range of revisions that each epoch reserves.
pub(super) fn stride(choice: &Choice) -> u64 {
    if choice.is_of_snapshot() { LINEAGE_REVISIONS } else { BUMP }
}

/// The epoch of each finished attempt, and the highest revision that it knew.
pub(super) fn earlier(state: &ControlState) -> impl Iterator<Item = (u64, i64)> {
    state.recoveries.iter().filter_map(|recovery| {
        let revision = recovery.image.as_ref()?.revision.max(recovery.highest_revision());
        Some((recovery.choice()?.lineage.epoch.get(), revision))
    })
}

/// The lowest revision at which a generation may start from an image at `revision`.
///
/// An image from another cluster can be far above the range of this cluster's epoch. The generation
/// then starts one stride above it, and each later epoch one stride higher, whatever its own image.
pub(super) fn least_revision(
    choice: &Choice,
    revision: i64,
    earlier: impl Iterator<Item = (u64, i64)>,
) -> u64 {
    if !choice.lineage.token.ends_with(ABOVE_SOURCE) {
        return 0;
    }
    let epoch = choice.lineage.epoch.get();
    // An attempt that adopts a choice must not count the attempt that made it.
    let sources = earlier.filter(|(since, _)| *since < epoch).chain([(epoch, revision)]);
    let above = |(since, revision): (u64, i64)| {
        let strides = (epoch - since + 1).saturating_mul(stride(choice));
        u64::try_from(revision).unwrap_or(0).saturating_add(strides)
    };
    sources.map(above).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use base::{Epoch, Index, MemberId};
    use lineage::{EntryId, Identity};

    use super::*;

    const RANGE: i64 = 1_000_000_000_000;
    const SNAPSHOT: u64 = 0;
    const LOG: u64 = 100;

    fn least(token: &str, epoch: u64, index: u64, revision: i64, earlier: &[(u64, i64)]) -> i64 {
        let (cluster, epoch, token) = (uuid::Uuid::nil(), Epoch::new(epoch), token.to_owned());
        let choice = Choice {
            lineage: Identity { cluster, epoch, token, cluster_id: None },
            seed: MemberId::new(1),
            image_end: EntryId { index: Index::new(index), ..EntryId::default() },
        };
        i64::try_from(least_revision(&choice, revision, earlier.iter().copied())).unwrap()
    }

    #[test]
    fn every_generation_starts_above_a_foreign_image_r9() {
        let foreign = 7 * RANGE + 5;
        let past = [(2, foreign)];
        assert_eq!(least("t-v14", 2, SNAPSHOT, foreign, &[]), foreign + RANGE);
        assert_eq!(least("t-v14", 3, SNAPSHOT, foreign, &past), foreign + 2 * RANGE);
        assert_eq!(least("t-v14", 4, SNAPSHOT, 20, &past), foreign + 3 * RANGE, "an older backup");
        let log = foreign + RANGE + 9;
        let first = least("t-v14", 3, LOG, log, &past);
        let second = least("t-v14", 4, LOG, log, &[(2, foreign), (3, log)]);
        assert_eq!([first - log, second - first], [1_000_000_000; 2], "one log, used twice");
    }

    #[test]
    fn all_builders_of_a_generation_agree_on_its_revision() {
        assert_eq!(least("t-2-ab-cd", 2, SNAPSHOT, 7 * RANGE, &[]), 0, "as an older agent");
        let adopted = least("t-v14", 2, SNAPSHOT, 20, &[(2, 9 * RANGE)]);
        assert_eq!(adopted, least("t-v14", 2, SNAPSHOT, 20, &[]));
    }
}
