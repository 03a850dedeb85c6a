//! Reasons for which this host refuses to start or restart a node.

use std::{io, path::PathBuf};

use base::ErrorChain;
use records::RecordError;

use crate::error::{NotAllowed, PathError};

/// Why a node must not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// R2: without a recorded bootstrap, a node could form a second cluster.
    #[error("no bootstrap was prepared, so nothing is started (R2)")]
    NotBootstrapped,
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),
    /// The other hosts have moved on to a newer control group or cluster generation.
    #[error("{reason}")]
    Superseded { reason: String },
    /// R17: a member that has lost its data or WAL must not vote again.
    #[error("{} lost what it held; the node starts when its data is back", path.display())]
    DataMissing { path: PathBuf },
    #[error(transparent)]
    RecordForbids(#[from] RecordRefusal),
    /// The member record cannot be created, or conflicts with the data directory.
    #[error("its record does not allow the start: {} (E-NODE-03)", ErrorChain(.0))]
    Record(RecordError),
    #[error("{0}")]
    UnknownUser(io::Error),
    #[error(transparent)]
    Io(#[from] PathError),
    #[error("the agent ends")]
    AgentStopping,
}

/// Why a node's member record forbids an automatic restart.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordRefusal {
    /// R3
    #[error("its dir is of a lineage that is over")]
    OldGeneration,
    /// R3
    #[error("a recovery was promised for it")]
    Fenced,
    /// R13
    #[error("its record: {reason}")]
    Unusable { reason: String },
    /// R17
    #[error("its record knows of a log that is not this one")]
    OtherDataDir,
}
