//! Errors from the WAL and from `.snap` files.

use std::{
    io,
    path::{Path, PathBuf},
};

use wire::walpb;

/// A failure of the write-ahead log or of a `.snap` file.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O error. A writer is unusable afterwards; reopen the log.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The failed operation, as a verb.
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The log has damage that a crash cannot explain. An operator must intervene.
    #[error("{} is corrupt at offset {offset}: {what}", path.display())]
    Corrupt {
        path: PathBuf,
        /// The byte offset of the bad record.
        offset: u64,
        what: String,
    },
    /// The directory contains no log.
    #[error("no WAL file in {}", dir.display())]
    Missing { dir: PathBuf },
    /// The directory already contains a log.
    #[error("a WAL already exists in {}", dir.display())]
    AlreadyExists { dir: PathBuf },
    /// The log has no marker for the requested snapshot. The caller must choose another `.snap`
    /// file.
    #[error("the WAL in {} has no record of the snapshot at index {index}, term {term}", dir.display())]
    MarkNotFound { dir: PathBuf, index: u64, term: u64 },
    /// Another process, possibly Go etcd, has the log open.
    #[error("{} is in use by another process", path.display())]
    Locked { path: PathBuf },
    /// An earlier write or sync failed, so the state of the tail is unknown.
    #[error("the WAL in {} accepts no writes after an earlier failure", dir.display())]
    Dead { dir: PathBuf },
    /// The caller skipped entries: a bug.
    #[error("entry {next} cannot follow entry {last}")]
    NotConsecutive {
        /// Last index in the log or the batch.
        last: u64,
        /// Index of the entry that was to be written.
        next: u64,
    },
}

/// Returns a `map_err` closure that adds the operation and path to an I/O error.
pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
    move |source| WalError::Io { operation, path: path.to_owned(), source }
}

pub(crate) fn mark_not_found(dir: &Path, mark: &walpb::Snapshot) -> WalError {
    WalError::MarkNotFound { dir: dir.to_owned(), index: mark.index, term: mark.term }
}
