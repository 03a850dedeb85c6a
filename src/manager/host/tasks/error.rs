//! Errors of the tasks that this host runs. The message becomes the task's committed outcome.

use std::{io, path::PathBuf};

use base::ErrorChain;
use records::RecordError;
use spec::DataPaths;
use supervise::{SupervisorError, hook::HookError};
use tokio::task::JoinError;

use crate::{
    boot::BootError,
    certificates::CertificateError,
    error::{FailureKind, InvalidSpec, NotAllowed, PathError},
    member_client::ConnectError,
    probe::stock_directories::WalDirProblem,
    recovery::error::RecoveryError,
    start_error::StartError,
    storage::{relocate::MoveError, stock_member::UpkeepError},
    tasks::leader::LeaderTransferError,
};

/// Why a task did not take effect. [`Self::kind`] classifies the variants.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error("no spec has been applied")]
    NoSpec,
    #[error("{node} is not in the spec")]
    NotInSpec { node: String },
    /// R3: the task was issued for a cluster generation that has been replaced.
    #[error("the start was requested for cluster generation {epoch}, which has been replaced")]
    EpochOver { epoch: u64 },
    #[error("the node was stopped by an operator")]
    StoppedByOperator,
    /// The previous configuration no longer fits the node's directories or peers.
    #[error("{reason}")]
    CannotRollBack { reason: String },
    #[error(transparent)]
    WalDir(WalDirProblem),
    #[error("{reason}")]
    MoveTargetUnusable { reason: String },
    #[error("cannot convert the data: `{} --version` prints no etcd version", binary.display())]
    UnknownProgram { binary: PathBuf },
    #[error(
        "the member holds API v2 keys ({examples:?}), which `etcd-node` does not serve by default. Set \
         `enable-v2 = true` in the spec's flags, or move them with `etcd-manager migrate-v2`"
    )]
    V2Keys { examples: Vec<String> },
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),
    #[error(transparent)]
    Certificates(#[from] CertificateError),

    #[error("node {node} is not supervised on this host")]
    NotSupervised { node: String },
    #[error("the leader is not running")]
    LeaderNotRunning,
    #[error(transparent)]
    LeaderTransfer(#[from] LeaderTransferError),

    #[error("cannot read the configuration of the node's last start")]
    LastStartUnreadable,
    #[error("the data directory is locked by {owner}")]
    DataDirLocked { owner: String },
    #[error("after the move, {paths} does not contain the expected member")]
    WrongMemberAfterMove { paths: DataPaths },
    #[error("{}", ErrorChain(.0))]
    ArchiveRecord(RecordError),
    #[error("cannot check the member for API v2 keys: {0}")]
    V2Unknown(String),
    #[error("cannot convert the data of {node}: {reason}")]
    Conversion { node: String, reason: String },
    #[error("cannot update the member record: {0}")]
    StockRecord(#[from] UpkeepError),
    #[error(transparent)]
    Move(#[from] MoveError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Hook(#[from] HookError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Spec(#[from] InvalidSpec),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

impl TaskError {
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Start(StartError::Io(_) | StartError::UnknownUser(_)) => FailureKind::Failed,
            Self::Start(StartError::AgentStopping)
            | Self::NotSupervised { .. }
            | Self::LeaderNotRunning
            | Self::LeaderTransfer(_) => FailureKind::Retry,
            Self::Supervisor(error) if error.is_transient() => FailureKind::Retry,
            Self::NoSpec
            | Self::NotInSpec { .. }
            | Self::EpochOver { .. }
            | Self::StoppedByOperator
            | Self::CannotRollBack { .. }
            | Self::WalDir(_)
            | Self::MoveTargetUnusable { .. }
            | Self::UnknownProgram { .. }
            | Self::V2Keys { .. }
            | Self::NotAllowed(_)
            | Self::Certificates(_)
            | Self::Start(_) => FailureKind::Refused,
            Self::Recovery(error) => error.kind(),
            _ => FailureKind::Failed,
        }
    }
}
