//! The callbacks through which the owner thread hands out messages, committed entries and read
//! results.

use base::Index;
use bytes::Bytes;
use wire::raftpb;

use crate::{ConsensusError, ExternalRecord};

/// The application that embeds raft. Calls never overlap, and raft is blocked during them. The owner
/// thread makes them, unless [`Host::accepts_any_thread`].
pub trait Host: Send + 'static {
    /// Sends messages in order to the members in their `to` fields. Must not block: drop messages
    /// that cannot be sent.
    ///
    /// A `MsgSnap` has the metadata of the applied state but no data. The host substitutes a
    /// snapshot at that index or later, and reports the result with
    /// [`Raft::report_snapshot`](crate::Raft::report_snapshot).
    fn send(&mut self, messages: Vec<raftpb::Message>);

    /// Receives committed work, in order. The apply thread must call
    /// [`Raft::conf_change_applied`](crate::Raft::conf_change_applied) exactly once for each
    /// `EntryConfChange`, because the owner waits for it.
    fn apply(&mut self, work: Apply);

    /// Whether [`Host::apply`] would return without blocking. While this is false the owner buffers
    /// committed entries, so that a slow disk does not delay heartbeats.
    fn can_apply(&self) -> bool {
        true
    }

    /// Whether the caller of [`Raft::step`](crate::Raft::step) or
    /// [`Raft::read_index`](crate::Raft::read_index) may make the resulting calls itself. No call may
    /// then block, including two of [`Host::apply`], except to extend the external record.
    fn accepts_any_thread(&self) -> bool {
        false
    }

    /// Returns the record to update before acknowledging anything, if this host keeps one.
    fn external_record(&mut self) -> Option<&mut dyn ExternalRecord> {
        None
    }

    /// Receives the results of [`Raft::read_index`](crate::Raft::read_index).
    fn reads(&mut self, reads: Vec<ReadState>);

    /// Called last, when the owner thread exits. After an error, nothing more may be acknowledged.
    fn stopped(&mut self, reason: Result<(), ConsensusError>);
}

/// Committed work for the apply thread.
#[derive(Debug, Clone, PartialEq)]
pub enum Apply {
    /// Consecutive entries that follow all earlier work.
    Entries(Vec<raftpb::Entry>),
    /// Replaces the whole state. The `.snap` file and its marker in the log are already durable.
    Snapshot(raftpb::Snapshot),
}

/// A linearizable read with this context may be served once `index` is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadState {
    /// Commit index of the leader when it got the request, confirmed by a quorum.
    pub index: Index,
    /// As given to [`Raft::read_index`](crate::Raft::read_index).
    pub context: Bytes,
}
