//! The state of the apply thread, and the messages that it receives.

use std::sync::Arc;

use backend::View;
use consensus::Apply;
use crossbeam_channel::Sender;
use peer::SnapshotError;
use state::Machine;
use tokio::sync::oneshot;
use wire::raftpb;

use super::{Server, log_window::LogWindow};

/// A message to the apply thread.
#[derive(Debug)]
pub(super) enum Input {
    /// Committed entries or a snapshot, from the raft owner thread.
    Work(Apply),
    /// Requests a consistent view of the state, to send to a follower.
    Cut(oneshot::Sender<Result<MergedState, SnapshotError>>),
    /// Stops the thread, which acknowledges on the channel.
    Stop(Sender<()>),
}

/// State owned by the apply thread.
#[derive(Debug)]
pub(super) struct Applier {
    pub(super) server: Arc<Server>,
    pub(super) machine: Machine,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) conf_state: raftpb::ConfState,
    /// Index of the last .snap.
    pub(super) snapshot_index: u64,
    /// The size of the v2 store in the last .snap that this process saved.
    pub(super) snapshot_bytes: usize,
    /// The size of the entries applied since the last .snap.
    pub(super) replay_bytes: usize,
    pub(super) log: LogWindow,
    /// The last compaction revision seen.
    pub(super) compacted_revision: i64,
    /// The cluster version that this process last logged.
    pub(super) announced_version: Option<String>,
}

/// A consistent view of the whole state at one index.
#[derive(Debug)]
pub(super) struct MergedState {
    pub(super) v2: Vec<u8>,
    pub(super) metadata: raftpb::SnapshotMetadata,
    pub(super) view: View,
}
