//! Errors of reading, creating and locking a member record.

use std::{io, path::PathBuf};

use disk::CheckedError;
use uuid::Uuid;

/// Why a member record cannot be used. None of these may be treated as "there is no record".
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// A file exists but cannot be read, or fails its checksum. Its content is unknown, never
    /// absent (R13).
    #[error("cannot read the member record")]
    Unreadable(#[from] CheckedError),
    /// A file passes its checksum but does not parse.
    #[error("cannot parse {}", path.display())]
    Format { path: PathBuf, source: serde_json::Error },
    /// A write failed. The node must not acknowledge anything that depends on it.
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The marker names a record that does not exist: its disk is lost or not mounted, or the data
    /// directory came from another host.
    #[error("member record {} is missing: its disk is lost or not mounted", path.display())]
    Missing { path: PathBuf },
    /// The record was created for another data directory.
    #[error("member record {} belongs to another data directory (id {claimed_by}, not {found})", path.display())]
    Claimed {
        path: PathBuf,
        /// The claim in the record.
        claimed_by: Uuid,
        /// The claim in the data directory.
        found: Uuid,
    },
    /// Another process holds the record's lock: a node on this data directory, or on a copy of it.
    #[error("member record {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    /// A record exists already, and belongs to another data directory or cluster generation, or to
    /// a log that is missing.
    #[error("member record {} belongs to another data directory or cluster generation, or the member's data is missing", path.display())]
    Exists { path: PathBuf },
    /// The fence forbids it: the generation has been replaced, or a recovery is in progress.
    #[error("the member record forbids it")]
    Refused(#[source] lineage::Refusal),
    /// The record's header exists but the fence does not, so this host's promises are unknown (R13).
    #[error("member record {} has no fence file, so it is unknown whether a recovery has replaced this member", path.display())]
    NoFence { path: PathBuf },
    /// The node's name is not a valid directory name.
    #[error("{0:?} is not a valid name for a member record")]
    Name(String),
}
