//! Finds the revisions that can no longer be restored after files have gone. Pure.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};
use spec::BackupSpec;

use crate::{
    catalog::Catalog,
    chain::missing,
    inventory::{FileId, Inventory, ListedLocation},
    retention::expiring,
};

/// A message names this many files or ranges.
const NAMED_MAX: usize = 4;

/// Revisions that a location no longer restores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub revisions: Vec<Revisions>,
    /// Names the missing and damaged files.
    pub cause: String,
}

/// Joins the first items, and counts the others.
#[must_use]
pub fn some_of(items: &[impl ToString]) -> String {
    let named = Vec::from_iter(items.iter().take(NAMED_MAX).map(ToString::to_string)).join(", ");
    match items.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Consecutive revisions of one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revisions {
    pub epoch: u64,
    pub first: i64,
    pub last: i64,
}

impl Revisions {
    /// The revisions that a catalog can restore.
    #[must_use]
    pub fn restorable(catalog: &Catalog) -> Vec<Self> {
        let ranges = catalog.ranges().into_iter().map(|it| (it.first, it.last.revision));
        ranges.map(|(id, last)| Self { epoch: id.epoch, first: id.revision, last }).collect()
    }

    /// The revisions that a file holds.
    #[must_use]
    pub const fn of(file: FileId) -> Self {
        let (first, end) = match file {
            FileId::Backup(id) => (id.revision, id),
            FileId::Delta(id) => (id.after + 1, id.end),
        };
        Self { epoch: end.epoch, first, last: end.revision }
    }

    /// The parts of `all` that are not in `others`.
    #[must_use]
    pub fn without(all: &[Self], others: &[Self]) -> Vec<Self> {
        others.iter().fold(all.to_vec(), |left, other| {
            let parts = left.into_iter().flat_map(|it| {
                let before = Self { last: it.last.min(other.first - 1), ..it };
                let after = Self { first: it.first.max(other.last + 1), ..it };
                if it.epoch == other.epoch { vec![before, after] } else { vec![it] }
            });
            parts.filter(|it| it.first <= it.last).collect()
        })
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, first, last } = self;
        if first == last {
            return write!(f, "revision {first} of epoch {epoch}");
        }
        write!(f, "revisions {first} to {last} of epoch {epoch}")
    }
}

impl Inventory {
    /// The files that are not known to be damaged.
    #[must_use]
    pub fn usable_files(&self) -> BTreeSet<FileId> {
        let backups = self.backups.iter().filter(|it| it.whole().is_some());
        let deltas = self.deltas.iter().filter(|it| it.1 > 0).map(|it| FileId::Delta(it.0));
        backups.map(|it| FileId::Backup(it.id)).chain(deltas).collect()
    }

    /// This listing without the files for which `is_gone` holds.
    #[must_use]
    pub fn without(&self, is_gone: impl Fn(FileId) -> bool) -> Self {
        let mut left = self.clone();
        left.backups.retain(|it| !is_gone(FileId::Backup(it.id)));
        left.deltas.retain(|(id, _)| !is_gone(FileId::Delta(*id)));
        left
    }
}

impl ListedLocation {
    /// What an earlier listing restored and this one does not, although all these rules would keep it.
    #[must_use]
    pub fn lost_since(
        &self,
        earlier: &Inventory,
        rules: &[BackupSpec],
        now_s: u64,
    ) -> Option<Loss> {
        let current = &self.inventory;
        let gone = &earlier.usable_files() - &current.usable_files();
        if gone.is_empty() {
            return None;
        }
        let held = self.restorable_with(current.clone());
        if Revisions::without(&self.restorable_with(earlier.clone()), &held).is_empty() {
            return None;
        }
        let (mut all, lacking) =
            (current.without(|it| gone.contains(&it)), earlier.without(|it| !gone.contains(&it)));
        all.backups.extend(lacking.backups);
        all.deltas.extend(lacking.deltas);
        all.deltas.sort_unstable();
        let mut expired = possibly_pruned(&all, earlier, rules, now_s);
        // Different moments may prune different bases, but none prunes them all.
        let due = BTreeSet::from_iter(rules.iter().flat_map(|it| expiring(&all, it, now_s)));
        expired.retain(|it| gone.contains(it) || due.contains(it));
        let owed = self.restorable_with(earlier.without(|it| expired.contains(&it)));
        let revisions = Revisions::without(&owed, &held);
        if revisions.is_empty() {
            return None;
        }
        let causes = Vec::from_iter(gone.difference(&expired).filter_map(|it| self.fate(*it)));
        Some(Loss { revisions, cause: some_of(&causes) })
    }

