//! The promises, judged from the model alone.

use std::collections::BTreeSet;

use super::{
    files::{Files, Truth, restorable, whole},
    world::{SECOND, World},
};
use crate::{Deletion, FileId, Inventory, Reason, reconcile::Duty};

/// A new process compares only the deltas after its latest trusted backup, so it may miss a wrong one.
pub(super) const UNCOMPARED: &str = "restart before a wrong delta is found";

/// Whether a text has "revisions A to B" with all of these.
fn names_revisions(text: &str, first: i64, last: i64) -> bool {
    text.split("revisions ").skip(1).any(|rest| {
        let mut numbers = rest.split([' ', ',']).step_by(2).map(str::parse::<i64>);
        matches!((numbers.next(), numbers.next()), (Some(Ok(a)), Some(Ok(b))) if a <= first && last <= b)
    })
}

impl World {
    /// Whether the latest backup and the latest trusted one remain, with their deltas.
    pub(super) fn may_delete(&self, files: &Inventory, deletions: &[Deletion]) -> bool {
        let latest = whole(files).next().map(|it| it.id);
        let trusted = whole(files).find(|it| {
            let is_confirmed = it.manifest.as_ref().unwrap().confirmed_by != Some(Vec::new());
            it.verified.is_some() || !self.rules.verify && is_confirmed
        });
        let trusted = trusted.map(|it| it.id);
        deletions.iter().all(|it| match it.file {
            FileId::Backup(id) => Some(id) < latest && Some(id) != trusted,
            FileId::Delta(id) => Some(id.end.revision) <= trusted.or(latest).map(|it| it.revision),
        })
    }

    /// The revisions that `keep-deltas` promises, unless another limit overrides it.
    fn recent(&self, all: &BTreeSet<i64>) -> Vec<i64> {
        let keep = &self.rules.keep;
        let latest_ms = self.misdated.last().map_or(0, |it| it * 1000).max(self.wall_ms());
        let oldest_ms = latest_ms + 1000 - base::millis(keep.deltas);
        let is_recent = |it: &i64| self.written_ms[usize::try_from(*it).unwrap()] > oldest_ms;
        let is_limited = keep.max_bytes.is_some() || keep.max_age.is_some();
        all.iter().copied().filter(|it| !is_limited && is_recent(it)).collect()
    }

    /// Judges a deletion by the listing from which it was chosen.
    pub(super) fn check_plan(&self, planned: &Inventory, deletions: &[Deletion]) {
        assert!(
            self.may_delete(planned, deletions),
            "the last trusted state is deleted: {deletions:?}"
        );
        let after = planned.without(|file| deletions.iter().any(|it| it.file == file));
        if matches!(deletions[0].reason, Reason::Expired(_)) {
            let mut last = whole(planned).take(self.rules.keep.last as usize);
            assert!(
                last.all(|it| after.backups.contains(it)),
                "keep-last is broken: {deletions:?}"
            );
            // A backup that is pruned without any delta is only a point in time.
            let (kept, mut owed) = (restorable([&after]), self.recent(&restorable([planned])));
            owed.retain(|it| {
                !kept.contains(it) && whole(planned).all(|own| own.id.revision != *it)
            });
            assert!(owed.is_empty(), "keep-deltas is broken for {owed:?}: {deletions:?}");
        }
    }

    /// A loss is reported only after a fault has destroyed the last reachable copy.
    pub(super) fn check_event(&mut self, host: usize, event: &str) {
        let stored = &self.hosts[host].stored;
        let Some(loss) = stored.lost.iter().find(|it| it.to_string() == event) else { return };
        self.reached.insert("loss reported");
        assert!(self.places.iter().any(|it| it.disturbed.is_some()), "a loss without a fault");
        let reachable = self.places.iter().filter(|it| it.down_until + 120 * SECOND < self.now);
        let left = restorable(&Vec::from_iter(reachable.map(Files::readable)));
        let is_lost =
            loss.revisions.iter().flat_map(|it| it.first..=it.last).any(|it| !left.contains(&it));
        assert!(is_lost || self.trouble > 0, "a loss although a copy remains");
    }

