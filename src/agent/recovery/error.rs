//! The reasons for which a recovery or a restore does not start.

use base::ErrorChain;
use control::ControlError;
use wire::agentpb::progress::Outcome;

use crate::{
    backups::error::BackupError, group_membership::keep_group::DismissTimeout,
    progress::commit_failure,
};

/// A recovery was not started. No node has been stopped for it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// Not a failure: the client exits with success.
    #[error("a quorum answers: there is nothing to recover")]
    NotNeeded,

    // The request is wrong.
    #[error("no spec was applied")]
    NoSpec,
    #[error("{0}")]
    Spec(host::InvalidSpec),
    #[error("{0}")]
    NoVoters(Box<host::RecoveryError>),
    #[error("no node is on host {host:?}; they are on: {known}")]
    UnknownHost { host: String, known: String },
    #[error("no voter is on {0}: restore on the host of one, which has the backups too")]
    RestoreHostHasNoVoter(String),
    #[error("no voter is on {host}: copy {path} to a voter's host, and ask there")]
    SnapshotHostHasNoVoter { host: String, path: String },

    // A recovery would be unsafe.
    /// R1: a host that was declared lost shows this sign of life.
    #[error("{0}, so it is not off")]
    HostIsUp(String),
    /// R1: nothing is stopped to find out whether a quorum exists.
    #[error("the intact logs are a quorum, or may be: start the nodes")]
    QuorumPossible,
    #[error("{0}")]
    Blocked(String),
    #[error(
        "nothing was touched: what is there now has no backup: {0}; `--no-backup` restores without one"
    )]
    NoSafetyBackup(Box<BackupError>),

    // The same request can succeed later.
    #[error("recovery {0} has just begun: `etcd-manager recover` follows it")]
    InProgress(u64),
    #[error("an agent of an earlier build does not know of this: upgrade all agents first")]
    OldAgents,
    #[error("{0}: etcd-manager resume first")]
    Paused(String),
    #[error(
        "the cluster is not as its spec says yet: `etcd-manager status` says why, and `etcd-manager apply` ends it"
    )]
    NotConverged,
    #[error("interrupted before anything was stopped")]
    Interrupted,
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
            Self::Commit(error) => commit_failure(error),
            _ => (Outcome::Refused, ErrorChain(self).to_string()),
        }
    }
}