    /// Describes a file that is no longer usable; `None` for a delta that was merged into another.
    fn fate(&self, file: FileId) -> Option<String> {
        let Inventory { backups, deltas, quarantined, .. } = &self.inventory;
        let is_damaged = match file {
            FileId::Backup(id) => backups.iter().any(|it| it.id == id),
            FileId::Delta(id) => {
                let near = deltas.iter().filter(|it| it.1 > 0 && it.0.overlaps(&id));
                missing(&[id], &Vec::from_iter(near.map(|it| it.0))).first()?;
                quarantined.contains(&id) || deltas.iter().any(|it| it.0 == id)
            }
        };
        Some(format!("{file} {}", if is_damaged { "is damaged" } else { "is missing" }))
    }

    /// The revisions that this location alone can restore with these files.
    #[must_use]
    pub fn restorable_with(&self, inventory: Inventory) -> Vec<Revisions> {
        Revisions::restorable(&Catalog::new(vec![Self { store: self.store.clone(), inventory }]))
    }
}

/// The number of earlier moments at which the rules are evaluated too.
const MOMENTS_MAX: usize = 4;

/// The files that the rules may have deleted at any moment since `earlier`. `all` has the files of
/// both listings.
fn possibly_pruned(
    all: &Inventory,
    earlier: &Inventory,
    rules: &[BackupSpec],
    now_s: u64,
) -> BTreeSet<FileId> {
    // A backup is pruned before the deltas arrive for which it would have been kept.
    let before_deltas = Inventory { deltas: earlier.deltas.clone(), ..all.clone() };
    // Until a new backup is verified, its predecessor takes space and can displace deltas.
    let mut before_verification = all.clone();
    for backup in &mut before_verification.backups {
        let known = earlier.backups.iter().find(|it| it.id == backup.id);
        backup.verified = known.and_then(|it| it.verified.clone());
    }
    // A backup that neither listing has may have taken space too.
    let largest = all.backups.iter().filter_map(|it| Some(it.whole()?.stored.bytes)).max();
    let mut pruned = BTreeSet::new();
    for mut rules in rules.iter().cloned() {
        rules.keep.max_bytes =
            rules.keep.max_bytes.map(|it| it.saturating_sub(largest.unwrap_or(0)));
        for files in [all, &before_deltas, &before_verification] {
            pruned.extend(expiring(files, &rules, now_s));
        }
        // Deltas expire when the next kept backup reaches the age of `keep-deltas`. A moment later,
        // that backup may no longer be kept, and the rules would spare them again.
        let aged = all.backups.iter().map(|it| it.id.at_s + rules.keep.deltas.as_secs());
        let aged = BTreeSet::from_iter(aged.filter(|it| *it < now_s));
        for at_s in aged.into_iter().rev().take(MOMENTS_MAX) {
            pruned.extend(expiring(all, &rules, at_s));
        }
    }
    pruned
}

#[cfg(test)]
mod tests {
    use disk::{Disk as _, sim::SimDisk};

    use super::*;
    use crate::{Store, Verified, fixture};

    /// Verified backups of revisions 2 and 8, and a delta for each revision from 3 to 13.
    fn listed() -> (Store, Inventory) {
        let (disk, history) = (SimDisk::new(), fixture::history(&vec![vec![(1, 0, false)]; 12]));
        let (store, first) = fixture::recorded(&disk, &history, 2, 1);
        disk.remove_file("/scratch/base".as_ref()).unwrap();
        for id in [first.id, fixture::backup(&disk, &store, &history, 8).id] {
            store.note_verified(id, &Verified::new(1)).unwrap();
        }
        (store.clone(), ListedLocation::list(store).unwrap().inventory)
    }

    fn rules(settings: &str) -> BackupSpec {
        let text = format!(
            "[cluster]\nname = 'c'\n[backup]\nto = '/b'\n{settings}\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n"
        );
        spec::parse("/c.toml".as_ref(), &text).unwrap().spec.backup.unwrap()
    }

