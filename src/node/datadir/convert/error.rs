//! The errors of a conversion, in either direction.

use std::{
    io,
    path::{Path, PathBuf},
};

use backend::{BackendError, InspectError};
use base::{ErrorChain, shown_bytes};
use bolt::BoltError;
use state::StateError;
use wal::WalError;

/// Why a directory was not converted. Its previous owner can still use it, unless an I/O error
/// followed the final rename.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error(
        "the data directory is in use: another process holds the lock on {}. Stop the member first",
        path.display()
    )]
    InUse { path: PathBuf },
    #[error("{} does not exist. Set --data-dir to a member's data directory", path.display())]
    NoMember { path: PathBuf },
    #[error(
        "{} holds no log. If the member keeps its log elsewhere, set --wal-dir. If the log is lost, replace the member",
        path.display()
    )]
    NoLog { path: PathBuf },
    /// The manager's guard, or the directory of a v2 proxy.
    #[error(
        "{} exists: this member is fenced or has been replaced, or the directory belongs to a v2 proxy. It must not be run",
        path.display()
    )]
    Guarded { path: PathBuf },
    #[error("{0}. Replace the member, or restore the cluster from a backup. {advice}", advice = bolt::tolerant::RESCUE_ADVICE)]
    Damaged(String),
    #[error(
        "the store {} is unusable: {fault}. Start etcd-node, which rebuilds it from the log or another member, then stop it and export again",
        store.display()
    )]
    Unrepaired { store: PathBuf, fault: String },
    #[error(
        "{what}. The log was read from {}: if the member keeps its log elsewhere, set --wal-dir. Otherwise replace the member",
        path.display()
    )]
    ShortLog { what: String, path: PathBuf },
    /// The archived database was copied back, and the log has moved on (R17).
    #[error(
        "{} is stale: it has applied entry {applied}, but the log begins after entry {begins}. Remove that file and start etcd-node, which uses {}. To return to stock etcd, run `etcd-node export`",
        database.display(),
        store.display()
    )]
    Stale { database: PathBuf, store: PathBuf, applied: u64, begins: u64 },
    #[error(
        "not enough disk space in {}: {} are needed and {} are free. Free some space and try again",
        path.display(),
        shown_bytes(*needed),
        shown_bytes(*free)
    )]
    Space { path: PathBuf, needed: u64, free: u64 },
    #[error(
        "the converted database would take {}, which exceeds the space quota, so the cluster would reject writes. Set `quota-backend-bytes` to at least {} on all members, and try again",
        shown_bytes(*bytes),
        (bytes + bytes / 4).next_multiple_of(1 << 20)
    )]
    Quota { bytes: u64 },
    /// The data or the cluster has a version that rules out the conversion.
    #[error("{0}")]
    Version(String),
    #[error(transparent)]
    Log(WalError),
    #[error(transparent)]
    State(StateError),
    #[error(transparent)]
    Database(BoltError),
    /// A file operation failed. `what` is its verb.
    #[error("cannot {what} {}", path.display())]
    Disk {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl ConvertError {
    /// For `map_err` on file operations.
    pub(super) fn disk(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Disk { what, path: path.to_owned(), source }
    }

    /// For `map_err` on reads of the store at `path`.
    pub(super) fn store(path: &Path) -> impl Fn(InspectError) -> Self {
        move |error| match error {
            InspectError::Unreadable(source) => Self::disk("read", path)(source),
            error => Self::Damaged(format!("{}: {error}", path.display())),
        }
    }
}

impl From<WalError> for ConvertError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Locked { path } => Self::InUse { path },
            WalError::Missing { dir } => Self::NoLog { path: dir },
            WalError::Corrupt { .. } | WalError::MarkNotFound { .. } => {
                Self::Damaged(error.to_string())
            }
            error => Self::Log(error),
        }
    }
}

impl From<BoltError> for ConvertError {
    fn from(error: BoltError) -> Self {
        match error {
            BoltError::Damaged { .. } => Self::Damaged(error.to_string()),
            error => Self::Database(error),
        }
    }
}

impl From<StateError> for ConvertError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Backend(_) => Self::State(error),
            error => Self::Damaged(ErrorChain(&error).to_string()),
        }
    }
}

impl From<BackendError> for ConvertError {
    fn from(error: BackendError) -> Self {
        Self::State(error.into())
    }
}
