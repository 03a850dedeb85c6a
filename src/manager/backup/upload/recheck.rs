//! Compares an uploader's cached listing with the object store, from which others may delete.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use crate::{
    chain::missing,
    delta::DeltaId,
    inventory::{Inventory, ListedLocation},
    store::{Backup, deltas_in, ids},
};

/// In a store with more deltas, only those after the latest backup are listed.
const FULL_LISTING_MAX: usize = 2000;
/// The start of a name that all deltas of one hour share.
const HOUR_LETTERS: usize = "20270102T15".len();

impl Inventory {
    /// Whether a delta has revisions that the latest intact backup lacks.
    #[must_use]
    pub fn needs(&self, delta: &DeltaId) -> bool {
        let latest = self.backups.iter().find(|it| it.whole().is_some());
        latest
            .is_some_and(|it| it.id.epoch == delta.end.epoch && it.id.revision < delta.end.revision)
    }

    /// The last revision that the latest intact backup leads to, if further deltas follow a gap.
    #[must_use]
    pub fn gap_after(&self) -> Option<i64> {
        let deltas: Vec<_> =
            self.deltas.iter().map(|it| it.0).filter(|it| self.needs(it)).collect();
        let latest = self.backups.iter().find(|it| it.whole().is_some())?;
        let reached = latest.restorable_to(&deltas).revision;
        deltas.iter().any(|it| it.end.revision > reached).then_some(reached)
    }
}

impl ListedLocation {
    /// Lists the store again. Returns the known deltas whose revisions it no longer has, in order,
    /// and whether it has lost a backup.
    pub fn lost_files(&self) -> io::Result<(Vec<DeltaId>, bool)> {
        let mut known: Vec<DeltaId> = self.inventory.deltas.iter().map(|it| it.0).collect();
        let (mut files, mut lacks_backup) = (BTreeMap::new(), false);
        match self.store.bucket() {
            Some(bucket) if known.len() > FULL_LISTING_MAX => {
                known.retain(|it| self.inventory.needs(it));
                let hour = |id: &DeltaId| id.to_string().chars().take(HOUR_LETTERS).collect();
                for hour in known.iter().map(hour).collect::<BTreeSet<String>>() {
                    let found = bucket.objects().list(&bucket.key(&hour))?.objects.into_iter();
                    files.extend(found.map(|(rest, bytes)| (format!("{hour}{rest}"), bytes)));
                }
            }
            _ => {
                files = self.store.files()?;
                lacks_backup = self.lacks_backup(&files)?;
            }
        }
        files.retain(|_, bytes| *bytes > 0);
        let listed: Vec<DeltaId> = deltas_in(&files).into_keys().collect();
        let mut lost: Vec<DeltaId> = missing(&known, &listed).into_iter().map(|it| it.0).collect();
        // A listing may lag behind the latest uploads.
        while let Some(last) = lost.last()
            && self.store.file_size(&last.to_string())? > Some(0)
        {
            lost.pop();
        }
        Ok((lost, lacks_backup))
    }

    fn lacks_backup(&self, files: &BTreeMap<String, u64>) -> io::Result<bool> {
        let listed = ids(files);
        for known in self.inventory.backups.iter().filter_map(Backup::whole) {
            let is_listed = listed.contains(&known.id)
                && files.get(&known.file_name()) == Some(&known.stored.bytes);
            if !is_listed && self.store.find(known.id)?.is_none_or(|it| it.whole().is_none()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
