//! Bounds the uploader's calls to directories, so that a hanging file server does not stop uploads
//! from the other directories.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread::JoinHandle,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    id::BackupId,
    store::{Backup, Store},
};

/// The timeout of a call, plus one second for every `BYTES_A_SECOND` read.
pub(super) const CALL_MAX: Duration = Duration::from_secs(10);
const BYTES_A_SECOND: u64 = 1 << 20;
/// Each timeout doubles the directory's later timeouts up to this factor, because it may only be slow.
const FACTOR_MAX: u32 = 16;

/// A directory with its file listing.
pub(super) type Listed<'a> = (&'a Store, BTreeMap<String, u64>);

/// The last call that timed out in each directory, and the factor for its timeouts.
type LateCalls = BTreeMap<PathBuf, (JoinHandle<()>, u32)>;

/// Runs each call on its own thread. A directory gets no new call while an earlier one hangs.
#[derive(Debug, Clone)]
pub(super) struct Directories {
    limit: Duration,
    late: Arc<Mutex<LateCalls>>,
}

impl Directories {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, late: Arc::default() }
    }

    /// Runs `work`, which reads about `bytes` from `dir`.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        dir: &Store,
        bytes: u64,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let timed_out = || {
            let text = format!("directory {} is not responding", dir.dir().display());
            io::Error::new(ErrorKind::TimedOut, text)
        };
        if self.is_hung(dir) {
            return Err(timed_out());
        }
        let factor = self.late.lock().get(dir.dir()).map_or(1, |(_, factor)| *factor);
        let limit = (self.limit + Duration::from_secs(bytes / BYTES_A_SECOND)) * factor;
        let ((sender, result), owned) = (sync_channel(1), dir.clone());
        let builder = std::thread::Builder::new().name("upload-read".to_owned());
        let thread = builder.spawn(move || drop(sender.send(work(&owned))))?;
        match result.recv_timeout(limit) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => {
                self.late.lock().insert(dir.dir().to_owned(), (thread, FACTOR_MAX.min(2 * factor)));
                Err(timed_out())
            }
            Err(RecvTimeoutError::Disconnected) => {
                Err(io::Error::other("the thread that reads the directory panicked"))
            }
        }
    }

    /// Lists the directories that answer. The task that writes to the others reports their errors.
    ///
    /// # Errors
    /// No directory answers, so another host should upload.
    pub(super) fn list<'a>(
        &mut self,
        dirs: impl Iterator<Item = &'a Store>,
    ) -> io::Result<Vec<Listed<'a>>> {
        let (mut listed, mut failure) = (Vec::new(), None);
        for dir in dirs {
            match self.call(dir, 0, Store::files) {
                Ok(files) => listed.push((dir, files)),
                Err(error) => failure = Some(error),
            }
        }
        match failure.filter(|_| listed.is_empty()) {
            Some(error) => Err(io::Error::other(format!("cannot read the local backups: {error}"))),
            None => Ok(listed),
        }
    }

    /// A directory's copy of a backup, if it has a readable one.
    pub(super) fn backup(&mut self, dir: &Store, id: BackupId) -> Option<Backup> {
        self.call(dir, 0, move |dir| dir.backup(id, &BTreeMap::new())).ok()?
    }

    pub(super) fn is_hung(&self, dir: &Store) -> bool {
        self.late.lock().get(dir.dir()).is_some_and(|(thread, _)| !thread.is_finished())
    }

    pub(super) fn warning(&self) -> Option<String> {
        let late = self.late.lock();
        let (dir, _) = late.iter().find(|(_, (thread, _))| !thread.is_finished())?;
        Some(format!("uploads skip {} until it responds. Check its disk or mount", dir.display()))
    }
}
