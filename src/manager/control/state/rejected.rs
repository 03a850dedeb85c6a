//! Why the control state rejects an entry.

use crate::entry::ENTRY_VERSION;

/// The reason why a committed entry had no effect. It is returned to the proposer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// A newer build wrote the entry.
    #[error(
        "the control log entry has version {0}, but this build supports only up to {ENTRY_VERSION}"
    )]
    TooNew(u32),
    /// Another spec was committed first.
    #[error("the spec was changed concurrently: it is at revision {actual}, not {base}")]
    SpecChanged {
        /// The revision that the proposer expected.
        base: u64,
        /// The current revision.
        actual: u64,
    },
    /// A cluster is bootstrapped only once (R2).
    #[error("cannot bootstrap a new cluster: cluster {0} already exists")]
    AlreadyFormed(uuid::Uuid),
    /// An epoch is never used twice.
    #[error("epoch {0} was already used")]
    EpochUsed(base::Epoch),
    /// No cluster generation is recorded.
    #[error("no cluster has been created yet")]
    NotPrepared,
    /// A cluster is destroyed only at an operator's request and after all its nodes are archived
    /// (R2). Also covers a refused release.
    #[error("cannot destroy or release the cluster: {0}")]
    NotOver(String),
    /// The entry needs a formed cluster.
    #[error("the cluster has not formed yet")]
    NotFormed,
    /// The entry does not fit the current state of a recovery.
    #[error("{0}")]
    NotNow(String),
    /// The leader changed after the proposer made its decision.
    #[error("the leader agent has changed (term {actual}, expected {term})")]
    Deposed {
        /// The proposer's term.
        term: u64,
        /// The current term.
        actual: u64,
    },
}
