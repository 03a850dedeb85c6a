//! A record outside the raft log that a member updates before it acknowledges anything. It bounds
//! what the member had acknowledged if its disk is lost. A host without an [`ExternalRecord`]
//! incurs no cost.

use base::{Index, Term};
use wire::raftpb;

/// A record on a different disk from the log. The owner thread calls it before sending a round's
/// messages and before a leader counts its own entries. After an error, the member acknowledges
/// nothing more.
pub trait ExternalRecord: Send {
    /// Durably records that this member may acknowledge votes in `term` and entries up to `index`.
    ///
    /// # Errors
    /// Fails if the record cannot be made durable.
    fn reserve(&mut self, term: Term, index: Index) -> Result<(), ExternalRecordError>;

    /// Durably records the configurations whenever they change: the current one, followed by each
    /// one that a log entry leads to, committed or not.
    ///
    /// # Errors
    /// As [`ExternalRecord::reserve`].
    fn configurations(&mut self, all: &[Configured]) -> Result<(), ExternalRecordError>;
}

/// A raft configuration and the entry that introduced it.
#[derive(Debug, Clone, PartialEq)]
pub struct Configured {
    /// The entry's term; zero if the entry has been compacted.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
    /// The voters and learners.
    pub members: raftpb::ConfState,
}

/// A permanent failure to write the [`ExternalRecord`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ExternalRecordError(
    /// The error message.
    pub String,
);
