//! Derives the [`Blueprint`] of a recovery, including how far its revision and raft index are raised (R9). Pure.

use std::collections::BTreeMap;

use control::{
    ControlState,
    recovery::{Image, Recovery},
};
use lineage::{Blueprint, Choice, VoterReport, revision_to_exceed};

use crate::recovery::rebuild::numbering::{self, BUMP};

/// Range of raft indexes reserved per epoch in a cluster that has stock members.
const LINEAGE_INDEXES: u64 = 1_000_000_000_000;

/// The inputs of the new data directories. `recovery` is the one in progress, or a forecast of it.
#[must_use]
pub fn blueprint(
    state: &ControlState,
    recovery: &Recovery,
    choice: &Choice,
    image: &Image,
    members: &BTreeMap<String, Vec<String>>,
) -> Blueprint {
    let revision = image.revision;
    let least = numbering::least_revision(choice, revision, numbering::earlier(state));
    Blueprint {
        lineage: choice.lineage.clone(),
        sha256: image.sha256.clone(),
        members: members.clone(),
        revision_bump: bump(choice, revision, observed(recovery, choice, revision))
            .max(least.saturating_sub(revision.unsigned_abs())),
        index_bump: index_bump(recovery, choice, least),
        etcd_version: recovery.request.etcd_version.clone(),
        clears_alarms: image.clears_alarms,
    }
}

/// How far to raise the raft index of a cluster that has stock members.
///
/// An auth token names the index of its login. Stock etcd waits for that index before it checks the
/// token, so a client of the old cluster would hang instead of logging in again. All hosts decide
/// alike, because the evidence is committed. The index follows `least_revision`, which stays above
/// the generations that came from another cluster's image.
fn index_bump(recovery: &Recovery, choice: &Choice, least_revision: u64) -> Option<u64> {
    let mut reports = recovery.reports.values();
    let has_stock =
        reports.any(|report| matches!(report, VoterReport::Attested(it) if it.is_stock()));
    has_stock
        .then(|| choice.lineage.epoch.get().saturating_mul(LINEAGE_INDEXES).max(least_revision))
}

/// The highest revision that clients may have seen, if the bump has to take it into account. Every host must compute the same value.
fn observed(recovery: &Recovery, choice: &Choice, revision: i64) -> i64 {
    let highest = recovery.highest_revision();
    if recovery.request.restores() {
        revision_to_exceed(recovery.request.revision_ceiling(), highest)
    } else if recovery.salvage.is_some() {
        unreached(choice, revision, highest)
    } else {
        0
    }
}

/// `highest` if the usual bump would not lead well beyond it, else 0. The bump thus rarely depends on which sources answer.
fn unreached(choice: &Choice, revision: i64, highest: i64) -> i64 {
    let usual = revision.saturating_add_unsigned(bump(choice, revision, 0));
    if highest.saturating_add_unsigned(BUMP / 2) > usual { highest } else { 0 }
}

/// Computes the revision bump, which must lead above the revision that clients may have `observed`. The
/// target grows with the epoch, because an aborted generation may lie in between, and a backup may
/// predate recoveries that bumped too.
fn bump(choice: &Choice, revision: i64, observed: i64) -> u64 {
    let from = choice.lineage.epoch.get().saturating_mul(numbering::stride(choice));
    let above = u64::try_from(observed).unwrap_or(0).saturating_add(BUMP);
    from.max(above).saturating_sub(u64::try_from(revision).unwrap_or(0)).max(BUMP)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn revisions_never_decrease_whichever_backup_is_restored() {
        let choice = |epoch, index| {
            let lineage = lineage::Identity {
                cluster: uuid::Uuid::nil(),
                epoch: base::Epoch::new(epoch),
                token: String::new(),
                cluster_id: None,
            };
            let image_end =
                lineage::EntryId { index: base::Index::new(index), ..Default::default() };
            Choice { lineage, seed: base::MemberId::new(1), image_end }
        };
        let after = |revision: i64, choice: &Choice| {
            revision + i64::try_from(bump(choice, revision, 0)).unwrap()
        };
        // If two generations are built from the same log, the later one starts above the earlier one.
        assert!(after(8, &choice(4, 100)) >= after(8, &choice(3, 100)) + 1_000_000_000);
        // Restore an old backup, then a backup of the result, then a log, then the old backup
        // again.
        let mut highest = 5_000;
        let first = after(20, &choice(2, 0));
        let second = after(first + 7, &choice(3, 0));
        let third = after(second + 9, &choice(4, 100));
        for next in [first, second, third, after(20, &choice(5, 0))] {
            assert!(next > highest + 1000, "{next} after {highest}");
            highest = next;
        }
        // A cluster with very high revisions, as after a manual restore with a bump.
        let observed = 9_000_000_000_000;
        assert!(bump(&choice(2, 0), 20, observed) > observed.unsigned_abs());
        // Revisions that are recorded but not recovered.
        let log = choice(2, 100);
        assert_eq!(
            unreached(&log, 20, 5_000),
            0,
            "an attempt that adopts the image computes the same bump"
        );
        assert!(bump(&log, 20, unreached(&log, 20, observed)) > observed.unsigned_abs());
    }
}
