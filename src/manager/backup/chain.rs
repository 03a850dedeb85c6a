//! Pure functions on delta names: finding chains from a backup, finding gaps, and selecting deltas
//! to merge.

use std::collections::BTreeSet;

use crate::{delta::DeltaId, id::BackupId};

/// The number of small deltas that are merged into one. Without merging, a delta every ten seconds
/// would create thousands of files a day.
const MERGED: usize = 60;
/// Deltas of this size or more, stored or uncompressed, are not merged.
pub(crate) const SMALL_BYTES: u64 = 1 << 20;

/// Returns the chain of deltas that continues from `from`, up to `until` or the first gap. Each
/// step uses the delta that reaches furthest.
#[must_use]
pub(crate) fn chain(from: BackupId, deltas: &[DeltaId], until: i64) -> Vec<DeltaId> {
    let (mut chain, mut reached) = (Vec::new(), from.revision);
    let is_later = |it: &DeltaId| it.end.epoch == from.epoch && it.end.revision > from.revision;
    let deltas: Vec<DeltaId> = deltas.iter().copied().filter(is_later).collect();
    while reached < until {
        let next =
            deltas.iter().filter(|delta| delta.after <= reached && delta.end.revision > reached);
        let Some(next) = next.max_by_key(|delta| delta.end.revision) else { break };
        reached = next.end.revision;
        chain.push(*next);
    }
    chain
}

/// The stored size of a chain. `deltas` holds names and stored sizes.
pub(crate) fn chain_bytes(from: BackupId, deltas: &[(DeltaId, u64)], until: i64) -> u64 {
    let names: Vec<DeltaId> = deltas.iter().map(|(id, _)| *id).collect();
    let chain: BTreeSet<DeltaId> = chain(from, &names, until).into_iter().collect();
    let packed = deltas.iter().filter(|(id, _)| chain.contains(id)).map(|(_, bytes)| bytes);
    packed.sum()
}

/// Returns the last state reachable from `from` without a gap.
#[must_use]
pub(crate) fn restorable_to(from: BackupId, deltas: &[DeltaId]) -> BackupId {
    let mut sorted: Vec<&DeltaId> = deltas.iter().filter(|it| it.end.epoch == from.epoch).collect();
    sorted.sort_unstable_by_key(|delta| delta.after);
    sorted.into_iter().fold(from, |reached, delta| {
        let leads_on = delta.after <= reached.revision && delta.end.revision > reached.revision;
        if leads_on { delta.end } else { reached }
    })
}

/// Merges the deltas into unbroken runs, which name no file but reach the same states.
#[must_use]
pub fn runs(deltas: &[DeltaId]) -> Vec<DeltaId> {
    let mut runs = deltas.to_vec();
    runs.sort_by_key(|delta| (delta.end.epoch, delta.after));
    runs.dedup_by(|next, run| {
        let continues = next.end.epoch == run.end.epoch && next.after <= run.end.revision;
        if continues && next.end.revision > run.end.revision {
            run.end = next.end;
        }
        continues
    });
    runs
}

/// Returns the local deltas that contain revisions missing from `remote`, each with the revision
/// before the first missing one.
pub(crate) fn missing(local: &[DeltaId], remote: &[DeltaId]) -> Vec<(DeltaId, i64)> {
    let runs = runs(remote);
    let lacking = local.iter().map(|delta| {
        let started = runs.iter().find(|run| run.overlaps(delta) && run.after <= delta.after);
        (*delta, started.map_or(delta.after, |run| run.end.revision))
    });
    lacking.filter(|(delta, after)| *after < delta.end.revision).collect()
}

