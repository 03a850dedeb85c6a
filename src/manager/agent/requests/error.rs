//! The reasons for which a request is rejected before the reconcile loop sees it.

use base::ErrorChain;
use control::ControlError;
use spec::SpecErrors;
use wire::agentpb::progress::Outcome;

use crate::{
    backups::error::BackupError, progress::commit_failure, requests::moved_nodes::MoveError,
};

/// This agent does not accept a spec.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpecRefusal {
    #[error("{0}")]
    Invalid(SpecErrors),
    #[error(
        "the value of {0} is redacted, because this is a reader's copy of the spec. Set the value; \
         `etcd-manager spec` shows it to an operator"
    )]
    Redacted(String),
    /// `[allow]` in this host's agent.toml forbids a program, path or user.
    #[error("{0}")]
    NotAllowed(String),
    #[error("{0}")]
    Certificates(Box<host::CertificateError>),
    #[error(
        "an embedded agent runs nodes only on its own machine, but {} {} remote",
        .0.join(", "),
        if .0.len() == 1 { "is" } else { "are" }
    )]
    RemoteHosts(Vec<String>),
    #[error(
        "this agent already manages cluster {current:?}; give cluster {requested:?} its own \
         `state-dir`"
    )]
    OtherCluster { current: String, requested: String },
    #[error("{0}")]
    Backups(BackupError),
    #[error(transparent)]
    Move(#[from] MoveError),
    /// It could not be established that every agent understands the spec.
    #[error(transparent)]
    Control(#[from] ControlError),
}

impl SpecRefusal {
    /// The outcome and the last line for the client.
    pub(crate) fn end(&self) -> (Outcome, String) {
        match self {
            Self::Invalid(errors) => (Outcome::BadSpec, errors.to_string()),
            Self::Control(error) => commit_failure(error),
            _ => (Outcome::Refused, ErrorChain(self).to_string()),
        }
    }
}
