//! Backend errors.

use std::{io, path::PathBuf, sync::Arc};

/// A backend error. After `Dead` the process must stop. Writes since the last successful flush are
/// lost, and are replayed from the raft log at the next start.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BackendError {
    /// The file could not be opened or created. An operator must intervene.
    #[error("cannot open backend file {}", path.display())]
    Open { path: PathBuf, source: Arc<redb::Error> },
    /// A row could not be read. The same call may succeed later.
    #[error("cannot read from the backend")]
    Read(#[source] Arc<redb::Error>),
    /// Defragmentation failed. The backend continues with the old file.
    #[error("cannot defragment the backend")]
    Defragment(#[source] Arc<redb::Error>),
    /// A [`crate::Loader`] failed. Its file is incomplete.
    #[error("cannot write the new store")]
    Load(#[source] Arc<redb::Error>),
    /// The file was not defragmented, because it is corrupt.
    #[error("the store failed its checksums ({0})")]
    Damaged(String),
    /// A commit has failed, now or earlier. The node must stop.
    #[error("the backend has failed: {reason}")]
    Dead {
        /// The first failure.
        reason: Arc<str>,
    },
    /// [`crate::Backend::close`] was called.
    #[error("the backend is closed")]
    Closed,
}

impl BackendError {
    pub(crate) fn read(source: impl Into<redb::Error>) -> Self {
        Self::Read(Arc::new(source.into()))
    }
}

/// Wraps an I/O error in redb's error type, which [`BackendError`] uses as its source.
pub(crate) fn from_io(error: io::Error) -> redb::Error {
    redb::Error::from(error)
}
