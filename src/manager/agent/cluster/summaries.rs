//! Short listings of the backup directories, for callers that poll and read no file: `status`, the metrics and the dashboard.
//!
//! A summary has one entry for each unbroken run of deltas, so its size does not depend on their number. The summary of a large
//! directory is cached. The repair task lists the directory every few seconds anyway and renews it, and the recorder extends it.
//! `verify`, `restore`, recovery and repair always list the files themselves.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use backup::{DeltaId, Inventory, ListedLocation, Store};
use parking_lot::Mutex;

/// A directory with fewer deltas is cheap to list, and is not cached.
const CACHED_DELTAS_MIN: usize = 200;
/// The longest time for which a summary can hide a change that leaves the directory's stamp intact,
/// such as a truncated file. It covers one round of the repair task.
const AGE_MAX: Duration = Duration::from_secs(6);

/// The cached summaries, by directory.
#[derive(Debug, Default)]
pub(crate) struct Summaries(Mutex<BTreeMap<PathBuf, Cached>>);

#[derive(Debug)]
struct Cached {
    inventory: Inventory,
    /// All deltas of the listing, until the recorder takes them or adds one.
    deltas: Option<Vec<(DeltaId, u64)>>,
    stamp: Stamp,
    /// When the listing started.
    listed: Instant,
}

impl Cached {
    fn is_current(&self, stamp: Stamp, now: Instant) -> bool {
        self.stamp == stamp && now.duration_since(self.listed) < AGE_MAX
    }
}

/// Changes when a file in a directory is created, renamed or deleted, or the directory's permissions change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    changed: (i64, i64),
}

impl Stamp {
    fn of(directory: &Path) -> Option<Self> {
        let found = fs::metadata(directory).ok()?;
        Some(Self { inode: found.ino(), changed: (found.ctime(), found.ctime_nsec()) })
    }
}

impl Summaries {
    /// The cached summary of a directory, if it is current. Blocks.
    pub(crate) fn cached(&self, store: Store, now: Instant) -> Option<ListedLocation> {
        let stamp = Stamp::of(store.dir())?;
        let all = self.0.lock();
        let cached = all.get(store.dir())?;
        let is_current = cached.is_current(stamp, now);
        is_current.then(|| ListedLocation { store, inventory: cached.inventory.clone() })
    }

    /// Takes the deltas of the last listing if it is current, which saves the recorder a listing. Blocks.
    pub(crate) fn take_deltas(
        &self,
        directory: &Path,
        now: Instant,
    ) -> Option<Vec<(DeltaId, u64)>> {
        // Opening the directory makes NFS revalidate its attributes, which another host may have changed.
        let _open = fs::read_dir(directory).ok()?;
        let stamp = Stamp::of(directory)?;
        let mut all = self.0.lock();
        all.get_mut(directory).filter(|it| it.is_current(stamp, now))?.deltas.take()
    }

    /// Lists all files of a directory, and renews its summary. Blocks.
    pub(crate) fn list(&self, store: Store, now: Instant) -> io::Result<ListedLocation> {
        Ok(self.list_with(store, now, |store| Ok((ListedLocation::list(store)?, ())))?.0)
    }

    /// Like [`Self::list`], with the caller's way of listing all files.
    pub(crate) fn list_with<T>(
        &self,
        store: Store,
        now: Instant,
        list: impl FnOnce(Store) -> io::Result<(ListedLocation, T)>,
    ) -> io::Result<(ListedLocation, T)> {
        // Read the stamp first, so that a change during the listing invalidates the summary.
        let (directory, stamp) = (store.dir().to_owned(), Stamp::of(store.dir()));
        let listed = list(store);
        let large =
            listed.as_ref().ok().filter(|(it, _)| it.inventory.deltas.len() >= CACHED_DELTAS_MIN);
        let renewed = large.zip(stamp).map(|((source, _), stamp)| Cached {
            inventory: summarise(source).inventory,
            deltas: Some(source.inventory.deltas.clone()),
            stamp,
            listed: now,
        });
        let mut all = self.0.lock();
        all.retain(|path, it| *path != directory && now.duration_since(it.listed) < AGE_MAX);
        all.extend(renewed.map(|it| (directory, it)));
        listed
    }

    /// Calls `write`, which stores `delta` in the directory, and adds the delta to the summary. Blocks.
    pub(crate) fn add<T>(
        &self,
        directory: &Path,
        delta: (DeltaId, u64),
        write: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let before = Stamp::of(directory);
        let written = write()?;
        let after = Stamp::of(directory);
        let mut all = self.0.lock();
        if let Some((cached, after)) = all.get_mut(directory).zip(after)
            && Some(cached.stamp) == before
            && let Some(last) = cached.inventory.deltas.last_mut()
            && extend(last, delta)
        {
            (cached.stamp, cached.deltas) = (after, None);
        } else {
            all.remove(directory);
        }
        Ok(written)
    }
}

/// Replaces each unbroken run of deltas with one entry, which names no file. The same states are restorable.
pub(crate) fn summarise(source: &ListedLocation) -> ListedLocation {
    let mut inventory = source.inventory.clone();
    inventory.deltas.dedup_by(|next, run| extend(run, *next));
    inventory.deltas.shrink_to_fit();
    ListedLocation { store: source.store.clone(), inventory }
}

