//! An agent's end of the simulated control log.

use std::sync::Arc;

use base::{Clock, Index, Term};
use bytes::Bytes;
use consensus::{Role, Status};
use control::{
    Control, ControlState, GroupStatus, LocalAgent,
    external::{Committed, ExternalLog},
};
use disk::sim::SimDisk;
use tokio::sync::{mpsc, watch};

const GROUP_ID: u64 = 1;

/// One agent process's view of the group.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) control: Control,
    status: watch::Sender<Status>,
}

impl Replica {
    /// Starts a follower at `state`. It sends its proposals to `proposals`.
    pub(super) fn new(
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
        let log = ExternalLog {
            group: GROUP_ID,
            process_nonce,
            state,
            proposals,
            status: status.subscribe(),
        };
        let control =
            Control::on_external_log(Arc::new(SimDisk::new()), clock, "/control".as_ref(), log);
        Self { control, status }
    }

    /// The membership record that matches this replica.
    pub(super) fn local_agent(&self) -> LocalAgent {
        let mut local = LocalAgent::fresh(false);
        local.member = self.status.borrow().id.get();
        local.status = GroupStatus::Enlisted { group: GROUP_ID, contacts: Vec::new() };
        local
    }

    /// Publishes the next entry's state, and answers its proposer.
    pub(super) fn apply(&self, entry: &Committed) {
        self.control.deliver(entry);
    }

    pub(super) fn set_leader(&self, leader: Option<u64>, term: u64) {
        self.status.send_if_modified(|status| {
            let before = (status.leader, status.term);
            (status.leader, status.term) = (leader.map(Into::into), term.into());
            status.role =
                if status.leader == Some(status.id) { Role::Leader } else { Role::Follower };
            before != (status.leader, status.term)
        });
    }
}
