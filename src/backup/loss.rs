//! Finds the revisions that can no longer be restored after files have gone. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    catalog::Catalog,
    inventory::{FileId, Inventory, ListedLocation},
};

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
    /// The revisions that this location alone can restore with these files.
    #[must_use]
    pub fn restorable_with(&self, inventory: Inventory) -> Vec<Revisions> {
        Revisions::restorable(&Catalog::new(vec![Self { store: self.store.clone(), inventory }]))
    }
}