/// Adds a delta to a run if it continues the run. An empty file continues nothing.
fn extend((run, run_bytes): &mut (DeltaId, u64), (next, bytes): (DeltaId, u64)) -> bool {
    let continues = *run_bytes > 0
        && bytes > 0
        && run.end.epoch == next.end.epoch
        && (next.after..=next.end.revision).contains(&run.end.revision);
    if continues {
        *run = DeltaId { after: run.after.min(next.after), ..next };
        *run_bytes += bytes;
    }
    continues
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need real files and their times")]
mod tests {
    use std::sync::Arc;

    use backup::{BackupId, Catalog};

    use super::*;

    fn state(revision: i64) -> BackupId {
        BackupId { epoch: 1, revision, at_s: revision.unsigned_abs() }
    }

    fn delta(after: i64, revision: i64) -> DeltaId {
        DeltaId { end: state(revision), after, is_encrypted: false }
    }

    fn write(store: &Store, id: DeltaId, content: &str) -> io::Result<()> {
        fs::write(store.dir().join(id.to_string()), content)
    }

    /// A directory with one delta for each revision from 1 to 300.
    fn directory() -> (tempfile::TempDir, Store) {
        let to = tempfile::tempdir().unwrap();
        let store = Store::new(Arc::new(disk::RealDisk), to.path(), "shop", "990344ff");
        fs::create_dir_all(store.dir()).unwrap();
        (0..300).for_each(|after| write(&store, delta(after, after + 1), "x").unwrap());
        (to, store)
    }

    fn runs(summaries: &Summaries, store: &Store, now: Instant) -> Vec<(i64, i64)> {
        // File times have the precision of a timer tick, so the next change must be later.
        std::thread::sleep(Duration::from_millis(30));
        let listed = || summarise(&summaries.list(store.clone(), now).unwrap());
        let deltas = summaries.cached(store.clone(), now).unwrap_or_else(listed).inventory.deltas;
        deltas.iter().filter(|it| it.1 > 0).map(|(id, _)| (id.after, id.end.revision)).collect()
    }

    #[test]
    fn the_recorder_reuses_only_a_current_listing() {
        let ((_to, store), summaries, now) = (directory(), Summaries::default(), Instant::now());
        let take = |now| summaries.take_deltas(store.dir(), now);
        runs(&summaries, &store, now);
        write(&store, delta(300, 301), "x").unwrap();
        assert_eq!(take(now), None);
        runs(&summaries, &store, now);
        assert_eq!(take(now + AGE_MAX), None);
        assert_eq!(take(now), Some(store.deltas().unwrap()));
        assert_eq!(take(now), None);
    }

    #[test]
    fn a_summary_reaches_the_same_states() {
        let (_to, store) = directory();
        fs::remove_file(store.dir().join(delta(50, 51).to_string())).unwrap();
        write(&store, delta(99, 100), "").unwrap();
        write(&store, delta(149, 150), "").unwrap();
        write(&store, delta(120, 180), "merged").unwrap();
        write(&store, DeltaId { end: BackupId { epoch: 2, ..state(310) }, ..delta(300, 310) }, "x")
            .unwrap();
        let source = ListedLocation::list(store).unwrap();
        let summary = summarise(&source);
        assert_eq!(summary.inventory.deltas.len(), 7);
        let (full, short) = (Catalog::new(vec![source]), Catalog::new(vec![summary]));
        assert_eq!(short.last_recorded(), full.last_recorded());
        for start in (0..=301).map(state) {
            assert_eq!(short.restorable_from(start), full.restorable_from(start));
        }
    }

    #[test]
    fn a_deleted_delta_shows_at_once_even_if_another_is_added() {
        let ((_to, store), summaries, now) = (directory(), Summaries::default(), Instant::now());
        let remove = |id: DeltaId| fs::remove_file(store.dir().join(id.to_string())).unwrap();
        assert_eq!(runs(&summaries, &store, now), [(0, 300)]);
        remove(delta(10, 11));
        assert_eq!(runs(&summaries, &store, now), [(0, 10), (11, 300)]);
        remove(delta(20, 21));
        let next = delta(300, 301);
        summaries.add(store.dir(), (next, 1), || write(&store, next, "x")).unwrap();
        assert_eq!(runs(&summaries, &store, now), [(0, 10), (11, 20), (21, 301)]);
    }

    #[test]
    fn a_summary_outlasts_a_new_delta_but_not_its_time_limit() {
        let ((_to, store), summaries, now) = (directory(), Summaries::default(), Instant::now());
        assert_eq!(runs(&summaries, &store, now), [(0, 300)]);
        // Only a new listing can find a truncated file.
        write(&store, delta(10, 11), "").unwrap();
        let next = delta(300, 301);
        summaries.add(store.dir(), (next, 1), || write(&store, next, "x")).unwrap();
        assert_eq!(runs(&summaries, &store, now), [(0, 301)]);
        assert_eq!(runs(&summaries, &store, now + AGE_MAX), [(0, 10), (11, 301)]);
    }
}
