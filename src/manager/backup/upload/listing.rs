//! Lists an object store on a thread of its own. A bucket that is never pruned takes minutes to
//! list, and uploads must continue meanwhile.

use std::{
    collections::BTreeMap,
    io,
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    time::Duration,
};

use crate::{
    delta::DeltaId,
    id::BackupId,
    store::{Backup, Store, deltas_in, id_of, quarantined_in},
};

type Backups = BTreeMap<BackupId, Backup>;
type Deltas = BTreeMap<DeltaId, u64>;
type Files = BTreeMap<String, u64>;

/// The manifests of this many latest backups are never cached, because pruning relies on them.
const ALWAYS_READ: usize = 10;

/// How a listing treats a known, intact backup whose files have the same names and sizes as before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manifests {
    Cached,
    Reread,
}

/// The result of a listing.
#[derive(Debug)]
pub(super) struct StoreContent {
    pub(super) backups: Backups,
    pub(super) deltas: Deltas,
    pub(super) quarantined: Vec<DeltaId>,
    /// The files of backups, including incomplete ones.
    pub(super) backup_files: BTreeMap<String, u64>,
    pub(super) warning: Option<String>,
}

impl StoreContent {
    fn read(store: &Store, known: &Backups, earlier: &Files) -> io::Result<Self> {
        let (survey, mut files) = store.survey_with_files(|id, files| {
            // `/` is the character after `.`.
            let names = format!("{id}.")..format!("{id}/");
            let is_same = files.range(names.clone()).eq(earlier.range(names));
            known.get(&id).filter(|_| is_same).cloned()
        })?;
        let mut deltas = deltas_in(&files);
        // Where deletion is denied, a damaged delta is emptied instead.
        deltas.retain(|_, bytes| *bytes > 0);
        let quarantined = quarantined_in(&files).collect();
        files.retain(|name, _| id_of(name).is_some());
        Ok(Self {
            backups: survey.backups.into_iter().map(|it| (it.id, it)).collect(),
            deltas,
            quarantined,
            backup_files: files,
            warning: survey.warnings.into_iter().next(),
        })
    }
}

/// A listing in progress, with the uploader's cache at its start.
#[derive(Debug)]
pub(super) struct PendingListing {
    result: Receiver<io::Result<StoreContent>>,
    backups: Backups,
    deltas: Deltas,
}

impl PendingListing {
    /// `earlier` holds the files of backups at the last listing. If it is empty, all manifests are read.
    pub(super) fn start(
        store: Store,
        backups: Backups,
        deltas: Deltas,
        earlier: Files,
    ) -> io::Result<Self> {
        let intact = backups.values().rev().filter(|it| it.whole().is_some());
        let known: Backups = intact.skip(ALWAYS_READ).map(|it| (it.id, it.clone())).collect();
        let (sender, result) = sync_channel(1);
        let list = move || drop(sender.send(StoreContent::read(&store, &known, &earlier)));
        std::thread::Builder::new().name("store-listing".to_owned()).spawn(list)?;
        Ok(Self { result, backups, deltas })
    }

    /// Returns the result if it arrives within `wait`. The listing may have missed the uploader's
    /// changes since its start, so those are taken from the current cache.
    pub(super) fn poll(
        &self,
        wait: Duration,
        backups: &Backups,
        deltas: &Deltas,
    ) -> Option<io::Result<StoreContent>> {
        let result = match self.result.recv_timeout(wait) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => return None,
            Err(RecvTimeoutError::Disconnected) => {
                Err(io::Error::other("the listing thread panicked"))
            }
        };
        Some(result.map(|mut content| {
            apply_changes(&mut content.backups, &self.backups, backups);
            apply_changes(&mut content.deltas, &self.deltas, deltas);
            content
        }))
    }
}

fn apply_changes<K: Ord + Copy, V: PartialEq + Clone>(
    listed: &mut BTreeMap<K, V>,
    before: &BTreeMap<K, V>,
    now: &BTreeMap<K, V>,
) {
    listed.retain(|id, _| now.contains_key(id) || !before.contains_key(id));
    let changed = now.iter().filter(|(id, value)| before.get(id) != Some(value));
    listed.extend(changed.map(|(id, value)| (*id, value.clone())));
}
