//! Reasons for which this host refuses to start or restart a node.

use std::{io, path::PathBuf};

use base::ErrorChain;
use records::RecordError;

use crate::error::{NotAllowed, PathError};

/// Why a node must not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// R2: without a recorded bootstrap, a node could form a second cluster.
    #[error(
        "cannot start the node: the cluster has not been bootstrapped. Run `etcd-manager apply`"
    )]
    NotBootstrapped,
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),
    /// The other hosts have moved on to a newer control group or cluster generation.
    #[error("{reason}")]
    Superseded { reason: String },
    /// R17: a member that has lost its data or WAL must not vote again.
    #[error("the data in {} is missing. If its disk is not mounted, mount it; the node then starts automatically. If this is a new member whose first start failed, fix the cause and run `etcd-manager apply`", path.display())]
    DataMissing { path: PathBuf },
    /// R17, for a requested start. Unlike a restart after a crash, it is not retried.
    #[error("the data in {} is missing, and a member must not start without it. If its disk is not mounted, mount it. Then run `etcd-manager status` for the next step", path.display())]
    DataVanished { path: PathBuf },
    /// The last binary may no longer fit the data, and the next one starts only as part of a plan.
    #[error("the conversion of the node's data has not finished. Run `etcd-manager apply`")]
    Unconverted,
    #[error(
        "the node was ejected, so only {unit} starts it. Run `etcd-manager eject` again to finish"
    )]
    Ejected { unit: String },
    #[error(transparent)]
    RecordForbids(#[from] RecordRefusal),
    /// The member record cannot be created, or conflicts with the data directory.
    #[error("the member record forbids the start: {} (E-NODE-03)", ErrorChain(.0))]
    Record(RecordError),
    #[error("{0}")]
    UnknownUser(io::Error),
    #[error(transparent)]
    Io(#[from] PathError),
    #[error("the agent is shutting down")]
    AgentStopping,
}

/// Why a node's member record forbids an automatic restart.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordRefusal {
    /// A replaced generation must never run again (R3).
    #[error("the data directory belongs to a cluster generation that has been replaced")]
    OldGeneration,
    /// The host has promised a later epoch (R3).
    #[error("the node is fenced by a recovery in progress")]
    Fenced,
    /// Unreadable state is treated as unknown (R13).
    #[error("the member record is unusable: {reason}")]
    Unusable { reason: String },
    /// The directory may lack entries that the member acknowledged (R17).
    #[error("the data directory is not the one that the member record belongs to")]
    OtherDataDir,
    /// The member would break its votes and acknowledgements (R17).
    #[error(
        "the data directory was rolled back: its log lacks entries that the member had committed. Put the current disk back, or run `etcd-manager apply` to replace the member"
    )]
    RolledBack,
}
