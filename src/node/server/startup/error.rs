//! The errors of a member's start.
//!
//! The supervisor classifies an exit by the node's last log lines, also across versions. Keep the
//! texts that `supervise::exits` matches.

use std::{io, path::PathBuf};

use base::MemberId;
use wal::WalError;

use crate::{config::Refusal, discovery::DiscoveryError, managed::Forbidden};

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// The settings are invalid, or do not match the cluster.
    #[error("{0}")]
    Settings(String),
    /// This program must not use the data directory in its current state.
    #[error("{0}")]
    DataDir(String),
    /// Another process is using the data directory.
    #[error("data dir is in use: another process holds the file lock {}", path.display())]
    InUse { path: PathBuf },
    /// The log and the store contradict each other, or acknowledged data is missing.
    #[error("data inconsistency: {0}")]
    Inconsistent(String),
    /// The key space is lost, and no other member can provide it right now. The next start tries
    /// again.
    #[error("{lost}; no other member gives its key space now: {refusals}")]
    KeySpace {
        /// A description of the loss.
        lost: String,
        /// The error from each other member.
        refusals: String,
    },
    /// The directory is managed, and its member record forbids running it.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error("the member {0} has been permanently removed from the cluster")]
    Removed(MemberId),
    /// The other members are unreachable or incompatible, or know this member already. A later
    /// start may succeed.
    #[error("{0}")]
    Cluster(String),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// A file operation failed. `what` is its verb.
    #[error("cannot {what} {}", path.display())]
    Disk {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A log operation failed. `what` is its verb.
    #[error("cannot {what} the log")]
    Log {
        what: &'static str,
        #[source]
        source: WalError,
    },
    /// The store cannot be opened.
    #[error("failed to recover v3 backend")]
    Store(#[source] backend::BackendError),
    /// The state in the store or snapshot cannot be read.
    #[error("failed to recover v3 backend")]
    State(#[source] state::StateError),
}

impl From<Refusal> for StartupError {
    fn from(refusal: Refusal) -> Self {
        Self::Settings(refusal.text)
    }
}

impl From<state::StateError> for StartupError {
    fn from(source: state::StateError) -> Self {
        Self::State(source)
    }
}

impl StartupError {
    /// For `map_err` on file operations.
    pub(super) fn disk(
        what: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Disk { what, path: path.to_owned(), source }
    }

    /// For `map_err` on log operations.
    pub(super) fn log(what: &'static str) -> impl FnOnce(WalError) -> Self {
        move |source| Self::Log { what, source }
    }
}
