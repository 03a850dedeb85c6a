//! Adapts a [`DiskFile`] to redb's storage interface.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use disk::DiskFile;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockUpgradableReadGuard};

use crate::{footprint::Footprint, frozen::Frozen, pending::Pending};

/// The file that redb operates on. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    file: Arc<dyn DiskFile>,
    /// Once set, all changes are rejected, because another handle may own the file by now.
    sealed: Arc<AtomicBool>,
    sync: bool,
    /// Held during a commit, so that a scrub starts from a consistent file.
    commits: Arc<Mutex<()>>,
    /// Present while a scrub runs.
    frozen: Arc<Mutex<Option<Frozen>>>,
    footprint: Arc<Mutex<Footprint>>,
    /// Written at the latest when redb syncs, which every commit does.
    pending: Arc<RwLock<Pending>>,
}

impl Storage {
    pub(crate) fn new(file: Box<dyn DiskFile>, sync: bool) -> Self {
        let (sealed, commits, frozen, footprint, pending) = Default::default();
        Self { file: file.into(), sealed, sync, commits, frozen, footprint, pending }
    }

    /// The file itself, which holds every page of the completed commits.
    pub(crate) fn file(&self) -> Arc<dyn DiskFile> {
        Arc::clone(&self.file)
    }

    pub(crate) fn lock_commits(&self) -> MutexGuard<'_, ()> {
        self.commits.lock()
    }

    /// Takes an image of the file and returns its length, or none if an image exists already.
    pub(crate) fn freeze(&self) -> io::Result<Option<u64>> {
        let mut frozen = self.frozen.lock();
        if frozen.is_some() {
            return Ok(None);
        }
        let len = self.file.len()?;
        *frozen = Some(Frozen::new(len));
        Ok(Some(len))
    }

    /// See [`Frozen::read`].
    pub(crate) fn read_frozen(&self, offset: u64, out: &mut [u8]) -> io::Result<bool> {
        self.frozen.lock().as_ref().map_or(Ok(false), |it| it.read(&*self.file, offset, out))
    }

    /// Drops the image.
    pub(crate) fn thaw(&self) {
        *self.frozen.lock() = None;
    }

    /// Chooses how the file is measured. Must not run during a commit.
    pub(crate) fn find_footprint(&self, in_use_bytes: u64) -> io::Result<()> {
        *self.footprint.lock() = Footprint::of(&*self.file, in_use_bytes)?;
        Ok(())
    }

    /// The size of the part of the file that has been written.
    pub(crate) fn used_bytes(&self) -> io::Result<u64> {
        self.footprint.lock().bytes(&*self.file)
    }

    /// Rejects all further changes. Reads continue to work.
    pub(crate) fn seal(&self) {
        self.sealed.store(true, Ordering::SeqCst);
    }

    /// Syncs the completed commits, even if they are not synced otherwise.
    pub(crate) fn sync_file(&self) -> io::Result<()> {
        self.file.sync()
    }

    /// Writes the pending pages and then adds `next`. Reads of other pages continue meanwhile.
    fn write_pending(&self, next: Option<(u64, &[u8])>) -> io::Result<()> {
        let pending = self.pending.upgradable_read();
        self.check_open()?;
        pending.write_runs(|offset, bytes| {
            if let Some(frozen) = &mut *self.frozen.lock() {
                frozen.before_write(&*self.file, offset, bytes.len());
            }
            self.footprint.lock().record_write(offset, bytes.len() as u64);
            self.file.write_at(bytes, offset)
        })?;
        let mut pending = RwLockUpgradableReadGuard::upgrade(pending);
        pending.clear();
        if let Some((offset, bytes)) = next {
            pending.push(offset, bytes);
        }
        Ok(())
    }

    fn check_open(&self) -> io::Result<()> {
        if self.sealed.load(Ordering::SeqCst) {
            return Err(io::Error::other("the backend file was closed"));
        }
        Ok(())
    }
}

impl redb::StorageBackend for Storage {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.file.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let is_pending = self.pending.read().overlaps(offset, out.len());
        if is_pending {
            self.write_pending(None)?;
        }
        if self.file.read_at(out, offset)? < out.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.write_pending(None)?;
        if let Some(frozen) = &mut *self.frozen.lock() {
            frozen.before_set_len(len);
        }
        self.footprint.lock().record_length(len);
        Ok(self.file.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.write_pending(None)?;
        if self.sync {
            self.file.sync()?;
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), redb::BackendError> {
        self.check_open()?;
        let mut pending = self.pending.write();
        if pending.accepts(offset, bytes.len()) {
            pending.push(offset, bytes);
            return Ok(());
        }
        drop(pending);
        Ok(self.write_pending(Some((offset, bytes)))?)
    }
}
