//! Prepares the next segment. It is zero-filled, so that syncs need not allocate blocks.
//!
//! A recycled segment is full of old frames. It is zeroed and synced under a name that neither this
//! crate nor etcd appends to, and only then renamed to `N.tmp`. The CRC chain is only the second
//! defence against stale frames.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use disk::{Disk, DiskFile, Open};

use crate::error::{WalError, io_error};

/// A released segment that waits to be zeroed.
pub(crate) const RECYCLED: &str = "recycled.tmp";
/// The file that is being zeroed.
const FILLING: &str = "filling.tmp";
/// A segment that was not zero-filled, before it is renamed.
const EMPTY: &str = "empty.tmp";
/// Zeroes are written and synced in chunks of this size, so that the log's own syncs are not
/// delayed for long.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Prepares the next segment.
#[derive(Debug)]
pub(crate) struct Spare {
    job: Job,
    background: bool,
    /// Temporary names alternate, as in etcd, because the previous one may not have been renamed
    /// yet.
    count: u8,
    state: State,
}

#[derive(Debug, Clone)]
struct Job {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    sync: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    Filling { thread: JoinHandle<Result<u64, WalError>>, stop: Arc<AtomicBool> },
    Filled(Result<u64, WalError>),
}

/// An empty segment that is durable but does not have its final name yet.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn DiskFile>,
    /// The length of the zero-filled part.
    pub(crate) zeroed_to: u64,
}

impl Spare {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, config: &crate::WalConfig) -> Self {
        let job = Job { disk, dir: dir.to_owned(), bytes: config.segment_bytes, sync: config.sync };
        Self { job, background: config.background, count: 0, state: State::Idle }
    }

    /// Recycles or removes temporary segments left by an earlier writer.
    pub(crate) fn adopt_leftovers(&self) -> Result<(), WalError> {
        let Job { disk, dir, .. } = &self.job;
        for item in disk.list(dir).map_err(io_error("list", dir))? {
            let stem = item.name.strip_suffix(".tmp");
            if stem.is_none_or(|stem| stem.parse::<u8>().is_err()) {
                continue;
            }
            let recycled = dir.join(RECYCLED);
            if disk.exists(&recycled).map_err(io_error("check for", &recycled))? {
                disk.remove_file(&item.path).map_err(io_error("remove", &item.path))?;
            } else {
                disk.rename(&item.path, &recycled).map_err(io_error("recycle", &item.path))?;
            }
        }
        Ok(())
    }

    /// Starts zero-filling the next segment, unless that has already started.
    pub(crate) fn start(&mut self) {
        if !matches!(self.state, State::Idle) {
            return;
        }
        let stop = Arc::new(AtomicBool::new(false));
        if !self.background {
            self.state = State::Filled(self.job.fill(&stop));
            return;
        }
        let (job, stopped) = (self.job.clone(), Arc::clone(&stop));
        let spawned = std::thread::Builder::new()
            .name("wal-fill".to_owned())
            .spawn(move || job.fill(&stopped));
        match spawned {
            Ok(thread) => self.state = State::Filling { thread, stop },
            // The next cut then uses an empty segment.
            Err(error) => {
                tracing::warn!(%error, "cannot start the thread that preallocates WAL segments");
            }
        }
    }

    /// Returns the next segment. If zero-filling has not finished, returns an empty one instead of
    /// waiting, and keeps the filled one for next time.
    pub(crate) fn take(&mut self) -> Result<Prepared, WalError> {
        let (made, zeroed_to) = match std::mem::replace(&mut self.state, State::Idle) {
            State::Filled(outcome) => (self.job.filling(), outcome?),
            State::Filling { thread, .. } if thread.is_finished() => {
                let outcome = thread.join().unwrap_or_else(|_panic| Err(fill_died(&self.job.dir)));
                (self.job.filling(), outcome?)
            }
            state => {
                self.state = state;
                (self.job.make_empty()?, 0)
            }
        };
        let path = self.job.dir.join(format!("{}.tmp", self.count % 2));
        self.count = (self.count + 1) % 2;
        let disk = &self.job.disk;
        disk.rename(&made, &path).map_err(io_error("rename", &made))?;
        let file = disk.open(&path, Open::Write).map_err(io_error("open", &path))?;
        Ok(Prepared { path, file, zeroed_to })
    }
}

fn fill_died(dir: &Path) -> WalError {
    io_error("zero-fill a segment in", dir)(io::Error::other("the thread panicked"))
}

impl Drop for Spare {
    fn drop(&mut self) {
        if let State::Filling { thread, stop } = std::mem::replace(&mut self.state, State::Idle) {
            stop.store(true, Ordering::Relaxed);
            if thread.join().is_err() {
                tracing::error!("the thread that preallocates WAL segments panicked");
            }
        }
    }
}

impl Job {
    fn filling(&self) -> PathBuf {
        self.dir.join(FILLING)
    }

    /// Opens the file to fill, reusing a recycled segment if there is one.
    fn open(&self) -> Result<Box<dyn DiskFile>, WalError> {
        let (recycled, filling) = (self.dir.join(RECYCLED), self.filling());
        match self.disk.rename(&recycled, &filling) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("rename", &recycled)(error)),
        }
        self.disk.open(&filling, Open::Create).map_err(io_error("open", &filling))
    }

    /// Overwrites everything with zeroes and makes that durable; returns the length.
    fn fill(&self, stop: &AtomicBool) -> Result<u64, WalError> {
        let path = self.filling();
        let file = self.open()?;
        let failed = |error| io_error("zero-fill", &path)(error);
        let zeroes = vec![0; CHUNK_BYTES];
        let mut done = 0;
        while done < self.bytes && !stop.load(Ordering::Relaxed) {
            let left = usize::try_from(self.bytes - done).unwrap_or(CHUNK_BYTES);
            let chunk = &zeroes[..left.min(CHUNK_BYTES)];
            file.write_at(chunk, done).map_err(failed)?;
            self.sync(&*file).map_err(failed)?;
            done += crate::encode::widen(chunk.len());
        }
        file.set_len(done).map_err(failed)?;
        self.sync(&*file).map_err(failed)?;
        Ok(done)
    }

    /// Creates an empty segment, whose blocks are allocated as it grows. Returns its path.
    fn make_empty(&self) -> Result<PathBuf, WalError> {
        let path = self.dir.join(EMPTY);
        let failed = |error| io_error("create", &path)(error);
        let file = self.disk.open(&path, Open::Create).map_err(failed)?;
        file.set_len(0).map_err(failed)?;
        self.sync(&*file).map_err(failed)?;
        Ok(path)
    }

    fn sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        if self.sync { file.sync() } else { Ok(()) }
    }
}
