//! The state of the apply thread, and the messages that it receives.

use std::sync::Arc;

use backend::View;
use consensus::Apply;
use crossbeam_channel::Sender;
use peer::SnapshotError;
use state::Machine;
use tokio::sync::oneshot;
use wire::raftpb;

use super::Server;

/// What reaches the thread.
#[derive(Debug)]
pub(super) enum Input {
    /// From the raft owner.
    Work(Apply),
    /// Give a cut of the state for a follower.
    Cut(oneshot::Sender<Result<MergedState, SnapshotError>>),
    /// End; tells when done.
    Stop(Sender<()>),
}

/// What only the apply thread knows.
#[derive(Debug)]
pub(super) struct Applier {
    pub(super) server: Arc<Server>,
    pub(super) machine: Machine,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) conf_state: raftpb::ConfState,
    /// Index of the last .snap.
    pub(super) snapshot_index: u64,
    /// The log in memory begins after this.
    pub(super) compacted_log: u64,
    /// The revision of the compaction seen last.
    pub(super) compacted_revision: i64,
    /// The cluster version that the log of this process told last.
    pub(super) announced_version: Option<String>,
}

/// A cut of the whole state at one index.
#[derive(Debug)]
pub(super) struct MergedState {
    pub(super) v2: Vec<u8>,
    pub(super) metadata: raftpb::SnapshotMetadata,
    pub(super) view: View,
}
