//! Finds out which local files an off-host destination holds. A listing makes a file a candidate, and
//! only reading the other copy confirms it. Deltas must also have the same writes. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use super::task::{Action, Finding};
use crate::{
    budget::{Cost, Part, Point},
    chain::runs,
    delta::DeltaId,
    inventory::{FileId, ListedLocation},
    store::Store,
};

#[derive(Debug)]
pub(super) struct OffHost {
    listings: Vec<ListedLocation>,
    /// The number of object stores in the spec, including those that could not be listed.
    buckets: usize,
    /// Whether a file was intact when it was read, by the index of its listing.
    read: BTreeMap<(usize, FileId), bool>,
    /// The index of a listing, and the directory and runs that were compared with it.
    compared: BTreeSet<(usize, PathBuf, Vec<DeltaId>)>,
    /// Whether a destination did not answer, so that it may hold more than is known.
    pub(super) is_incomplete: bool,
}

impl OffHost {
    /// `listings` has the destinations that have answered, of `directories` and `buckets`.
    pub(super) fn new(listings: Vec<ListedLocation>, directories: usize, buckets: usize) -> Self {
        let is_incomplete = listings.len() < directories + buckets;
        Self { listings, buckets, read: BTreeMap::new(), compared: BTreeSet::new(), is_incomplete }
    }

    /// Lowers the cost of the parts that are held, and raises that of deltas that await an upload.
    pub(super) fn price(&self, point: &mut Point) {
        if point.backup_cost != Cost::Essential && self.holder(point, Part::Backup).is_some() {
            point.backup_cost = Cost::Copy;
        }
        if point.delta_cost == Cost::Essential {
            return;
        }
        let holders = self.holders(point, Part::Deltas);
        if holders.filter(|(index, _)| self.listings[*index].store.is_object_store()).count()
            < self.buckets
        {
            point.delta_cost = Cost::Unsent;
        } else if self.holder(point, Part::Deltas).is_some() {
            point.delta_cost = Cost::Copy;
        }
    }

    pub(super) fn holder(&self, point: &Point, part: Part) -> Option<&Store> {
        self.holders(point, part).next().map(|(index, _)| &self.listings[index].store)
    }

    /// The check that remains before a part of the directory `local` counts as held, and its location.
    pub(super) fn check(
        &self,
        local: &Store,
        point: &Point,
        part: Part,
    ) -> Option<(PathBuf, Action)> {
        let (index, mut files) = self.holders(point, part).next()?;
        let runs = runs(&point.deltas);
        let key = (index, local.dir().to_owned(), runs.clone());
        let same_as =
            (part == Part::Deltas && !self.compared.contains(&key)).then(|| (local.clone(), runs));
        // A difference is blamed on the last file.
        let last = files.last().copied().filter(|_| same_as.is_some());
        files.retain(|it| Some(*it) == last || !self.read.contains_key(&(index, *it)));
        let at = self.listings[index].store.dir().to_owned();
        (!files.is_empty()).then_some((at, Action::Confirm { files, same_as }))
    }

    /// Takes the result of a check. `has_failed` means that the destination did not answer.
    pub(super) fn note(&mut self, at: &Path, action: &Action, finding: &Finding, has_failed: bool) {
        let Action::Confirm { files, same_as } = action else { return };
        let Some(index) = self.listings.iter().position(|it| it.store.dir() == at) else { return };
        self.is_incomplete |= has_failed;
        let listing = &mut self.listings[index];
        if let Finding::Unconfirmed { file, .. } = finding {
            self.read.insert((index, *file), false);
            // It is no base for deltas either.
            listing.inventory =
                listing.inventory.without(|it| it == *file && matches!(it, FileId::Backup(_)));
        } else {
            self.read.extend(files.iter().map(|it| ((index, *it), !has_failed)));
            let compared =
                same_as.iter().map(|(local, runs)| (index, local.dir().to_owned(), runs.clone()));
            self.compared.extend(compared);
        }
    }

    fn holders(&self, point: &Point, part: Part) -> impl Iterator<Item = (usize, Vec<FileId>)> {
        self.listings.iter().enumerate().filter_map(move |(index, listing)| {
            let files = point.copies_in(&listing.inventory, part)?;
            let has_failed = files.iter().any(|it| self.read.get(&(index, *it)) == Some(&false));
            (!has_failed).then_some((index, files))
        })
    }
}
