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
    #[error("no spec was applied")]
    NoSpec,
    #[error("no cluster was formed: there is nothing to recover")]
    NotFormed,
    /// The attempt was aborted, replaced or has left the phase that the task belongs to.
    #[error("that recovery is not under way any more")]
    AttemptOver,
    #[error("nothing is chosen")]
    NoSeed,
    #[error("it is no voter of the lineage")]
    NotVoter,
    #[error("the seed is no voter")]
    SeedNotVoter,
    #[error("the seed is {seed}, and {node} is {member}")]
    NotSeed { node: String, member: MemberId, seed: MemberId },
    #[error("the seed's host is {host:?}")]
    SeedElsewhere { host: String },
    #[error("it is none of the new members")]
    NotNewMember,
    #[error("this host has not accepted that choice, or has promised another attempt since")]
    NotAccepted,
    /// The control state has not opened the generation that the task installs.
    #[error("that lineage is not in force")]
    GenerationNotOpen,
    /// R3: the host's fence is at another generation.
    #[error("lineage {current} is in force here, not {wanted}")]
    WrongGeneration { current: Epoch, wanted: Epoch },
    #[error("{0}")]
    Fenced(lineage::Refusal),
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),

    #[error("there is no node {node} here")]
    NotSupervised { node: String },
    #[error("it runs again")]
    StillRunning,
    #[error("{reason}")]
    ProcessUnknown { reason: String },
    /// Another task changed the fence between reading and locking it.
    #[error("it changes")]
    FenceChanged,
    #[error("the address of the seed's agent is not known")]
    SeedAddressUnknown,
    #[error("the image of {host} is not to be had: {error}")]
    Fetch { host: String, error: TransferError },
    #[error("{}", ErrorChain(.0))]
    Commit(ControlError),

    #[error("its data dir is held by {owner}")]
    DataDirLocked { owner: String },
    #[error("where the data of {node} is cannot be told")]
    DataDirUnknown { node: String },
    #[error("its fence is gone")]
    FenceMissing,
    #[error("the image is gone")]
    ImageMissing,
    #[error("the image: {0}")]
    ImageUnreadable(io::Error),
    /// The image is on another host, but this agent has no control group to fetch it through.
    #[error("this agent is alone")]
    NoPeers,
    #[error("{}", ErrorChain(&**.0))]
    Salvage(BoxError),
    #[error("{} cannot be put away: {reason}", path.display())]
    CannotArchive { path: PathBuf, reason: String },
    #[error("{reason}")]
    CannotCreate { reason: String },
    #[error("{free} bytes are free in {}, and it takes up to {needed}", path.display())]
    NoSpace { path: PathBuf, free: u64, needed: u64 },
    #[error("{} is not there, or not built as member {member} of cluster {cluster}", path.display())]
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
