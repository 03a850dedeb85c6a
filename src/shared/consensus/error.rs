//! Fatal raft errors, and the errors of a rejected input.

use wal::WalError;

/// The reason why raft failed to start or stopped. None of these is transient, so the member must
/// stop.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// A log write failed. The last batch may or may not be durable.
    #[error("cannot write the raft log")]
    Log(#[source] WalError),
    /// A leader's snapshot could not be saved.
    #[error("cannot save the leader's snapshot")]
    Snapshot(#[source] WalError),
    /// The [`ExternalRecord`](crate::ExternalRecord) could not be written. Nothing that depends on
    /// it was acknowledged.
    #[error("cannot update the member record before acknowledging raft messages")]
    ExternalRecord(#[source] crate::ExternalRecordError),
    /// The stored state is inconsistent. An operator must intervene.
    #[error("the raft state on disk is inconsistent: {0}")]
    Inconsistent(String),
    /// raft-rs rejected the configuration, which is a bug in the caller.
    #[error("cannot start raft")]
    Start(#[source] raft::Error),
    #[error("cannot start the raft thread")]
    Thread(#[source] std::io::Error),
    /// This member lacks entries that it acknowledged to the leader, so its disk was lost or rolled
    /// back (R17). It must not vote again under this ID.
    #[error(
        "this member's raft log ends at index {last}, but it acknowledged index {commit} to \
         leader {leader:x}: the disk was lost or rolled back. Remove this member and add it again"
    )]
    LogLost {
        leader: u64,
        /// The commit index in the leader's heartbeat.
        commit: u64,
        /// Last index of the log.
        last: u64,
    },
    /// raft panicked with this message, which indicates a bug.
    #[error("raft panicked: {0}")]
    Panicked(String),
}

/// The reason why an input was rejected. The caller may retry after `Full`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Busy {
    #[error("the raft inbox is full")]
    Full,
    #[error("raft has stopped")]
    Stopped,
}
