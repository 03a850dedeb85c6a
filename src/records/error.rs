//! Errors of reading, creating and locking a member record.

use std::{io, path::PathBuf};

use disk::CheckedError;
use uuid::Uuid;

/// Why a member record cannot be used. None of these may be treated as "there is no record".
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// A file exists but cannot be read, or fails its checksum. Its content is unknown, never
    /// absent (R13).
    #[error("a record cannot be read")]
    Unreadable(#[from] CheckedError),
    /// A file passes its checksum but does not parse.
    #[error("{} is not of this format", path.display())]
    Format { path: PathBuf, source: serde_json::Error },
    /// A write failed. The node must not acknowledge anything that depends on it.
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The marker names a record that does not exist: its disk is lost or not mounted, or the data
    /// directory came from another host.
    #[error("the record {} is missing: its disk is lost or not mounted", path.display())]
    Missing { path: PathBuf },
    /// The record was created for another data directory.
    #[error("the record {} is claimed by another data dir ({claimed_by}), not by {found}", path.display())]
    Claimed {
        path: PathBuf,
        /// The claim in the record.
        claimed_by: Uuid,
        /// The claim in the data directory.
        found: Uuid,
    },
    /// Another process holds the record's lock: a node on this data directory, or on a copy of it.
    #[error("the record {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    /// A record exists already, and belongs to another data directory or cluster generation, or to
    /// a log that is missing.
    #[error("the record {} is of another data dir or lineage, or knows of a log that is not there", path.display())]
    Exists { path: PathBuf },
    /// The fence forbids it: the generation has been replaced, or a recovery is in progress.
    #[error("the record does not allow it")]
    Refused(#[source] lineage::Refusal),
    /// The charter exists but the fence does not, so this host's promises are unknown (R13).
    #[error("the record {} has lost its fence: what was promised is unknown", path.display())]
    NoFence { path: PathBuf },
    /// The node's name is not a valid directory name.
    #[error("{0:?} cannot be the name of a record")]
    Name(String),
}
