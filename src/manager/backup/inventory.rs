//! The listing of one directory or object store, in the form in which agents exchange it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, io,
    os::unix::fs::MetadataExt as _,
};

use serde::{Deserialize, Serialize};

use crate::{
    delta::DeltaId,
    id::BackupId,
    keyring::NO_KEY,
    snapshot::damaged,
    store::{Backup, Store, Survey, deltas_in, quarantined_in},
};

/// The files of one cluster in one location. It is based on names, sizes and manifests: no snapshot
/// or delta has been read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The backups, the latest state first.
    pub backups: Vec<Backup>,
    /// The deltas in order, with their sizes.
    pub deltas: Vec<(DeltaId, u64)>,
    /// Deltas that were found damaged and have been renamed.
    pub quarantined: Vec<DeltaId>,
    /// The last state that this host's recorder has stored, whether or not its file still exists. The time is 0.
    pub recorded: Option<BackupId>,
    /// Equal for all hosts that mount the same directory, and rarely for separate ones, such as clones.
    pub directory_id: Option<String>,
}

impl Inventory {
    /// The size of the intact backups and the deltas.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        let backups = self.backups.iter().filter_map(Backup::whole).map(|it| it.stored.bytes);
        backups.chain(self.deltas.iter().map(|(_, bytes)| *bytes)).sum()
    }
}

/// A backup or a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileId {
    /// The snapshot of a backup.
    Backup(BackupId),
    Delta(DeltaId),
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(id) => write!(f, "backup {id}"),
            Self::Delta(id) => write!(f, "delta {id}"),
        }
    }
}

/// A backup location and its listing.
#[derive(Debug, Clone)]
pub struct ListedLocation {
    pub store: Store,
    pub inventory: Inventory,
}

impl ListedLocation {
    /// Lists a store.
    ///
    /// # Errors
    /// The directory cannot be read, or the object store fails.
    pub fn list(store: Store) -> io::Result<Self> {
        Ok(Self::survey(store)?.0)
    }

    /// Like [`ListedLocation::list`], and also reports the skipped objects. An object store is listed only once.
    pub fn survey(store: Store) -> io::Result<(Self, Survey)> {
        let (survey, files) = store.survey_with_files(|_, _| None)?;
        Ok((Self::with_files(store, survey.backups.clone(), files)?, survey))
    }

    /// Fails if a backup may seem damaged only because this user is not allowed to read it.
    pub fn require_access(&self) -> io::Result<()> {
        if self.inventory.backups.iter().all(|it| it.manifest.is_ok()) {
            return Ok(());
        }
        self.store.access_denial().map_or(Ok(()), Err)
    }

    /// Lists the deltas of a store whose backups are already known.
    pub(crate) fn with_backups(store: Store, backups: Vec<Backup>) -> io::Result<Self> {
        let files = store.files()?;
        Self::with_files(store, backups, files)
    }

    fn with_files(
        store: Store,
        backups: Vec<Backup>,
        mut files: BTreeMap<String, u64>,
    ) -> io::Result<Self> {
        if store.is_local() {
            // A single listing can miss both the deltas that are being merged and the result.
            files.extend(store.files()?);
        }
        let deltas = deltas_in(&files).into_iter().collect();
        Ok(Self::from_parts(store, backups, deltas, &files))
    }

    pub(crate) fn from_parts(
        store: Store,
        backups: Vec<Backup>,
        deltas: Vec<(DeltaId, u64)>,
        files: &BTreeMap<String, u64>,
    ) -> Self {
        let quarantined = quarantined_in(files).collect();
        let directory_id = backups.last().and_then(|oldest| directory_id(&store, oldest.id));
        let inventory = Inventory { backups, deltas, quarantined, recorded: None, directory_id };
        Self { store, inventory }
    }

    /// Removes all but the first listing of each shared directory, which is one copy. Separate
    /// directories can have the same ID, so a listing stays if it has a file that the first lacks.
    pub fn merge_shared(sources: &mut Vec<Self>) {
        let mut seen: Vec<(String, BTreeSet<FileId>)> = Vec::new();
        sources.retain(|Self { inventory, .. }| {
            let Some(id) = &inventory.directory_id else { return true };
            let files = inventory.usable_files();
            let is_repeated = seen.iter().any(|(other, all)| other == id && files.is_subset(all));
            seen.push((id.clone(), files));
            !is_repeated
        });
    }

    /// Reclassifies a missing key as damage if the keyring opens all encrypted backups in the same
    /// store: the delta's header must then be corrupt.
    pub(crate) fn classify(&self, file: FileId, error: io::Error) -> io::Error {
        let manifests = self.inventory.backups.iter().filter_map(|it| it.manifest.as_ref().ok());
        let mut encrypted = manifests.filter(|it| !it.recipients.is_empty()).peekable();
        let has_all_keys = encrypted.peek().is_some()
            && encrypted.all(|it| self.store.keyring().opens(&it.recipients).is_ok());
        match file {
            FileId::Delta(id) if error.kind() == NO_KEY && has_all_keys => damaged(format!(
                "{id} is damaged: the keys that decrypt the backups cannot decrypt it"
            )),
            _ => error,
        }
    }
}

/// The inode and the modification time of a manifest. Copies of the file have others.
fn directory_id(store: &Store, backup: BackupId) -> Option<String> {
    let file = store.is_local().then(|| store.dir().join(format!("{backup}.json")))?;
    let found = fs::metadata(file).ok()?;
    Some(format!("{backup}-{}-{}.{}", found.ino(), found.mtime(), found.mtime_nsec()))
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::fixture;

    #[test]
    fn listings_with_one_id_are_merged_only_if_no_file_is_lost() {
        let writes = fixture::history(&vec![vec![(1, 0, false)]; 9]);
        let (store, _) = fixture::recorded(&SimDisk::new(), &writes, 2, 2);
        let mut full = ListedLocation::list(store).unwrap();
        full.inventory.directory_id = Some("same".to_owned());
        let [mut short, mut emptied, mut damaged, mut other] = [(); 4].map(|()| full.clone());
        short.inventory.deltas.pop();
        emptied.inventory.deltas[0].1 = 0;
        damaged.inventory.backups[0].fault = Some("damaged".to_owned());
        other.inventory.directory_id = Some("other".to_owned());
        let left = |first: &ListedLocation| {
            let mut sources = vec![first.clone(), full.clone(), full.clone()];
            ListedLocation::merge_shared(&mut sources);
            sources.len()
        };
        assert_eq!([&full, &short, &emptied, &damaged, &other].map(left), [1, 2, 2, 2, 2]);
    }
}
