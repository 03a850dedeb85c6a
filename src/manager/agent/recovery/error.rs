//! The reasons for which a recovery or a restore does not start.

use base::ErrorChain;
use control::ControlError;
use wire::agentpb::progress::Outcome;

use crate::{
    admission::Blocked, backups::error::BackupError,
    group_membership::reconcile_group::DismissTimeout, progress::commit_failure,
};

/// A recovery was not started. No node has been stopped for it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// Not a failure: the client exits with success.
    #[error("the cluster has a quorum; there is nothing to recover")]
    NotNeeded,

    // The request is wrong.
    #[error("no spec has been applied yet")]
    NoSpec,
    #[error("{0}")]
    Spec(host::InvalidSpec),
    #[error("{0}")]
    NoVoters(Box<host::RecoveryError>),
    #[error("unknown host {host:?}; the nodes are on: {known}")]
    UnknownHost { host: String, known: String },
    #[error("{0} has no voter; run the restore on a voter's host")]
    RestoreHostHasNoVoter(String),
    #[error("{host} has no voter; copy {path} to a voter's host and run the command there")]
    SnapshotHostHasNoVoter { host: String, path: String },

    // A recovery would be unsafe.
    /// R1: a host that was declared lost shows this sign of life.
    #[error("{0}, so that host is not lost")]
    HostIsUp(String),
    /// R1: nothing is stopped to find out whether a quorum exists.
    #[error(
        "enough voters may have intact data to form a quorum; start the nodes with `etcd-manager \
         start`"
    )]
    QuorumPossible,
    #[error("{0}")]
    Blocked(String),
    #[error(
        "nothing was changed: cannot back up the current data before the restore: {0}. Use \
         `--no-backup` to restore without that backup"
    )]
    NoSafetyBackup(Box<BackupError>),

    // The same request can succeed later.
    #[error(transparent)]
    NotAdmitted(#[from] Blocked),
    #[error(
        "the cluster does not match its spec yet. Check `etcd-manager status`, and run \
         `etcd-manager apply` to finish the change, or apply the previous spec"
    )]
    NotConverged,
    #[error("interrupted before any node was stopped")]
    Interrupted,
    #[error(
        "nothing was changed: the command did not answer before the switch. Check its connection, and repeat it"
    )]
    CommandLost,
    #[error(
        "nothing was changed: cannot prepare the restore: {0}. Correct that and repeat the command"
    )]
    NotPrepared(String),
    #[error(
        "nothing was changed: another restore is being prepared; `etcd-manager events` names its requester"
    )]
    AlreadyPreparing,
    #[error(
        "nothing was restored: the cluster's generation, spec or reachable members changed during the preparation. Check `etcd-manager status`, and repeat the command"
    )]
    ChangedMeanwhile,
    #[error(
        "nothing was changed: the leader agent changed during the preparation; repeat the command"
    )]
    LeaderChanged,
    #[error(transparent)]
    Dismiss(#[from] DismissTimeout),

    #[error(transparent)]
    Commit(#[from] ControlError),
}

impl RecoveryError {
    /// The outcome and the last line for the client.
    pub(crate) fn end(&self) -> (Outcome, String) {
        match self {
            Self::NotNeeded => (Outcome::Converged, self.to_string()),
            Self::NotPrepared(_) => (Outcome::Failed, self.to_string()),
            Self::Commit(error) => commit_failure(error),
            _ => (Outcome::Refused, ErrorChain(self).to_string()),
        }
    }
}
