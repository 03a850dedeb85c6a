//! Locks a stopped member's directory, and does the file operations that both directions share.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{ClusterId, MemberId};
use disk::{Disk, DiskLock};
use lineage::LogPosition;
use wal::{Wal, WalConfig, snap::SnapDir};
use wire::{raftpb::Snapshot, walpb};

use super::ConvertError;
use crate::{Layout, stopped_log::StoppedLog};

/// The space that a conversion needs in addition to the new database.
const RESERVE_BYTES: u64 = 8 << 20;

/// The program that can start on a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    Stock,
    Node,
}

/// A data directory on which no member can start and no other conversion can run.
#[derive(Debug)]
pub struct Locked {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) layout: Layout,
    owner: Owner,
    /// Shared locks on the log's segments. Stock etcd takes no other lock that we can see.
    segments: Vec<Box<dyn DiskLock>>,
    _lock: Box<dyn DiskLock>,
}

/// A locked directory whose log has been read.
#[derive(Debug)]
pub struct Stopped {
    pub(super) dir: Locked,
    pub(super) log: StoppedLog,
}

impl Locked {
    /// Locks the directory. Creates the empty file `member/lock` if it is missing.
    ///
    /// # Errors
    /// `Guarded`, `NoMember`, `NoLog`, `InUse`, or an I/O error.
    pub fn new(disk: &Arc<dyn Disk>, layout: &Layout) -> Result<Self, ConvertError> {
        let proxy = layout.data.join(disk::GUARD);
        if disk.exists(&proxy).map_err(ConvertError::disk("look for", &proxy))? {
            return Err(ConvertError::Guarded { path: proxy }); // R3
        }
        let owner = || match layout.guard(&**disk) {
            Ok(Some(true)) => Ok(Owner::Node),
            Ok(Some(false)) => Ok(Owner::Stock),
            Ok(None) => Err(ConvertError::NoMember { path: layout.guard.clone() }),
            Err(error) => Err(ConvertError::disk("read", &layout.guard)(error)),
        };
        owner()?;
        let segments = wal::lock_shared(&**disk, &layout.wal)?;
        if segments.is_empty() {
            return Err(ConvertError::NoLog { path: layout.wal.clone() });
        }
        let lock = disk.lock(&layout.lock).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => ConvertError::InUse { path: layout.lock.clone() },
            _ => ConvertError::disk("lock", &layout.lock)(error),
        })?;
        let (disk, layout) = (Arc::clone(disk), layout.clone());
        // Another conversion may have finished before the lock was taken.
        let locked = Self { disk, layout, owner: owner()?, segments, _lock: lock };
        locked.give(&locked.layout.lock)?;
        Ok(locked)
    }

    #[must_use]
    pub const fn owner(&self) -> Owner {
        self.owner
    }

    /// Reads and verifies the log.
    ///
    /// # Errors
    /// `Damaged`, or an I/O error.
    pub fn read(self) -> Result<Stopped, ConvertError> {
        let log = StoppedLog::read(&self.disk, &self.layout)?;
        Ok(Stopped { dir: self, log })
    }

    pub(super) fn exists(&self, path: &Path) -> Result<bool, ConvertError> {
        self.disk.exists(path).map_err(ConvertError::disk("look for", path))
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), ConvertError> {
        if !self.exists(path)? {
            return Ok(());
        }
        self.disk.remove_file(path).map_err(ConvertError::disk("remove", path))
    }

    pub(super) fn create_dir(&self, path: &Path) -> Result<(), ConvertError> {
        self.disk.create_dir_all(path).map_err(ConvertError::disk("create the directory", path))?;
        self.give(path)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), ConvertError> {
        self.disk.rename(from, to).map_err(ConvertError::disk("rename", from))
    }

    /// Gives a file to the member's user, because root often converts for another user.
    pub(super) fn give(&self, path: &Path) -> Result<(), ConvertError> {
        let given = self.disk.chown_like(path, &self.layout.member);
        given.map_err(ConvertError::disk("change the owner of", path))
    }

    pub(super) fn files(&self, directory: &Path) -> Result<Vec<PathBuf>, ConvertError> {
        let items = self.disk.list(directory).map_err(ConvertError::disk("list", directory))?;
        Ok(items.into_iter().filter(|item| !item.is_dir).map(|item| item.path).collect())
    }

    /// Fails unless a new database of about `bytes` fits.
    pub(super) fn require_space(&self, bytes: u64) -> Result<(), ConvertError> {
        let path = &self.layout.member;
        let free = self.disk.free_bytes(path);
        let free = free.map_err(ConvertError::disk("get the free space of", path))?;
        let needed = bytes.saturating_add(bytes / 10).saturating_add(RESERVE_BYTES);
        if free < needed {
            return Err(ConvertError::Space { path: path.clone(), needed, free });
        }
        Ok(())
    }
}