    fn loss(store: &Store, earlier: &Inventory, rules: &[BackupSpec], now_s: u64) -> Option<Loss> {
        ListedLocation::list(store.clone()).unwrap().lost_since(earlier, rules, now_s)
    }

    const fn range(first: i64, last: i64) -> Revisions {
        Revisions { epoch: 1, first, last }
    }

    #[test]
    fn a_loss_has_the_revisions_that_depend_on_a_missing_or_damaged_file() {
        let (store, earlier) = listed();
        let (base, delta) = (earlier.backups[1].id, earlier.deltas[2].0);
        let lost = || loss(&store, &earlier, &[rules("")], 100);
        assert_eq!(lost(), None);
        store.quarantine_delta(delta).unwrap();
        let cause = format!("delta {delta} is damaged");
        assert_eq!(lost(), Some(Loss { revisions: vec![range(5, 7)], cause: cause.clone() }));
        store.remove(base).unwrap();
        let cause = format!("backup {base} is missing, {cause}");
        assert_eq!(lost(), Some(Loss { revisions: vec![range(2, 7)], cause }));
    }

    #[test]
    fn neither_pruning_nor_a_backup_that_deltas_replace_is_a_loss() {
        let (store, earlier) = listed();
        store.remove(earlier.backups[0].id).unwrap();
        assert_eq!(loss(&store, &earlier, &[rules("")], 100), None);

        let ((store, earlier), short, now_s) = (listed(), rules("keep-last = 1"), 1_000_000);
        store.prune(&short, now_s, drop).unwrap();
        assert!(loss(&store, &earlier, &[rules("")], 100).is_some());
        assert_eq!(loss(&store, &earlier, &[short, rules("")], now_s), None);
    }

    #[test]
    fn deltas_that_a_size_limit_displaced_before_a_verification_are_no_loss() {
        let (store, mut earlier) = listed();
        let mut new = earlier.backups[0].clone();
        new.id.revision = 13;
        new.manifest.as_mut().unwrap().id = new.id;
        let mut rules = rules("keep-last = 1");
        rules.keep.max_bytes = Some(earlier.stored_bytes());
        earlier.backups.insert(0, crate::Backup { verified: None, ..new.clone() });
        let pruned = expiring(&earlier, &rules, 100);
        let mut inventory = earlier.without(|it| pruned.contains(&it));
        inventory.backups[0] = new;
        assert!(inventory.deltas.len() < earlier.deltas.len());
        assert_eq!(ListedLocation { store, inventory }.lost_since(&earlier, &[rules], 100), None);
    }

    #[test]
    fn deltas_that_expired_before_their_successors_base_are_no_loss() {
        let (store, listed) = listed();
        let id = |(epoch, revision, at_s)| crate::BackupId { epoch, revision, at_s };
        let backups = [(2, 140, 96), (2, 100, 33), (1, 1, 2)].map(|state| {
            let mut backup = crate::Backup { id: id(state), ..listed.backups[0].clone() };
            backup.manifest.as_mut().unwrap().id = backup.id;
            backup
        });
        let deltas = [(1, (1, 22, 20)), (100, (2, 140, 90))]
            .map(|(after, end)| (crate::DeltaId { end: id(end), after, is_encrypted: false }, 1));
        let earlier = Inventory { backups: backups.into(), deltas: deltas.into(), ..listed };
        let rules = [rules("keep-last = 1\nkeep-deltas = '92s'")];
        let pruned = expiring(&earlier, &rules[0], 126);
        assert!(!pruned.is_subset(&expiring(&earlier, &rules[0], 186)));
        let inventory = earlier.without(|it| pruned.contains(&it));
        assert_eq!(ListedLocation { store, inventory }.lost_since(&earlier, &rules, 186), None);
    }

    #[test]
    fn revisions_are_subtracted_within_their_epoch() {
        let others =
            [range(1, 2), range(5, 5), Revisions { epoch: 2, ..range(0, 99) }, range(30, 40)];
        assert_eq!(Revisions::without(&[range(2, 9)], &others), [range(3, 4), range(6, 9)]);
    }
}
