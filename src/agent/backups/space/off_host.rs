//! Finds out which local files an off-host destination holds. A listing makes a file a candidate, and
//! only reading the other copy confirms it.

use std::{collections::BTreeMap, io::ErrorKind};

use backup::{
    Directory, FileId, ListedDirectory, Store,
    budget::{Cost, Part, Point},
};

use crate::backups::{dirs::BackupDirs, remote};

#[derive(Debug, Default)]
pub(super) struct OffHost {
    listings: Vec<ListedDirectory>,
    /// The number of object stores in the spec, including those that could not be listed.
    buckets: usize,
    /// Whether a file was intact when it was read, by the index of its listing.
    read: BTreeMap<(usize, FileId), bool>,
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

    /// The files that must be read before this part counts as held.
    pub(super) fn unread(&self, point: &Point, part: Part) -> Vec<(usize, FileId)> {
        let Some((index, files)) = self.holders(point, part).next() else { return Vec::new() };
        files.into_iter().map(|it| (index, it)).filter(|it| !self.read.contains_key(it)).collect()
    }

    /// Reads files of about `bytes` each and checks their checksums, up to the first that fails. A
    /// damaged one is taken out of use, so that it is copied again. Returns the damage.
    pub(super) async fn confirm(
        &mut self,
        dirs: &BackupDirs,
        files: Vec<(usize, FileId)>,
        bytes: u64,
    ) -> Option<String> {
        /// Extends the time limit of a local directory for a link of about 1 Mbit/s.
        const SLOWNESS: u64 = 8;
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