impl Stopped {
    #[must_use]
    pub fn member(&self) -> MemberId {
        MemberId::new(self.log.replay.metadata.node_id)
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        ClusterId::new(self.log.replay.metadata.cluster_id)
    }

    /// The position of the log, to compare with a high-water mark (R17).
    #[must_use]
    pub fn position(&self) -> LogPosition {
        let (state, last) = (self.log.replay.hard_state, self.log.end());
        LogPosition { term: last.term.max(state.term.into()), commit: state.commit.into(), last }
    }

    /// The database of a leader's snapshot that the member was installing, if there is one.
    pub(super) fn received(&self) -> Result<Option<PathBuf>, ConvertError> {
        let path = self.dir.layout.received(self.log.begins());
        Ok(self.dir.exists(&path)?.then_some(path))
    }

    /// Records a snapshot as a running member would, so both programs can start from the result.
    /// The current database must have applied its index. Entries, term and vote are unchanged.
    ///
    /// Returns the open log, whose locks replace the shared ones.
    pub(super) fn record_snapshot(&mut self, snapshot: &Snapshot) -> Result<Wal, ConvertError> {
        let Self { dir, log } = self;
        let disk = Arc::clone(&dir.disk);
        dir.segments.clear();
        // Starting the next segment is left to the member.
        let config = WalConfig { segment_bytes: u64::MAX, ..WalConfig::default() };
        let (mut wal, replay) = Wal::open(Arc::clone(&disk), &dir.layout.wal, &log.mark(), config)?;
        if (replay.hard_state, &replay.entries) != (log.replay.hard_state, &log.replay.entries) {
            // A member ran while the locks were exchanged.
            return Err(ConvertError::InUse { path: dir.layout.wal.clone() });
        }
        let metadata = &snapshot.metadata;
        if metadata.index > 0 {
            SnapDir::new(disk, &dir.layout.snap).save(snapshot)?;
        }
        if metadata.index > log.begins() {
            // An applied entry is committed, and a start ignores snapshots above the commit index.
            let mut state = replay.hard_state;
            state.commit = state.commit.max(metadata.index);
            wal.append(&[], Some(&state), true)?;
            let conf_state = Some(metadata.conf_state.clone());
            let (index, term) = (metadata.index, metadata.term);
            wal.mark_snapshot(&walpb::Snapshot { index, term, conf_state })?;
        }
        for directory in [&dir.layout.snap, &dir.layout.wal] {
            dir.files(directory)?.iter().try_for_each(|file| dir.give(file))?;
        }
        Ok(wal)
    }
}

/// A file under construction. It is removed when dropped, unless it has been renamed.
#[derive(Debug)]
pub(super) struct Draft {
    disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
}

impl Draft {
    /// Removes the remains of an earlier attempt.
    pub(super) fn new(dir: &Locked, path: PathBuf) -> Result<Self, ConvertError> {
        dir.remove(&path)?;
        Ok(Self { disk: Arc::clone(&dir.disk), path })
    }

    /// Makes the file durable and gives it to the member's user.
    pub(super) fn finish(&self, dir: &Locked) -> Result<(), ConvertError> {
        let synced = self.disk.open(&self.path, disk::Open::Write).and_then(|file| file.sync());
        synced.map_err(ConvertError::disk("sync", &self.path))?;
        dir.give(&self.path)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // The next attempt removes a file that cannot be removed now.
        drop(self.disk.remove_file(&self.path));
    }
}
