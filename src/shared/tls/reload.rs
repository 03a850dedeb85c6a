//! A value built from files and rebuilt when they change. etcd rereads certificates at each
//! handshake. This module compares file metadata instead, also reloads CA bundles, and keeps the
//! old value if the new files are invalid.

use std::{
    fmt,
    fs::Metadata,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use base::ErrorChain;
use parking_lot::Mutex;

use crate::error::TlsError;

type Build<T> = dyn Fn() -> Result<T, TlsError> + Send + Sync;
/// Checks that the new value (second) may replace the current one (first).
type Validate<T> = fn(&T, &T) -> Result<(), TlsError>;

/// A value and the files that it is built from.
pub(crate) struct Reloaded<T> {
    files: Vec<PathBuf>,
    build: Box<Build<T>>,
    validate: Validate<T>,
    /// The files' stamps at the last attempt to load them.
    tried: Mutex<Vec<Stamp>>,
    current: ArcSwap<T>,
    /// The error from that attempt, if it failed.
    fault: Mutex<Option<String>>,
}

/// File metadata that changes when the file is written or replaced. Symbolic links are followed,
/// because orchestrators swap them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stamp {
    Absent,
    Found { device: u64, inode: u64, bytes: u64, modified: (i64, i64), changed: (i64, i64) },
}

impl Stamp {
    fn of(file: &Path) -> Self {
        let of = |found: &Metadata| Self::Found {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            modified: (found.mtime(), found.mtime_nsec()),
            changed: (found.ctime(), found.ctime_nsec()),
        };
        std::fs::metadata(file).as_ref().map_or(Self::Absent, of)
    }
}

impl<T> Reloaded<T> {
    /// Builds the initial value.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
        validate: Validate<T>,
    ) -> Result<Self, TlsError> {
        let stamps = stamps(&files);
        let first = build()?;
        Ok(Self {
            files,
            build: Box::new(build),
            validate,
            tried: Mutex::new(stamps),
            current: ArcSwap::from_pointee(first),
            fault: Mutex::new(None),
        })
    }

    /// Returns the reason why the current files could not be loaded, if any.
    pub(crate) fn fault(&self) -> Option<String> {
        drop(self.current());
        self.fault.lock().clone()
    }

    /// Returns the value, rebuilding it first if the files have changed. Keeps the previous value
    /// if that fails.
    pub(crate) fn current(&self) -> Arc<T> {
        // Take the stamps first, so that a write during the read triggers another reload.
        let stamps = stamps(&self.files);
        let mut tried = self.tried.lock();
        if *tried != stamps {
            *tried = stamps;
            let files = || {
                let names: Vec<_> =
                    self.files.iter().map(|file| file.display().to_string()).collect();
                names.join(",")
            };
            let built = (self.build)();
            let validated =
                built.and_then(|new| (self.validate)(&self.current.load(), &new).map(|()| new));
            match validated {
                Ok(value) => {
                    self.current.store(Arc::new(value));
                    *self.fault.lock() = None;
                    tracing::info!(files = files(), "reloaded TLS files");
                }
                Err(error) => {
                    let why = ErrorChain(&error).to_string();
                    let text = "cannot reload TLS files; keeping the previous ones";
                    // A half-replaced pair is normal for a moment. Another host's certificate is a
                    // mistake.
                    if matches!(error, TlsError::NotOwn { .. }) {
                        tracing::error!(files = files(), error = why, "{text}");
                    } else {
                        tracing::warn!(files = files(), error = why, "{text}");
                    }
                    *self.fault.lock() = Some(why);
                }
            }
        }
        self.current.load_full()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    files.iter().map(|file| Stamp::of(file)).collect()
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}
