//! A control group whose log the caller keeps, as `tests/simulator` does. The caller orders the
//! proposals, delivers the committed entries and chooses the leader.

use std::{path::Path, sync::Arc};

use base::Clock;
use bytes::Bytes;
use consensus::Status;
use disk::Disk;
use tokio::sync::{mpsc, watch};
use wire::raftpb;

use super::{Control, Running, log::Log};
use crate::{
    entry::Entry,
    fold::{Folded, fold},
    state::ControlState,
    storage::Layout,
};

/// A committed entry and the state after it. All replicas share the state.
#[derive(Debug)]
pub struct Committed {
    pub state: Arc<ControlState>,
    folded: Folded,
}

impl Committed {
    /// Applies a proposal to the state at the end of the log.
    #[must_use]
    pub fn new(previous: &ControlState, proposal: Bytes) -> Self {
        let mut state = previous.clone();
        let entry =
            raftpb::Entry { index: state.applied + 1, data: Some(proposal), ..Default::default() };
        let folded = fold(&mut state, &entry).expect("this build encoded the proposal");
        Self { state: Arc::new(state), folded: folded.expect("a proposal is not empty") }
    }

    /// The entry, unless the state rejected it.
    #[must_use]
    pub fn accepted(&self) -> Option<&Entry> {
        let (envelope, outcome) = &self.folded;
        outcome.is_ok().then_some(&envelope.entry)
    }
}

/// The connection of one agent process to the log.
#[derive(Debug)]
pub struct ExternalLog {
    /// The number of the control group.
    pub group: u64,
    /// Distinguishes the proposals of this process from those of all others.
    pub process_nonce: u64,
    /// The state after the entries that were delivered before the process started.
    pub state: Arc<ControlState>,
    pub proposals: mpsc::Sender<Bytes>,
    /// Names this member and the leader.
    pub status: watch::Receiver<Status>,
}

impl Control {
    /// Starts a member of a group without Raft or threads.
    pub fn on_external_log(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        dir: &Path,
        ExternalLog { group: number, process_nonce, state, proposals, status }: ExternalLog,
    ) -> Self {
        let mut control = Self::idle(disk, clock, Layout::new(dir));
        let group = Arc::get_mut(&mut control.group).expect("the handle is not shared yet");
        let member = status.borrow().id.get();
        let log = Log::External { proposals, status };
        group.running = Running { log, member, number, is_many: true }.into();
        group.process_nonce = process_nonce;
        group.shared.publish.send_replace(state);
        control
    }

    /// Publishes the state after the next entry of an [`ExternalLog`], and answers its proposer.
    pub fn deliver(&self, entry: &Committed) {
        let group = &self.group;
        group.shared.publish.send_replace(entry.state.clone());
        group.shared.answer(group.process_nonce, &entry.folded, entry.state.clone());
    }
}
