//! The model of a directory or a bucket. All files are of epoch 1.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{Backup, BackupId, Change, DeltaId, FileId, Inventory, Store};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Truth {
    Intact,
    /// Reading it fails.
    Rotten,
    /// It has another write at the life's one odd revision.
    Wrong,
}

pub(super) struct Files {
    pub(super) store: Store,
    pub(super) listed: Inventory,
    truths: BTreeMap<FileId, Truth>,
    /// It is unreachable until this time.
    pub(super) down_until: Duration,
    /// When a fault or a second owner last changed it.
    pub(super) disturbed: Option<Duration>,
    pub(super) capacity: u64,
}

pub(super) const fn state(revision: i64, at_s: u64) -> BackupId {
    BackupId { epoch: 1, revision, at_s }
}

pub(super) const fn delta(after: i64, revision: i64, at_s: u64) -> DeltaId {
    DeltaId { end: state(revision, at_s), after, is_encrypted: false }
}

/// The intact backups, the latest first.
pub(super) fn whole(files: &Inventory) -> impl Iterator<Item = &Backup> {
    files.backups.iter().filter(|it| it.fault.is_none())
}

/// The revisions that these locations restore together, by their listings.
pub(super) fn restorable<'a>(all: impl IntoIterator<Item = &'a Inventory>) -> BTreeSet<i64> {
    let (mut states, mut writes) = (BTreeSet::new(), BTreeSet::new());
    for files in all {
        states.extend(whole(files).map(|it| it.id.revision));
        writes.extend(files.deltas.iter().flat_map(|(id, _)| id.after + 1..=id.end.revision));
    }
    for revision in writes {
        if states.contains(&(revision - 1)) {
            states.insert(revision);
        }
    }
    states
}

impl Files {
    pub(super) fn new(store: Store) -> Self {
        let (listed, truths, down_until) = Default::default();
        Self { store, listed, truths, down_until, disturbed: None, capacity: 1 << 40 }
    }

    pub(super) fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.listed.stored_bytes())
    }

    /// `None` if the file is missing or out of use.
    pub(super) fn truth(&self, file: FileId) -> Option<Truth> {
        match self.listed.entry(file)? {
            Change::Backup(backup) if backup.fault.is_some() => None,
            _ => Some(self.truths.get(&file).copied().unwrap_or(Truth::Intact)),
        }
    }

    pub(super) fn set(&mut self, file: FileId, truth: Truth) {
        self.truths.insert(file, truth);
    }

    pub(super) fn add_backup(&mut self, backup: Backup) -> Change {
        self.set(FileId::Backup(backup.id), Truth::Intact);
        self.apply(Change::Backup(Box::new(backup)))
    }

    pub(super) fn add_delta(&mut self, id: DeltaId, bytes: u64, truth: Truth) -> Change {
        self.set(FileId::Delta(id), truth);
        self.apply(Change::Delta(id, bytes))
    }

    pub(super) fn apply(&mut self, change: Change) -> Change {
        self.listed.apply(&change);
        change
    }

    pub(super) fn backup(&self, id: BackupId) -> Option<Backup> {
        whole(&self.listed).find(|it| it.id == id).cloned()
    }

    /// The deltas that have a revision, each with its size and truth.
    pub(super) fn deltas_with(&self, revision: i64) -> impl Iterator<Item = (DeltaId, u64, Truth)> {
        let near = self.listed.deltas.iter().filter(move |(id, _)| id.contains(1, revision));
        near.map(|&(id, bytes)| (id, bytes, self.truth(FileId::Delta(id)).unwrap()))
    }

    /// The listing without the rotten files.
    pub(super) fn readable(&self) -> Inventory {
        self.listed.without(|it| self.truths.get(&it) == Some(&Truth::Rotten))
    }

    /// Takes a rotten file out of use, and returns the damage.
    pub(super) fn scrub(&mut self, file: FileId) -> Option<String> {
        self.truth(file).filter(|it| *it == Truth::Rotten)?;
        match file {
            FileId::Delta(id) => {
                self.apply(Change::Deleted(file));
                self.listed.quarantined.retain(|it| *it != id);
                self.listed.quarantined.push(id);
            }
            FileId::Backup(id) => {
                let fault = Some("rotten".to_owned());
                self.add_backup(Backup { fault, verified: None, ..self.backup(id)? });
            }
        }
        Some(format!("{file} is damaged"))
    }
}
