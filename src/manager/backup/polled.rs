//! Lists a local directory repeatedly. In a large one, it examines only the files that have changed.

use std::{
    collections::BTreeMap,
    io,
    time::{Duration, Instant, SystemTime},
};

use disk::Changes;

use crate::{
    delta::DeltaId,
    inventory::ListedLocation,
    store::{Store, ids, if_found},
};

/// A directory with fewer deltas is cheap to list.
const WATCHED_DELTAS_MIN: usize = 200;
/// The longest time for which a change without a notification stays unnoticed.
const AGE_MAX: Duration = Duration::from_secs(30);
/// A directory that is still changing after this many updates is listed instead.
const UPDATES_MAX: usize = 4;

/// The files of one directory at its last poll.
#[derive(Debug, Default)]
pub struct PolledDirectory {
    /// With their sizes and modification times.
    deltas: BTreeMap<DeltaId, (u64, Option<SystemTime>)>,
    others: BTreeMap<String, u64>,
    /// The changes since the last poll, and the time of the last full listing.
    watch: Option<(Changes, Instant)>,
    /// The target of a symbolic link changes without a notification.
    has_links: bool,
}

impl PolledDirectory {
    /// Lists the directory of `store`, which must be the same in each call. Also returns each
    /// delta's modification time, in order.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn poll(
        &mut self,
        store: Store,
        now: Instant,
    ) -> io::Result<(ListedLocation, Vec<Option<SystemTime>>)> {
        self.refresh(&store, now)?;
        let mut backups = Vec::new();
        for id in ids(&self.others).into_iter().rev() {
            backups.extend(store.backup(id, &self.others)?);
        }
        let (deltas, modified) =
            self.deltas.iter().map(|(id, (bytes, modified))| ((*id, *bytes), *modified)).unzip();
        Ok((ListedLocation::from_parts(store, backups, deltas, &self.others), modified))
    }

    /// Like [`Self::poll`], for the deltas and their sizes alone.
    pub fn deltas(&mut self, store: &Store, now: Instant) -> io::Result<Vec<(DeltaId, u64)>> {
        self.refresh(store, now)?;
        Ok(self.deltas.iter().map(|(id, (bytes, _))| (*id, *bytes)).collect())
    }

    fn refresh(&mut self, store: &Store, now: Instant) -> io::Result<()> {
        self.update(store, now).map_or_else(|| self.list(store, now), Ok)
    }

    /// Applies the notifications. `None` if a full listing is needed.
    fn update(&mut self, store: &Store, now: Instant) -> Option<()> {
        let (mut changes, listed) =
            self.watch.take().filter(|(_, listed)| !self.has_links && now < *listed + AGE_MAX)?;
        // Repeat until nothing has changed, so that a merge never looks like a loss.
        for _ in 0..UPDATES_MAX {
            let names = changes.take()?;
            if names.is_empty() {
                self.watch = Some((changes, listed));
                return Some(());
            }
            for name in names {
                self.others.remove(&name);
                if let Ok(id) = name.parse::<DeltaId>() {
                    self.deltas.remove(&id);
                }
                let path = store.dir().join(&name);
                // Only the real file system sends notifications.
                if path.is_symlink() {
                    return None;
                }
                if let Some(it) =
                    if_found(store.disk.attributes(&path)).ok()?.filter(|it| !it.is_dir)
                {
                    self.add(name, it.len, it.modified);
                }
            }
        }
        None
    }

    fn list(&mut self, store: &Store, now: Instant) -> io::Result<()> {
        let earlier = std::mem::take(self).deltas;
        // Watch first, so that the next poll sees a change during this listing.
        let changes =
            (earlier.len() >= WATCHED_DELTAS_MIN).then(|| Changes::watch(store.dir())).flatten();
        self.add_all(store)?;
        // A single listing can miss both the deltas that are being merged and the result.
        let mut found = self.deltas.keys();
        if earlier.is_empty() || !earlier.keys().all(|id| found.any(|it| it == id)) {
            self.add_all(store)?;
        }
        self.watch = changes.map(|changes| (changes, now));
        Ok(())
    }

    fn add_all(&mut self, store: &Store) -> io::Result<()> {
        for item in if_found(store.disk.list(store.dir()))?.unwrap_or_default() {
            self.has_links |= item.is_link;
            let target = item.is_link.then(|| store.disk.attributes(&item.path).ok()).flatten();
            match target {
                Some(it) if !it.is_dir => self.add(item.name, it.len, it.modified),
                None if !item.is_dir => self.add(item.name, item.len, item.modified),
                _ => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, name: String, bytes: u64, modified: Option<SystemTime>) {
        if let Ok(id) = name.parse() {
            self.deltas.insert(id, (bytes, modified));
        } else {
            self.others.insert(name, bytes);
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need real files and their notifications")]
mod tests {
    use std::{fs, os::unix::fs::symlink, path::PathBuf, sync::Arc};

    use super::*;
    use crate::id::BackupId;

    /// A watched directory with 300 deltas.
    struct Fixture {
        root: tempfile::TempDir,
        store: Store,
        polled: PolledDirectory,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let root = tempfile::tempdir_in("/dev/shm").unwrap();
            let to = root.path().join("to");
            let store = Store::new(Arc::new(disk::RealDisk), &to, "shop", "990344ff");
            fs::create_dir_all(store.dir()).unwrap();
            let mut new =
                Self { root, store, polled: PolledDirectory::default(), now: Instant::now() };
            (0..300).for_each(|after| fs::write(new.delta(after), "x").unwrap());
            assert_eq!([new.is_current(), new.is_current()], [true, true]);
            assert!(new.polled.watch.is_some());
            new
        }

        fn delta(&self, after: i64) -> PathBuf {
            let end = BackupId { epoch: 1, revision: after + 1, at_s: 0 };
            self.store.dir().join(DeltaId { end, after, is_encrypted: false }.to_string())
        }

        fn outside(&self) -> PathBuf {
            self.root.path().join("outside")
        }

        /// Whether a poll finds the same files as a listing.
        fn is_current(&mut self) -> bool {
            let (polled, modified) = self.polled.poll(self.store.clone(), self.now).unwrap();
            assert_eq!(modified.len(), polled.inventory.deltas.len());
            polled.inventory == ListedLocation::list(self.store.clone()).unwrap().inventory
        }
    }

    #[test]
    fn the_next_poll_finds_each_change() {
        let changes: [fn(&mut Fixture); 8] = [
            |it| fs::write(it.delta(10), "").unwrap(),
            |it| fs::write(it.delta(300), "x").unwrap(),
            |it| fs::remove_file(it.delta(10)).unwrap(),
            |it| fs::rename(it.delta(20), it.delta(20).with_extension("zst.damaged")).unwrap(),
            |it| {
                let id = BackupId { epoch: 1, revision: 1, at_s: 1 };
                fs::write(it.store.dir().join(format!("{id}.json")), "damaged").unwrap();
            },
            |it| fs::remove_dir_all(it.store.dir()).unwrap(),
            |it| {
                fs::rename(it.root.path().join("to"), it.outside()).unwrap();
                fs::create_dir_all(it.store.dir()).unwrap();
            },
            |it| {
                // More events than the kernel queues by default.
                (0..20_000).for_each(|count| fs::write(it.delta(count % 2), "x").unwrap());
                fs::remove_file(it.delta(10)).unwrap();
            },
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut fixture = Fixture::new();
            change(&mut fixture);
            assert!(fixture.is_current(), "{number}");
        }
    }

    #[test]
    fn the_target_of_a_symbolic_link_is_examined_in_each_poll() {
        let mut fixture = Fixture::new();
        fs::remove_file(fixture.delta(0)).unwrap();
        symlink(fixture.outside(), fixture.delta(0)).unwrap();
        for (content, bytes) in [("xx", 2), ("", 0), ("xxx", 3)] {
            fs::write(fixture.outside(), content).unwrap();
            let (found, _) = fixture.polled.poll(fixture.store.clone(), fixture.now).unwrap();
            assert_eq!(found.inventory.deltas[0].1, bytes);
        }
    }

    #[test]
    fn only_the_full_listing_finds_a_change_without_a_notification() {
        let mut fixture = Fixture::new();
        fs::hard_link(fixture.delta(10), fixture.outside()).unwrap();
        assert!(fixture.is_current());
        fs::write(fixture.outside(), "").unwrap();
        assert!(!fixture.is_current());
        fixture.now += AGE_MAX;
        assert!(fixture.is_current());
    }
}
