//! A control group without Raft, threads or files. The simulator in `agent` orders the proposals,
//! delivers the committed entries and chooses the leader.

use std::{path::Path, sync::Arc};

use base::{Clock, Index, Term};
use bytes::Bytes;
use consensus::{Role, Status};
use disk::sim::SimDisk;
use tokio::sync::{mpsc, watch};
use wire::raftpb;

use super::{Control, Running, log::Log};
use crate::{
    entry::Entry,
    fold::{Folded, fold},
    local_agent::{GroupStatus, LocalAgent},
    state::ControlState,
    storage::Layout,
};

const GROUP_ID: u64 = 1;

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

/// One agent process's view of the group.
#[derive(Debug)]
pub struct Replica {
    pub control: Control,
    status: watch::Sender<Status>,
}

impl Replica {
    /// Starts a follower at `state`. It sends its proposals to `proposals`.
    pub fn new(
        member: u64,
        process_nonce: u64,
        state: Arc<ControlState>,
        clock: Arc<dyn Clock>,
        proposals: mpsc::Sender<Bytes>,
    ) -> Self {
        let status = watch::Sender::new(Status {
            id: member.into(),
            term: Term::default(),
            leader: None,
            role: Role::Follower,
            commit: Index::default(),
            applied: Index::default(),
            last_index: Index::default(),
            last_term: Term::default(),
            progress: Vec::new(),
            transferee: None,
            suspected_term: None,
        });
        let mut control =
            Control::idle(Arc::new(SimDisk::new()), clock, Layout::new(Path::new("/control")));
        let group = Arc::get_mut(&mut control.group).expect("the handle is not shared yet");
        let log = Log::Simulated { proposals, status: status.subscribe() };
        group.running = Running { log, member, number: GROUP_ID, is_many: true }.into();
        group.process_nonce = process_nonce;
        group.shared.publish.send_replace(state);
        Self { control, status }
    }

    /// The membership record that matches this replica.
    #[must_use]
    pub fn local_agent(&self) -> LocalAgent {
        let mut local = LocalAgent::fresh(false);
        local.member = self.status.borrow().id.get();
        local.status = GroupStatus::Enlisted { group: GROUP_ID, contacts: Vec::new() };
        local
    }

    /// Publishes the next entry's state, and answers its proposer.
    pub fn apply(&self, entry: &Committed) {
        let group = &self.control.group;
        group.shared.publish.send_replace(entry.state.clone());
        group.shared.answer(group.process_nonce, &entry.folded, entry.state.clone());
    }

    pub fn set_leader(&self, leader: Option<u64>, term: u64) {
        self.status.send_if_modified(|status| {
            let before = (status.leader, status.term);
            (status.leader, status.term) = (leader.map(Into::into), term.into());
            status.role =
                if status.leader == Some(status.id) { Role::Leader } else { Role::Follower };
            before != (status.leader, status.term)
        });
    }
}