    /// Invariant 12: the bucket alone restores what a host reports as uploaded.
    pub(super) fn check_uploaded(&mut self) {
        let bucket = &self.places[self.bucket()];
        // A listing finds a change from outside within a minute, unless it fails.
        let is_known = bucket.disturbed.is_none_or(|at| {
            self.trouble == 0 && at.max(bucket.down_until) + 150 * SECOND < self.now
        });
        let reached = restorable([&bucket.listed]).last().copied().unwrap_or(0);
        let is_misdated = |at_s| self.misdated.contains(&at_s);
        let is_misdated = bucket.listed.deltas.iter().any(|it| is_misdated(it.0.end.at_s))
            || bucket.listed.backups.iter().any(|it| is_misdated(it.id.at_s));
        for host in &self.hosts {
            let uploaded = host.reconciler.uploaded(bucket.store.dir());
            assert!(uploaded.until_ms <= Some(self.wall_ms()), "uploaded until the future");
            if !is_known || self.bucket_hangs {
                continue;
            }
            assert!(
                uploaded.backup <= whole(&bucket.listed).next().map(|it| it.id),
                "no such backup"
            );
            let missing = self.written_ms.get(usize::try_from(reached + 1).unwrap());
            if let Some((until_ms, missing)) =
                uploaded.until_ms.zip(missing).filter(|_| !is_misdated)
            {
                self.reached.insert("reported time checked");
                assert!(
                    until_ms <= missing + self.ahead_ms,
                    "revision {} is not uploaded",
                    reached + 1
                );
            }
        }
    }

    /// Each of these locations restores the latest state from the latest backup.
    pub(super) fn check_latest(&self, places: std::ops::Range<usize>) {
        let latest = self.latest.as_ref().unwrap().id;
        for (at, files) in places.map(|at| (at, &self.places[at])) {
            let backup =
                files.backup(latest).unwrap_or_else(|| panic!("{at} lacks the latest backup"));
            assert_eq!(backup.verified.is_some(), self.rules.verify, "{at} lacks a verification");
            assert!(
                restorable([&files.listed]).contains(&self.revision()),
                "{at} lacks the latest state"
            );
        }
    }

    pub(super) fn check_converged(&self) {
        self.check_latest(0..self.places.len());
        let all = Vec::from_iter(self.places.iter().map(Files::readable));
        let ids = BTreeSet::from_iter(all.iter().flat_map(whole).map(|it| it.id));
        let recent = self.recent(&restorable(&all));
        for (at, files) in self.places.iter().enumerate() {
            let mut last = ids.iter().rev().take(self.rules.keep.last as usize);
            assert!(
                last.all(|id| files.backup(*id).is_some()),
                "{at} lacks one of the last backups"
            );
            let (held, mut owed) = (restorable([&files.listed]), recent.clone());
            owed.retain(|it| !held.contains(it) && ids.iter().all(|id| id.revision != *it));
            assert!(
                owed.is_empty() || self.odd.is_some(),
                "{at} lacks the recent revisions {owed:?}"
            );
            assert!(at == self.bucket() || all[at] == files.listed, "{at} has a rotten file");
        }
        let copies = self.places.iter().flat_map(|it| it.deltas_with(self.odd.unwrap_or(0)));
        let truths = Vec::from_iter(copies.map(|it| it.2));
        assert!(
            self.reached.contains(UNCOMPARED)
                || !truths.contains(&Truth::Wrong)
                || !truths.contains(&Truth::Intact),
            "deltas disagree"
        );
        let left = restorable(&all);
        for (at, host) in self.hosts.iter().enumerate() {
            let uploaded = host.reconciler.uploaded(self.places[self.bucket()].store.dir());
            assert_eq!((uploaded.failure, host.reconciler.dispute()), (None, None), "h{at} fails");
            assert!(
                host.duty != Duty::Owner || uploaded.until_ms >= host.recorded.map(|it| it.1),
                "h{at} understates"
            );
            assert!(host.reconciler.is_settled(), "h{at} is not settled");
            let mut lost = host.stored.lost.iter().flat_map(|it| &it.revisions);
            assert!(
                lost.all(|it| left.range(it.first..=it.last).count() == 0),
                "h{at} shows a past loss"
            );
            for file in &host.deleted_for_space {
                let mut events = host.events.iter().filter(|it| it.contains("disk space"));
                let is_named = events.any(|event| {
                    event.contains("more that the agent's log names")
                        || match file {
                            FileId::Backup(_) => event.contains(&file.to_string()),
                            FileId::Delta(id) => {
                                names_revisions(event, id.after + 1, id.end.revision)
                            }
                        }
                });
                assert!(is_named, "no event of h{at} names {file} (R22)");
            }
        }
    }
}
