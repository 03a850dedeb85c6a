//! The listing of one directory or object store, in the form in which agents exchange it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, io,
    os::unix::fs::MetadataExt as _,
};

use serde::{Deserialize, Serialize};

use crate::{
    chain::{gaps, missing, runs},
    delta::DeltaId,
    id::BackupId,
    keyring::NO_KEY,
    snapshot::damaged,
    store::{Backup, Store, Survey, deltas_in, quarantined_in, set_aside_in},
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
    /// Deltas that a backup has contradicted, and that have been renamed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<DeltaId>,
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

    /// The latest intact backup.
    #[must_use]
    pub fn latest(&self) -> Option<&Backup> {
        self.backups.iter().find(|it| it.whole().is_some())
    }

    /// The deltas that have revisions after the latest intact backup, in its epoch.
    fn later_deltas(&self) -> Option<(&Backup, Vec<DeltaId>)> {
        let latest = self.latest()?;
        let later = &self.deltas[self.deltas.partition_point(|it| it.0.ends_by(Some(latest.id)))..];
        let later =
            later.iter().filter(|(id, bytes)| *bytes > 0 && id.end.epoch == latest.id.epoch);
        Some((latest, later.map(|(id, _)| *id).collect()))
    }

    /// The state that the latest intact backup and the deltas lead to.
    #[must_use]
    pub fn latest_state(&self) -> Option<BackupId> {
        self.later_deltas().map(|(latest, deltas)| latest.restorable_to(&deltas))
    }

    /// The last revision that the latest intact backup leads to, if further deltas follow a gap.
    #[must_use]
    pub fn gap_after(&self) -> Option<i64> {
        let (latest, deltas) = self.later_deltas()?;
        let reached = latest.restorable_to(&deltas).revision;
        deltas.iter().any(|it| it.end.revision > reached).then_some(reached)
    }

    /// The revisions that no delta has, from the first backup of each epoch up to the last state of
    /// that epoch here or in `ends`. Those after `recorded` do not count.
    pub(crate) fn gaps(&self, ends: impl IntoIterator<Item = BackupId>) -> Vec<DeltaId> {
        let deltas = self.deltas.iter().filter(|(_, bytes)| *bytes > 0).map(|(id, _)| *id);
        let backups = Vec::from_iter(self.backups.iter().map(|backup| backup.id));
        let lost = self.quarantined.iter().map(|id| id.end);
        let ends = Vec::from_iter(lost.chain(self.recorded).chain(ends));
        let mut gaps = gaps(&backups, &Vec::from_iter(deltas), &ends);
        // A backup can be ahead of the recorder, which still has those revisions in its buffer.
        for gap in &mut gaps {
            if let Some(recorded) = self.recorded.filter(|it| it.epoch == gap.end.epoch) {
                gap.end.revision = gap.end.revision.min(recorded.revision);
            }
        }
        gaps.retain(|gap| gap.after < gap.end.revision);
        gaps
    }

    /// Whether it has the intact backups and the revisions of an earlier listing.
    pub(crate) fn has_all_of(&self, earlier: &Self) -> bool {
        let is_intact = |id| self.backups.iter().any(|it| it.id == id && it.whole().is_some());
        let [now, then] = [self, earlier]
            .map(|it| Vec::from_iter(it.deltas.iter().filter(|it| it.1 > 0).map(|(id, _)| *id)));
        earlier.backups.iter().filter_map(Backup::whole).all(|it| is_intact(it.id))
            && missing(&runs(&then), &now).is_empty()
    }

    /// The change that adds a listed file.
    pub(crate) fn entry(&self, file: FileId) -> Option<Change> {
        match file {
            FileId::Backup(id) => self
                .backups
                .iter()
                .find(|it| it.id == id)
                .map(|it| Change::Backup(Box::new(it.clone()))),
            FileId::Delta(id) => {
                let at = self.deltas.binary_search_by_key(&id, |(id, _)| *id).ok()?;
                Some(Change::Delta(id, self.deltas[at].1))
            }
        }
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        let delta_at = |id| self.deltas.binary_search_by_key(id, |(id, _)| *id);
        match change {
            Change::Backup(new) => match self.backups.binary_search_by(|it| new.id.cmp(&it.id)) {
                Ok(at) => self.backups[at] = (**new).clone(),
                Err(at) => self.backups.insert(at, (**new).clone()),
            },
            Change::Delta(id, bytes) => match delta_at(id) {
                Ok(at) => self.deltas[at].1 = *bytes,
                Err(at) => self.deltas.insert(at, (*id, *bytes)),
            },
            Change::Deleted(FileId::Backup(id)) => self.backups.retain(|it| it.id != *id),
            Change::Deleted(FileId::Delta(id)) => {
                if let Ok(at) = delta_at(id) {
                    self.deltas.remove(at);
                }
            }
            Change::Discarded(id) => self.quarantined.retain(|it| it != id),
        }
    }

    /// Replaces each unbroken run of deltas with one entry, which names no file. The same states
    /// are restorable.
    pub fn summarise(&mut self) {
        self.deltas.dedup_by(|(next, bytes), (run, run_bytes)| {
            // An empty file continues nothing.
            let continues = *run_bytes > 0
                && *bytes > 0
                && run.end.epoch == next.end.epoch
                && (next.after..=next.end.revision).contains(&run.end.revision);
            if continues {
                (*run, *run_bytes) =
                    (DeltaId { after: run.after.min(next.after), ..*next }, *run_bytes + *bytes);
            }
            continues
        });
    }
}

/// What an action has done to one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A backup was added, or has a new verification result.
    Backup(Box<Backup>),
    /// A delta of this size was added.
    Delta(DeltaId, u64),
    Deleted(FileId),
    /// A quarantined delta was deleted.
    Discarded(DeltaId),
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
        let (quarantined, set_aside) =
            (quarantined_in(files).collect(), set_aside_in(files).collect());
        let directory_id = backups.last().and_then(|oldest| directory_id(&store, oldest.id));
        let inventory =
            Inventory { backups, deltas, quarantined, set_aside, recorded: None, directory_id };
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
