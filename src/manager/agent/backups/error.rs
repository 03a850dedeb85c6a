//! The errors of backup operations, grouped by what can resolve them.

use std::{fmt::Display, io, path::PathBuf, time::Duration};

use backup::{BackupId, IdError, KeyFileError};
use base::ErrorChain;
use bucket::{ConfigError, ProbeError};
use control::{BackupFailure, ControlError};

use crate::{
    maintenance::comparison::confirm::Unconfirmed, member_snapshot::SnapshotError,
    progress::AWAITS_RESTORE,
};

/// Why a backup operation did not complete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Transient(#[from] Transient),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] Failure),
    /// A verification could not run. That is no evidence of damage, and another host may succeed.
    #[error("{}", BackupFailure::could_not_verify(&id.to_string(), cause))]
    Inconclusive { id: BackupId, cause: String },
    #[error("{context}: {cause}")]
    Context { context: String, cause: Box<Self> },
}

/// A condition that may pass without any action by the operator, so a retry can succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Transient {
    #[error("no node is healthy")]
    NoHealthyNode,
    #[error("the cluster was restored or recovered while the backup was waiting for a snapshot")]
    NewEpoch,
    /// A call to an etcd member failed.
    #[error("{0}")]
    Member(String),
    /// A call to another host's agent failed.
    #[error("{0}")]
    Peer(String),
    #[error("{} did not respond within {limit:?}", path.display())]
    PathTimeout { path: PathBuf, limit: Duration },
    #[error("the backup did not finish within {0:?}")]
    BackupTimeout(Duration),
    #[error("the upload of the last backup did not finish within {0:?}")]
    UploadTimeout(Duration),
    #[error("backup {id} is stored locally, but not yet uploaded to {}", stores.join("; "))]
    NotUploaded { id: BackupId, stores: Vec<String> },
    #[error("backup {id} is verified, but the result could not be recorded: {}", ErrorChain(cause))]
    VerificationNotRecorded { id: BackupId, cause: ControlError },
    #[error("the latest backup or delta has disappeared")]
    FilesDisappeared,
}

/// The request, the configuration or the cluster's state rules the operation out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    InvalidSpec(String),
    #[error("no spec has been applied yet. Run `etcd-manager apply cluster.toml`")]
    NoSpec,
    #[error(
        "backups are off. Upgrade any agent of version 1, or remove `enabled = false` under [backup] and run `etcd-manager apply` (docs/backups/reference.md)"
    )]
    NotConfigured,
    #[error("the cluster has not been created yet")]
    NoCluster,
    #[error("{AWAITS_RESTORE}")]
    AwaitsRestore,
    /// This host's agent.toml does not allow a path.
    #[error("{0}")]
    NotAllowed(String),
    #[error(transparent)]
    Id(IdError),
    #[error(transparent)]
    KeyFile(KeyFileError),
    #[error("`recipients`: {0}")]
    Recipients(io::Error),
    /// A new key file cannot decrypt an existing backup.
    #[error(
        "{0}. If a colleague has replaced the keys, update your spec file instead, for example with `git pull`"
    )]
    KeyDropped(String),
    #[error(
        "{} would get the Secrets of Kubernetes unencrypted. Add the directory with `etcd-manager backup setup`, which creates the keys, or add `encryption = \"none\"` under [backup]",
        .0.display()
    )]
    UnencryptedSecrets(PathBuf),
    #[error(
        "{} is on a file server, which would get the backups unencrypted. Add the directory with `etcd-manager backup setup`, which creates the keys, or add `encryption = \"none\"` under [backup]",
        .0.display()
    )]
    UnencryptedOffHost(PathBuf),
    #[error(transparent)]
    StoreConfig(ConfigError),
    /// Only a new backup helps: verifying this one again cannot.
    #[error(transparent)]
    Unconfirmed(Unconfirmed),
}

/// The operation was attempted and failed. Lists hold one message per location or host.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Probe(ProbeError),
    #[error("{0}")]
    NotWritable(String),
    #[error("{}", .0.join("; "))]
    Directories(Vec<String>),
    #[error("{}", .0.join("; "))]
    AllHosts(Vec<String>),
    /// The backup exists, but some directories lack it or it is not in the control log.
    #[error("{0}")]
    Incomplete(String),
    #[error(
        "backup {id} is intact on this host, but another copy is damaged: {}. The agents replace that copy. To check it, run `etcd-manager backup verify --id {id}` again",
        damage.join("; ")
    )]
    DamagedCopy { id: BackupId, damage: Vec<String> },
    #[error("backup {id} cannot be restored: {}", damage.join("; "))]
    Unrestorable { id: BackupId, damage: Vec<String> },
    #[error("backup {id} can be restored, but some copies have problems: {}", copies.join("; "))]
    BadCopies { id: BackupId, copies: Vec<String> },
    #[error(
        "backup {id} is verified, but replaying the deltas after backup {base} does not reproduce it: {cause}"
    )]
    DeltasDiffer { id: BackupId, base: BackupId, cause: String },
    #[error(
        "backup {id} is intact, but its deltas end at revision {reached}: {cause}. Use backup {later} to restore the latest state"
    )]
    ChainBroken { id: BackupId, reached: i64, cause: String, later: BackupId },
    #[error(
        "backup {id} is intact, but its deltas end at revision {reached}: {cause}. Revision {last} cannot be restored; run `etcd-manager backup create`"
    )]
    RevisionsLost { id: BackupId, reached: i64, cause: String, last: i64 },
}

impl BackupError {
    /// Prefixes the message with an operation or a location.
    pub(super) fn context(self, context: impl Display) -> Self {
        Self::Context { context: context.to_string(), cause: Box::new(self) }
    }

    pub(super) fn invalid_spec(cause: impl Display) -> Self {
        Refusal::InvalidSpec(cause.to_string()).into()
    }

    pub(super) fn not_allowed(cause: impl Display) -> Self {
        Refusal::NotAllowed(cause.to_string()).into()
    }

    pub(super) fn member(cause: impl Display) -> Self {
        Transient::Member(cause.to_string()).into()
    }

    pub(super) fn peer(cause: impl Display) -> Self {
        Transient::Peer(cause.to_string()).into()
    }
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        Failure::Io(error).into()
    }
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Disk(error) => error.into(),
            other => Self::member(other),
        }
    }
}

impl From<IdError> for BackupError {
    fn from(error: IdError) -> Self {
        Refusal::Id(error).into()
    }
}

impl From<ConfigError> for BackupError {
    fn from(error: ConfigError) -> Self {
        Refusal::StoreConfig(error).into()
    }
}

/// The status for an operation that could not start.
impl From<BackupError> for tonic::Status {
    fn from(error: BackupError) -> Self {
        Self::failed_precondition(error.to_string())
    }
}
