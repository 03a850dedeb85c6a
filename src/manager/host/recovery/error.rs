//! Errors of this host's recovery tasks and previews.

use std::{io, path::PathBuf};

use base::{ClusterId, Epoch, ErrorChain, MemberId};
use control::ControlError;
use records::RecordError;
use supervise::SupervisorError;
use tokio::task::JoinError;

use crate::{
    error::{BoxError, FailureKind, InvalidSpec, NotAllowed, PathError},
    storage::transfer::TransferError,
};

/// Why this host could not do its part of a recovery. [`Self::kind`] classifies the variants.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("no spec has been applied")]
    NoSpec,
    #[error("there is nothing to recover: no cluster has been formed")]
    NotFormed,
    /// The attempt was aborted, replaced or has left the phase that the task belongs to.
    #[error("the recovery attempt is no longer in progress")]
    AttemptOver,
    #[error("the recovery has not chosen a member to recover from yet")]
    NoSeed,
    #[error("the node is not a voter of the cluster being recovered")]
    NotVoter,
    #[error("the member chosen to recover from is not a voter")]
    SeedNotVoter,
    #[error("the recovery uses the log of member {seed}, but {node} is member {member}")]
    NotSeed { node: String, member: MemberId, seed: MemberId },
    #[error("the recovery image is on host {host:?}")]
    SeedElsewhere { host: String },
    #[error("the node is not a member of the recovered cluster")]
    NotNewMember,
    #[error(
        "this host has not accepted the recovery decision, or has since joined a newer attempt"
    )]
    NotAccepted,
    /// The control state has not opened the generation that the task installs.
    #[error("the recovered cluster is not the current cluster generation")]
    GenerationNotOpen,
    /// R3: the host's fence is at another generation.
    #[error("this host is at cluster generation {current}, not {desired}")]
    WrongGeneration { current: Epoch, desired: Epoch },
    #[error("{0}")]
    Fenced(lineage::Refusal),
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),

    #[error("node {node} is not supervised on this host")]
    NotSupervised { node: String },
    #[error("the node is still running")]
    StillRunning,
    #[error("{reason}")]
    ProcessUnknown { reason: String },
    /// Another task changed the fence between reading and locking it.
    #[error("another task changed the fence at the same time")]
    FenceChanged,
    #[error("the address of the agent that has the recovery image is unknown")]
    SeedAddressUnknown,
    #[error("cannot download the recovery image from {host}: {error}")]
    Fetch { host: String, error: TransferError },
    #[error("{}", ErrorChain(.0))]
    Commit(ControlError),

    #[error("the data directory is locked by {owner}")]
    DataDirLocked { owner: String },
    #[error("the data directory of {node} is unknown")]
    DataDirUnknown { node: String },
    #[error("the member record has no fence file")]
    FenceMissing,
    #[error("the recovery image is missing or corrupt")]
    ImageMissing,
    #[error(
        "its snapshot was removed, probably by another restore; check `etcd-manager report` first"
    )]
    SnapshotRemoved,
    #[error("cannot read the recovery image: {0}")]
    ImageUnreadable(io::Error),
    /// The image is on another host, but this agent has no control group to fetch it through.
    #[error("cannot download the recovery image: this agent is not connected to other hosts")]
    NoPeers,
    #[error("{}", ErrorChain(&**.0))]
    Salvage(BoxError),
    #[error("cannot archive {}: {reason}", path.display())]
    CannotArchive { path: PathBuf, reason: String },
    #[error("cannot keep stock etcd from starting: cannot create its guard in {0}")]
    CannotGuard(PathError),
    #[error("{reason}")]
    CannotCreate { reason: String },
    #[error("not enough disk space in {}: {free} bytes are free, at least {needed} are needed", path.display())]
    NoSpace { path: PathBuf, free: u64, needed: u64 },
    #[error("{} {} {member} of cluster {cluster}", path.display(), crate::compat::NOT_STAGED)]
    NotStaged { path: PathBuf, cluster: ClusterId, member: MemberId },
    #[error("{}", ErrorChain(.0))]
    Record(RecordError),
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error(transparent)]
    Spec(#[from] InvalidSpec),
    #[error(transparent)]
    Path(#[from] PathError),
    /// A failure of `etcd-node image` or `restore`, of the temporary member, or of a file that the message names.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

impl RecoveryError {
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::NoSpec
            | Self::NotFormed
            | Self::AttemptOver
            | Self::NoSeed
            | Self::NotVoter
            | Self::SeedNotVoter
            | Self::NotSeed { .. }
            | Self::SeedElsewhere { .. }
            | Self::NotNewMember
            | Self::NotAccepted
            | Self::GenerationNotOpen
            | Self::WrongGeneration { .. }
            | Self::Fenced(_)
            | Self::NotAllowed(_)
            | Self::Commit(ControlError::Rejected(_)) => FailureKind::Refused,
            Self::NotSupervised { .. }
            | Self::StillRunning
            | Self::ProcessUnknown { .. }
            | Self::FenceChanged
            | Self::SeedAddressUnknown
            | Self::Fetch { .. } => FailureKind::Retry,
            Self::Commit(error) if !error.is_fatal() => FailureKind::Retry,
            Self::Supervisor(error) if error.is_transient() => FailureKind::Retry,
            _ => FailureKind::Failed,
        }
    }
}

impl From<RecordError> for RecoveryError {
    fn from(error: RecordError) -> Self {
        Self::Record(error)
    }
}

impl From<ControlError> for RecoveryError {
    fn from(error: ControlError) -> Self {
        Self::Commit(error)
    }
}
