//! The backend handle, which the apply thread writes to and readers read from.

mod control;
mod flusher;

use std::{fmt, ops::Bound, path::Path, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use disk::Disk;
use parking_lot::{Mutex, RwLock};

use self::control::Control;
use crate::{
    BackendError, Bucket, Options, Sizes, View, WriteBatch,
    layer::{Layer, newest},
    merge::{self, Visit},
    store::{Store, Stored},
};

/// A handle to an open backend. Clones share it. Dropping the last one flushes pending writes and
/// stops the thread, like [`Backend::close`].
#[derive(Clone)]
pub struct Backend {
    shared: Arc<Shared>,
    thread: Arc<Thread>,
}

/// State shared between the handles and the backend thread.
struct Shared {
    options: Options,
    control: Control,
    live: RwLock<Live>,
}

/// The three layers that can hold a row, newest first. Readers take them under one lock to get a
/// consistent view.
struct Live {
    /// The buffer that receives writes.
    active: Layer,
    /// The buffer that is being committed.
    flushing: Option<Arc<Layer>>,
    /// The committed rows; `None` once the backend is closed.
    stored: Option<Arc<Stored>>,
}

/// Stops and joins the backend thread when dropped.
struct Thread {
    shared: Arc<Shared>,
    handle: Mutex<Option<JoinHandle<()>>>,
}

impl Backend {
    /// Opens the backend file, creating it with all buckets if it is missing. Its directory must
    /// exist, and the caller must hold the data directory's lock.
    ///
    /// # Errors
    /// `Open`.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, options: Options) -> Result<Self, BackendError> {
        let failed =
            |source| BackendError::Open { path: path.to_owned(), source: Arc::new(source) };
        let store = Store::open(disk, path, &options).map_err(failed)?;
        let stored = Arc::new(store.stored().map_err(failed)?);
        let live = Live { active: Layer::default(), flushing: None, stored: Some(stored) };
        let control = Control::new(&options, store.sizes());
        let shared = Arc::new(Shared { options, control, live: RwLock::new(live) });
        let handle = flusher::start(Arc::clone(&shared), store)
            .map_err(|error| failed(crate::error::from_io(error)))?;
        let thread = Thread { shared: Arc::clone(&shared), handle: Mutex::new(Some(handle)) };
        Ok(Self { shared, thread: Arc::new(thread) })
    }

    /// Applies a batch atomically. Readers see it at once, and it is durable when a later `flush`
    /// returns. Blocks while the write buffer is full.
    ///
    /// # Errors
    /// `Dead`, `Closed`; the batch is then lost.
    pub fn write(&self, batch: WriteBatch) -> Result<(), BackendError> {
        let mut turn = self.shared.control.writer()?;
        if batch.is_empty() {
            return Ok(());
        }
        let (rows, bytes) = {
            let mut live = self.shared.live.write();
            for change in batch.into_changes() {
                live.active.apply(change);
            }
            (live.active.rows(), live.active.bytes())
        };
        turn.written(rows, bytes);
        Ok(())
    }

    /// Returns the value of a row.
    ///
    /// # Errors
    /// `Read`, `Dead`, `Closed`.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, BackendError> {
        self.shared.control.check_alive()?;
        let stored = {
            let live = self.shared.live.read();
            if let Some(held) = live.active.bucket(bucket).get(key) {
                return Ok(held.cloned());
            }
            if let Some(flushing) = &live.flushing
                && let Some(held) = flushing.bucket(bucket).get(key)
            {
                return Ok(held.cloned());
            }
            live.stored.clone().ok_or(BackendError::Closed)?
        };
        stored.get(bucket, key)
    }

    /// Visits the rows in a range in ascending order, until `visit` breaks. The scan sees the state
    /// at its start. Writers are blocked only while the range's unflushed rows are collected, never
    /// during `visit`.
    ///
    /// # Errors
    /// `Read`, `Dead`, `Closed`.
    pub fn scan(
        &self,
        bucket: Bucket,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), BackendError> {
        self.shared.control.check_alive()?;
        if merge::is_empty_range(from, to) {
            return Ok(());
        }
        let (active, flushing, stored) = {
            let live = self.shared.live.read();
            let active: Vec<(Bytes, Option<Bytes>)> = live
                .active
                .bucket(bucket)
                .range(from, to)
                .map(|(key, value)| (key.clone(), value.cloned()))
                .collect();
            let stored = live.stored.clone().ok_or(BackendError::Closed)?;
            (active, live.flushing.clone(), stored)
        };
        let stored = stored.range(bucket, from, to).map_err(BackendError::read)?;
        let active = active.iter().map(|(key, value)| (key, value.as_ref()));
        match &flushing {
            None => merge::visit(active, stored, visit),
            Some(flushing) => {
                let flushing = flushing.bucket(bucket).range(from, to);
                merge::visit(newest(active, flushing), stored, visit)
            }
        }
    }

    /// Flushes, then returns a view that includes every write before the call. It may also include
    /// whole batches written concurrently.
    ///
    /// # Errors
    /// `Dead`, `Closed`.
    pub fn view(&self) -> Result<View, BackendError> {
        match self.flush() {
            // After `retire`, everything is already flushed.
            Ok(()) | Err(BackendError::Closed) => {}
            Err(error) => return Err(error),
        }
        let stored = self.shared.live.read().stored.clone().ok_or(BackendError::Closed)?;
        Ok(View::new(stored))
    }

    /// Like [`Backend::view`], for reading all rows. The view takes longer to open, but it scans
    /// faster and evicts nothing from the page cache.
    ///
    /// # Errors
    /// `Dead`, `Closed`.
    pub fn export_view(&self) -> Result<View, BackendError> {
        let stored = self.view()?.into_stored();
        Ok(View::new(stored.detached().map_or(stored, Arc::new)))
    }

    /// Blocks until all earlier writes are durable.
    ///
    /// # Errors
    /// `Dead`, `Closed`.
    pub fn flush(&self) -> Result<(), BackendError> {
        self.shared.control.flush()
    }

    /// Returns the file's sizes as of the last commit, without I/O.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        self.shared.control.sizes()
    }

    /// Replaces the file with a compact copy, which needs free disk space. Reads continue, and
    /// writes continue until the buffer is full. Existing views keep the old file's space until
    /// they are dropped.
    ///
    /// # Errors
    /// `Defragment`: nothing changed. `Dead`, `Closed`.
    pub fn defragment(&self) -> Result<(), BackendError> {
        self.shared.control.defragment()
    }

    /// Flushes and stops the thread. Later calls fail with `Closed`, and a second close returns the
    /// same result as the first.
    ///
    /// The file may then be moved, and existing views stay valid. Drop them before reopening the
    /// file, because a new handle may reuse their pages.
    ///
    /// # Errors
    /// `Dead` if unflushed writes were lost.
    pub fn close(&self) -> Result<(), BackendError> {
        self.thread.close()
    }

    /// Like [`Backend::close`], but reads keep working until the last handle is dropped. Use this
    /// for a file that is about to be replaced.
    ///
    /// # Errors
    /// As [`Backend::close`].
    pub fn retire(&self) -> Result<(), BackendError> {
        self.thread.end()
    }

    /// Returns the reason why the backend has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.shared.control.failure()
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backend").field("failure", &self.failure()).finish_non_exhaustive()
    }
}

impl Thread {
    fn close(&self) -> Result<(), BackendError> {
        let ended = self.end();
        self.shared.release();
        ended
    }

    fn end(&self) -> Result<(), BackendError> {
        self.shared.control.stop();
        // Hold the lock while joining, so that a second close waits until the file is released.
        let mut handle = self.handle.lock();
        if let Some(handle) = handle.take()
            && handle.join().is_err()
        {
            tracing::error!("the backend's thread panicked");
        }
        match self.shared.control.failure() {
            Some(reason) => Err(BackendError::Dead { reason: reason.into() }),
            None => Ok(()),
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "closed the backend without flushing its last writes");
        }
    }
}

impl Shared {
    /// Releases the file. Readers may still hold it, but it can no longer be modified.
    fn release(&self) {
        let mut live = self.live.write();
        live.active = Layer::default();
        live.flushing = None;
        if let Some(stored) = live.stored.take() {
            let storage = stored.storage().clone();
            drop(stored);
            storage.seal();
        }
    }
}
