//! Creates a cluster's backup directory on its first use, and never again.
//!
//! A directory that has disappeared is probably on a disk that is no longer mounted. A new one would
//! fill the disk below the mount point, and would be hidden once the mount is back.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use disk::Disk;
use parking_lot::Mutex;

use super::Store;

/// The file in an agent's state directory that lists the directories that have held a backup.
const REGISTER: &str = "backup-folders";

#[derive(Debug, thiserror::Error)]
#[error(
    "backup directory {path} has disappeared. Check that its disk is mounted. To start with an empty directory, run `mkdir -p -m 700 {path}`",
    path = .0.display()
)]
struct Vanished(PathBuf);

/// The evidence that a directory has existed.
#[derive(Debug, Clone, Default)]
pub(super) struct Root {
    /// The state directory that has the register.
    state_dir: Option<PathBuf>,
    was_seen: Arc<AtomicBool>,
}

fn registered(disk: &dyn Disk, state_dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let content = disk::read_checked(disk, &state_dir.join(REGISTER)).map_err(io::Error::other)?;
    Ok(content.map(|content| serde_json::from_slice(&content)).transpose()?.unwrap_or_default())
}

/// Whether all directories that an agent has registered in `to` have disappeared.
#[must_use]
pub fn has_vanished(disk: &dyn Disk, state_dir: &Path, to: &Path) -> bool {
    let mut known = registered(disk, state_dir).unwrap_or_default();
    known.retain(|it| it.parent() == Some(to));
    !known.is_empty() && !known.iter().any(|it| disk.exists(it).unwrap_or(false))
}

impl Store {
    /// Uses an agent's register, so that a disappearance is also recognised by later operations.
    #[must_use]
    pub fn registered_in(mut self, state_dir: &Path) -> Self {
        self.root.state_dir = Some(state_dir.to_owned());
        self
    }

    /// Whether the two come from one handle, and have the same keys.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.root.was_seen, &other.root.was_seen) && self.keyring == other.keyring
    }

    /// Whether the directory exists. It does not before its first use.
    ///
    /// # Errors
    /// It has disappeared, or can no longer be opened.
    pub fn exists(&self) -> io::Result<bool> {
        let Root { state_dir, was_seen } = &self.root;
        let exists = self.disk.exists(self.on_disk()?);
        if matches!(exists, Ok(true)) {
            was_seen.store(true, Ordering::Relaxed);
            return Ok(true);
        }
        let known = state_dir.as_ref().map(|it| registered(&*self.disk, it)).transpose()?;
        if was_seen.load(Ordering::Relaxed) || known.is_some_and(|it| it.contains(&self.dir)) {
            exists.map_err(|error| {
                let text = format!("cannot open backup directory {}: {error}", self.dir.display());
                io::Error::new(error.kind(), text)
            })?;
            return Err(io::Error::other(Vanished(self.dir.clone())));
        }
        Ok(false)
    }

    /// Creates the directory if this is its first use.
    ///
    /// # Errors
    /// Also if it has disappeared.
    pub(crate) fn create(&self) -> io::Result<()> {
        if !self.exists()? {
            self.disk.create_dir_all(&self.dir)?;
            self.root.was_seen.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Creates a subdirectory, but not the directory itself.
    pub(crate) fn create_below(&self, name: &str) -> io::Result<()> {
        let below = self.path(name)?;
        match (self.disk.exists(&below)?, self.exists()?) {
            (true, _) => Ok(()),
            (false, true) => self.disk.create_dir_all(&below),
            (false, false) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Adds the directory to the register, once it holds a backup.
    pub fn remember(&self) -> io::Result<()> {
        static UPDATE: Mutex<()> = Mutex::new(());
        let Some(state_dir) = &self.root.state_dir else { return Ok(()) };
        let _update = UPDATE.lock();
        let mut known = registered(&*self.disk, state_dir)?;
        if !known.insert(self.dir.clone()) {
            return Ok(());
        }
        disk::replace_checked(&*self.disk, &state_dir.join(REGISTER), &serde_json::to_vec(&known)?)
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::{fixture, free_space::free_space, reconcile::driver::Driver};

    #[test]
    fn no_write_recreates_a_directory_that_has_disappeared() {
        let disk = SimDisk::new();
        let (other, manifest) =
            fixture::recorded(&disk, &fixture::history(&vec![vec![(1, 0, false)]; 5]), 2, 2);
        let (to, away, state) = (Path::new("/mnt/b"), Path::new("/away"), Path::new("/scratch"));
        let open = || Store::new(Arc::new(disk.clone()), to, "c", "0e88c01b").registered_in(state);
        let refill = |store: &Store| {
            Driver::refill(store, std::slice::from_ref(&other), 0).run(1);
            Vec::from_iter(store.list_ids().unwrap_or_default())
        };
        let refuses_all = |store: &Store| {
            assert_eq!(refill(store), []);
            let delta = other.load_delta(other.deltas().unwrap()[0].0).unwrap();
            let results = [
                store.put("/scratch/base".as_ref(), manifest.clone(), "h").map(drop),
                store.append_delta(delta, "h", &[]),
                store.write_binary("/etcd".as_ref(), vec![1], "h"),
                store.create_below("kits"),
                free_space(&disk, store.dir()).map(drop),
            ];
            assert!(results.iter().all(Result::is_err), "{results:?}");
            assert!(!disk.exists(to).unwrap());
        };
        let first = open();
        assert_eq!(refill(&first), [manifest.id], "the first use creates it");
        disk.rename(to, away).unwrap();
        refuses_all(&first);
        assert!(has_vanished(&disk, state, to));
        refuses_all(&open());
        // The remedy that the error names.
        disk.create_dir_all(first.dir()).unwrap();
        assert_eq!(refill(&open()), [manifest.id]);
        assert!(!has_vanished(&disk, state, to));
    }
}
