//! Finds out which local files an off-host destination holds. A listing makes a file a candidate, and
//! only reading the other copy confirms it.

use std::collections::BTreeMap;

use backup::{
    FileId, ListedLocation, Store,
    budget::{Cost, Part, Point},
};

use crate::backups::{dirs::BackupDirs, remote};

#[derive(Debug, Default)]
pub(super) struct OffHost {
    listings: Vec<ListedLocation>,
    /// The number of object stores in the spec, including those that could not be listed.
    buckets: usize,
    /// Whether a file was intact when it was read, by the index of its listing.
    read: BTreeMap<(usize, FileId), bool>,
}

impl OffHost {
    /// Lists the object stores and these directories. A destination that fails holds nothing.
    pub(super) async fn list(dirs: &BackupDirs, directories: &[Store]) -> Self {
        let mut found = Self { buckets: dirs.spec.stores.len(), ..Self::default() };
        for store in directories.iter().chain(&remote::stores(dirs).await.0) {
            let listed = store.clone();
            match dirs.work(store.dir(), move || ListedLocation::list(listed)).await {
                Ok(listing) => found.listings.push(listing),
                Err(error) => tracing::warn!("cannot list {}: {error}", store.dir().display()),
            }
        }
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

    /// Reads files of about `bytes` each and checks their checksums, up to the first that fails.
    pub(super) async fn confirm(
        &mut self,
        dirs: &BackupDirs,
        files: Vec<(usize, FileId)>,
        bytes: u64,
    ) {
        /// Extends the time limit of a local directory for a link of about 1 Mbit/s.
        const SLOWNESS: u64 = 8;
        for (index, file) in files {
            let (listing, dir) = (self.listings[index].clone(), self.listings[index].store.dir());
            let checked = dirs.work_on(dir, bytes * SLOWNESS, move || listing.check(file)).await;
            self.read.insert((index, file), checked.is_ok());
            if let Err(error) = checked {
                return tracing::warn!(
                    "cannot confirm the copy of {file} in {}: {error}",
                    dir.display()
                );
            }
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
