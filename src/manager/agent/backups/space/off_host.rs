//! Finds out which local files an off-host destination holds. A listing makes a file a candidate, and
//! only reading the other copy confirms it. Deltas must also have the same writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
};

use backup::{
    BackupId, Directory, FileId, ListedDirectory, RevisionRange, Store,
    budget::{Cost, Part, Point},
};

use crate::backups::{dirs::BackupDirs, remote};

/// Extends the time limit of a local directory for a link of about 1 Mbit/s.
const SLOWNESS: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct OffHost {
    listings: Vec<ListedDirectory>,
    /// The number of object stores in the spec, including those that could not be listed.
    buckets: usize,
    /// Whether a file was intact when it was read, by the index of its listing.
    read: BTreeMap<(usize, FileId), bool>,
    /// The index of a listing, and the directory and point whose deltas were compared with it.
    compared: BTreeSet<(usize, usize, BackupId)>,
    /// Whether a destination did not answer, so that it may hold more than is known.
    pub(super) is_incomplete: bool,
}

impl OffHost {
    /// Lists the object stores and these directories. A destination that fails holds nothing.
    pub(super) async fn list(dirs: &BackupDirs, directories: &[Directory]) -> Self {
        let mut found = Self { buckets: dirs.spec.stores.len(), ..Self::default() };
        let (buckets, _) = remote::stores(dirs).await;
        for store in directories.iter().chain(&buckets) {
            match dirs.on(store, Directory::listed).await {
                Ok(listing) => found.listings.push(listing),
                Err(error) => tracing::warn!("cannot list {}: {error}", store.dir().display()),
            }
        }
        found.is_incomplete = found.listings.len() < directories.len() + found.buckets;
        found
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
        if holders.filter(|(index, _)| !self.listings[*index].store.is_local()).count()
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

    /// Whether nothing is left to check before these parts count as held.
    pub(super) fn has_confirmed(&self, parts: &[(&Point, Part)]) -> bool {
        parts.iter().all(|it| self.unread(it).is_empty() && self.uncompared(it).is_none())
    }

    /// Runs some of the remaining checks. Returns any damage that it has found.
    pub(super) async fn confirm(
        &mut self,
        dirs: &BackupDirs,
        local: &[ListedDirectory],
        parts: &[(&Point, Part)],
        bytes: u64,
    ) -> Option<String> {
        let unread = Vec::from_iter(parts.iter().flat_map(|it| self.unread(it)));
        if !unread.is_empty() {
            return self.read(dirs, unread, bytes).await;
        }
        for part @ (point, _) in parts {
            if let Some(index) = self.uncompared(part) {
                self.compare(dirs, &local[point.directory].store, point, index).await;
            }
        }
        None
    }

    fn unread(&self, &(point, part): &(&Point, Part)) -> Vec<(usize, FileId)> {
        let Some((index, files)) = self.holders(point, part).next() else { return Vec::new() };
        files.into_iter().map(|it| (index, it)).filter(|it| !self.read.contains_key(it)).collect()
    }

    fn uncompared(&self, &(point, part): &(&Point, Part)) -> Option<usize> {
        let (index, _) = self.holders(point, part).next().filter(|_| part == Part::Deltas)?;
        (!self.compared.contains(&(index, point.directory, point.id))).then_some(index)
    }

    /// The destination may have got its deltas from a corrupt member's host. The local ones are then
    /// no copies, and may be the only correct ones.
    async fn compare(&mut self, dirs: &BackupDirs, local: &Store, point: &Point, index: usize) {
        self.compared.insert((index, point.directory, point.id));
        let (local, other) = (local.clone(), self.listings[index].store.clone());
        let (dir, runs) = (other.dir().to_owned(), backup::runs(&point.deltas));
        let differ = dirs.work_on(&dir, point.delta_bytes * SLOWNESS, move || {
            for run in runs {
                let range = RevisionRange {
                    epoch: run.end.epoch,
                    after: run.after,
                    until: run.end.revision,
                };
                if let Some(own) = local.digest(range)?
                    && other.digest(range)? != Some(own)
                {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        let differ = differ.await;
        if matches!(differ, Ok(false)) {
            return;
        }
        tracing::warn!(
            "cannot confirm that {} has the same deltas after backup {}",
            dir.display(),
            point.id
        );
        self.is_incomplete |= differ.is_err();
        let inventory = &self.listings[index].inventory;
        let last = point.copies_in(inventory, Part::Deltas).and_then(|mut it| it.pop());
        self.read.extend(last.map(|file| ((index, file), false)));
    }

    /// Reads files of about `bytes` each and checks their checksums, up to the first that fails. A
    /// damaged one is taken out of use, so that it is copied again. Returns the damage.
    async fn read(
        &mut self,
        dirs: &BackupDirs,
        files: Vec<(usize, FileId)>,
        bytes: u64,
    ) -> Option<String> {
        for (index, file) in files {
            let (listing, now_ms) = (self.listings[index].clone(), dirs.cluster.now_ms());
            let dir = listing.store.dir().to_owned();
            let read = move || match listing.check(file) {
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    Ok(Some(match listing.scrub(file, now_ms) {
                        Ok(damage) => damage.ok_or(error)?,
                        Err(cause) => format!("{error}, and cannot be marked as such: {cause}"),
                    }))
                }
                checked => checked.map(|()| None),
            };
            let checked = dirs.work_on(&dir, bytes * SLOWNESS, read).await.transpose();
            self.read.insert((index, file), checked.is_none());
            let Some(fault) = checked else { continue };
            // It is no base for deltas either.
            let listing = &mut self.listings[index];
            let left =
                listing.inventory.without(|it| it == file && matches!(it, FileId::Backup(_)));
            *listing = listing.directory().listed_as(left);
            match fault {
                Ok(damage) => return Some(format!("{}: {damage}", dir.display())),
                Err(error) => tracing::warn!("cannot read {file} in {}: {error}", dir.display()),
            }
            self.is_incomplete = true;
            break;
        }
        None
    }

    fn holders(&self, point: &Point, part: Part) -> impl Iterator<Item = (usize, Vec<FileId>)> {
        self.listings.iter().enumerate().filter_map(move |(index, listing)| {
            let files = point.copies_in(&listing.inventory, part)?;
            let has_failed = files.iter().any(|it| self.read.get(&(index, *it)) == Some(&false));
            (!has_failed).then_some((index, files))
        })
    }
}
