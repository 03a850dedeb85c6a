//! The errors of a migration, and their exit statuses.

use std::io;

use client::{Advice, ClientError, Rejection};

use crate::{
    endpoints::{OptionNames, members::OtherCluster},
    outcome::{FAILED, Failure, REFUSED, USAGE},
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrateError {
    #[error("cannot read from the source: {}", describe(.0))]
    Client(#[from] ClientError),
    #[error("cannot read from the source: {call} at {endpoint}: {reason}")]
    Stream { call: &'static str, endpoint: String, reason: String },
    #[error(
        "{} belongs to cluster {}, but this migration copies cluster {}. Correct --from. To migrate the other cluster, start again with a new --work-dir", .0.endpoint, .0.found, .0.expected
    )]
    OtherCluster(#[from] OtherCluster),
    #[error(
        "the source is not the cluster that was copied: {0}. It may have been restored or created again. To migrate its present data, start again with a new --work-dir"
    )]
    OtherHistory(String),
    /// The copy cannot be continued, and a new snapshot is needed.
    #[error("{0}")]
    Stale(String),
    #[error("the source compacted revision {0} while the copy was compared with it")]
    Compacted(i64),
    #[error(
        "the copy differs from the source at revision {revision}: {what}. The source may have been restored since it was copied. Run the same command to take a new copy. If that differs too, compare the source's members with `etcdctl endpoint hashkv --cluster`"
    )]
    Differs { revision: i64, what: String },
    #[error("cannot use the work directory: {0}")]
    Disk(#[from] io::Error),
    #[error("{}", .0.text)]
    Command(Failure),
}

impl MigrateError {
    /// Whether a later attempt, possibly at another member, may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Client(error) => {
                error.rejection() == Some(Rejection::Learner) || error.advice() != Advice::Correct
            }
            Self::Stream { .. } => true,
            _ => false,
        }
    }
}

fn describe(error: &ClientError) -> String {
    OptionNames::FROM.describe(error)
}

impl From<Failure> for MigrateError {
    fn from(failure: Failure) -> Self {
        Self::Command(failure)
    }
}

impl From<MigrateError> for Failure {
    fn from(error: MigrateError) -> Self {
        let (code, advice) = match &error {
            MigrateError::Command(failure) => (failure.code, ""),
            MigrateError::OtherCluster(_) | MigrateError::OtherHistory(_) => (REFUSED, ""),
            MigrateError::Client(ClientError::Endpoint { .. }) => (USAGE, ""),
            MigrateError::Stale(_) | MigrateError::Compacted(_) => (
                FAILED,
                ". This happened in several attempts in a row. Make the source keep more history or reduce its load, then run the same command again",
            ),
            _ if error.is_transient() => (
                FAILED,
                ". Check the source, its URLs and the --from-cacert and --from-cert options, then run the same command to resume",
            ),
            _ => (FAILED, ""),
        };
        Self::new(code, format!("{error}{advice}"))
    }
}