/// The revisions that no delta has, from the first backup of each epoch up to the last state of that epoch among all arguments.
pub(crate) fn gaps(backups: &[BackupId], deltas: &[DeltaId], ends: &[BackupId]) -> Vec<DeltaId> {
    let epochs: BTreeSet<u64> = backups.iter().map(|id| id.epoch).collect();
    let mut gaps = Vec::new();
    for epoch in epochs {
        let mut deltas: Vec<_> = deltas.iter().filter(|id| id.end.epoch == epoch).collect();
        deltas.sort_unstable_by_key(|id| id.after);
        let revisions = |ids: &[BackupId]| -> Vec<i64> {
            ids.iter().filter(|id| id.epoch == epoch).map(|id| id.revision).collect()
        };
        let backups = revisions(backups);
        let Some(mut after) = backups.iter().copied().min() else { continue };
        let last = backups.into_iter().chain(revisions(ends)).fold(after, i64::max);
        let covered = deltas.iter().map(|id| (id.after, id.end.revision));
        for (start, end) in covered.chain([(last, last)]) {
            if start > after {
                let end = BackupId { epoch, revision: start, at_s: 0 };
                gaps.push(DeltaId { end, after, is_encrypted: false });
            }
            after = after.max(end);
        }
    }
    gaps
}

/// Returns the first run of `MERGED` small, consecutive deltas, or an empty slice. `deltas` holds
/// sorted names and stored sizes.
pub(crate) fn to_merge(deltas: &[(DeltaId, u64)]) -> &[(DeltaId, u64)] {
    // Deltas can overlap if two hosts write to a shared directory.
    let follows = |pair: &[(DeltaId, u64)]| {
        let [(first, one), (second, other)] = pair else { return false };
        let is_next = first.end.epoch == second.end.epoch && second.after <= first.end.revision;
        is_next && *one < SMALL_BYTES && *other < SMALL_BYTES
    };
    let mut start = 0;
    for at in 1..deltas.len() {
        if !follows(&deltas[at - 1..=at]) {
            start = at;
        } else if at + 1 - start == MERGED {
            return &deltas[start..=at];
        }
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delta(after: i64, revision: i64) -> DeltaId {
        DeltaId {
            end: BackupId { epoch: 1, revision, at_s: revision.unsigned_abs() },
            after,
            is_encrypted: false,
        }
    }

    fn backup(revision: i64) -> BackupId {
        BackupId { epoch: 1, revision, at_s: 0 }
    }

    #[test]
    fn a_chain_starts_at_any_revision_and_ends_at_a_gap() {
        let other = DeltaId { end: BackupId { epoch: 2, ..delta(60, 90).end }, ..delta(60, 90) };
        let all = [delta(1, 20), delta(20, 25), delta(20, 40), delta(40, 60), delta(61, 80), other];
        assert_eq!(chain(backup(10), &all, i64::MAX), [all[0], all[2], all[3]]);
        assert_eq!(chain(backup(10), &all, 30), [all[0], all[2]]);
        assert_eq!(chain(backup(10), &all, 20), [all[0]]);
        assert_eq!(chain(backup(60), &all, i64::MAX), []);
        assert_eq!(restorable_to(backup(60), &all), backup(60));
        assert_eq!(restorable_to(backup(70), &all).revision, 80);
        assert_eq!(runs(&all), [delta(1, 60), delta(61, 80), other]);
    }

    #[test]
    fn missing_deltas_are_found_by_revision_not_by_file() {
        let local = [delta(1, 15), delta(15, 25), delta(25, 35), delta(35, 40), delta(40, 50)];
        let remote = [delta(1, 10), delta(10, 20), delta(30, 40)];
        assert_eq!(missing(&local, &remote), [(local[1], 20), (local[2], 25), (local[4], 40)]);
    }

    #[test]
    fn only_small_consecutive_deltas_are_merged() {
        let mut all: Vec<_> = (1..60).map(|at| (delta(at, at + 1), 9)).collect();
        assert_eq!(to_merge(&all), []);
        all.push((delta(60, 61), 9));
        assert_eq!(to_merge(&all), &all[..]);
        all[30].1 = SMALL_BYTES;
        assert_eq!(to_merge(&all), []);
        all.extend((61..120).map(|at| (delta(at, at + 1), 9)));
        assert_eq!(to_merge(&all), &all[31..91]);
        all.remove(50);
        assert_eq!(to_merge(&all).first(), Some(&all[50]), "after the gap");
    }
}
