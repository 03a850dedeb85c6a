//! The applier thread. It receives committed entries from the raft owner, folds them into the
//! control state, publishes that state, answers waiting proposers and writes snapshots.

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use base::{ErrorChain, Index};
use consensus::{Apply, Busy, ConsensusError, Host, Raft, ReadState};
use crossbeam_channel::{Receiver, Sender};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{oneshot, watch};
use wal::snap::SnapDir;
use wire::{raftpb, walpb};

use crate::{
    error::ControlError,
    fold::{Folded, fold, state_of},
    local_agent::Contact,
    state::{ControlState, Rejected},
};

/// Entries between two snapshots.
const SNAPSHOT_ENTRIES: u64 = 1000;

/// Sends raft messages to other agents.
pub trait Transport: Send + Sync + std::fmt::Debug {
    /// Sends `message` to the agent in its `to` field. Must not block: drop a message that cannot
    /// be sent, and report the failure with `Control::report`.
    fn send(&self, message: raftpb::Message);
}

/// This process's pending proposals, by proposal number.
pub(crate) type Waiters = Mutex<HashMap<u64, oneshot::Sender<Result<Arc<ControlState>, Rejected>>>>;

/// State shared between the applier and the `Control` handles.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) publish: watch::Sender<Arc<ControlState>>,
    /// Set to the reason once the group has failed permanently.
    pub(crate) broken: watch::Sender<Option<String>>,
    /// Set before `broken` if the leader has shown that the log lacks acknowledged entries.
    pub(crate) is_rolled_back: AtomicBool,
    pub(crate) waiters: Waiters,
    /// The latest applied state, from which snapshots for other agents are made.
    pub(crate) checkpoint: Mutex<Option<Checkpoint>>,
}

/// The callbacks that the raft owner thread invokes.
#[derive(Debug)]
pub(crate) struct RaftCallbacks {
    pub(crate) to_applier: Sender<Apply>,
    pub(crate) shared: Arc<Shared>,
    /// `None` for an embedded agent, whose group never has other members.
    pub(crate) transport: Option<Arc<dyn Transport>>,
    /// The handle used to report failed snapshots. Set right after raft starts.
    pub(crate) reports: Arc<OnceLock<Raft>>,
}

/// A state and the log position that it reflects.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    pub(crate) state: Arc<ControlState>,
    pub(crate) path: raftpb::SnapshotMetadata,
}

impl Host for RaftCallbacks {
    fn send(&mut self, messages: Vec<raftpb::Message>) {
        // A single-member group has no peers.
        let Some(transport) = &self.transport else { return };
        for mut message in messages {
            if message.r#type() == raftpb::MessageType::MsgSnap && !self.fill(&mut message) {
                if let Some(raft) = self.reports.get() {
                    raft.report_snapshot(message.to.into(), false);
                }
                continue;
            }
            transport.send(message);
        }
    }

    fn apply(&mut self, work: Apply) {
        if self.to_applier.send(work).is_err() {
            self.shared.give_up("the applier thread has exited".to_owned());
        }
    }

    fn can_apply(&self) -> bool {
        !self.to_applier.is_full()
    }

    fn reads(&mut self, _reads: Vec<ReadState>) {}

    fn stopped(&mut self, reason: Result<(), ConsensusError>) {
        let text = match reason {
            Ok(()) => "raft was shut down".to_owned(),
            Err(ConsensusError::LogLost { commit, last, .. }) => {
                self.shared.is_rolled_back.store(true, Ordering::Release);
                format!(
                    "this host was rolled back: its control log ends at index {last}, but it acknowledged index {commit}"
                )
            }
            Err(error) => ErrorChain(&error).to_string(),
        };
        self.shared.give_up(text);
    }
}

impl RaftCallbacks {
    /// Attaches the latest applied state to a snapshot message. Returns false if no state is recent
    /// enough or it cannot be encoded.
    fn fill(&self, message: &mut raftpb::Message) -> bool {
        let checkpoint = self.shared.checkpoint.lock().clone();
        let Some(Checkpoint { state, path }) = checkpoint else { return false };
        if path.index < message.snapshot.metadata.index {
            return false;
        }
        let Ok(bytes) = serde_json::to_vec(&*state) else { return false };
        message.snapshot = raftpb::Snapshot { data: Some(bytes.into()), metadata: path };
        true
    }
}

impl Shared {
    /// Answers the proposer of an applied entry, if that is the process with this nonce.
    pub(crate) fn answer(&self, process_nonce: u64, folded: &Folded, state: Arc<ControlState>) {
        let (envelope, outcome) = folded;
        if envelope.process_nonce == process_nonce
            && let Some(waiter) = self.waiters.lock().remove(&envelope.proposal)
        {
            // The proposer may have stopped waiting.
            waiter.send(outcome.clone().map(|()| state)).unwrap_or_default();
        }
    }

    /// Marks the group as failed. Only the first reason is kept.
    fn give_up(&self, reason: String) {
        self.broken.send_if_modified(|broken| {
            let is_first = broken.is_none();
            broken.get_or_insert(reason);
            is_first
        });
    }
}

/// State owned by the applier thread.
pub(crate) struct Applier {
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<Shared>,
    pub(crate) snaps: SnapDir,
    pub(crate) state: ControlState,
    /// The configuration at the applied index.
    pub(crate) voters: raftpb::ConfState,
    /// Index of the newest snapshot.
    pub(crate) snapshot_at: u64,
    /// Identifies entries that this process proposed.
    pub(crate) process_nonce: u64,
}

impl Applier {
    pub(crate) fn spawn(self, work: Receiver<Apply>) -> Result<(), ControlError> {
        let thread = std::thread::Builder::new().name("control-apply".to_owned());
        thread.spawn(move || self.run(&work)).map_err(ControlError::Inspect)?;
        Ok(())
    }

    fn run(mut self, work: &Receiver<Apply>) {
        for work in work {
            let done = match work {
                Apply::Entries(entries) => self.apply(&entries),
                Apply::Snapshot(snapshot) => self.replace(&snapshot),
            };
            if let Err(error) = done {
                self.shared.give_up(ErrorChain(&error).to_string());
                self.raft.stop();
                return;
            }
        }
    }

    /// Replaces the whole state with a snapshot from the leader.
    fn replace(&mut self, snapshot: &raftpb::Snapshot) -> Result<(), ControlError> {
        let index = snapshot.metadata.index;
        self.state = state_of(snapshot)?;
        self.voters = snapshot.metadata.conf_state.clone();
        self.snapshot_at = index;
        self.state.applied = index;
        self.publish(snapshot.metadata.clone());
        self.raft.applied(Index::new(index));
        Ok(())
    }

    fn publish(&self, path: raftpb::SnapshotMetadata) -> Arc<ControlState> {
        let state = Arc::new(self.state.clone());
        *self.shared.checkpoint.lock() = Some(Checkpoint { state: state.clone(), path });
        self.shared.publish.send_replace(state.clone());
        state
    }

    fn apply(&mut self, entries: &[raftpb::Entry]) -> Result<(), ControlError> {
        for entry in entries {
            if entry.r#type() == raftpb::EntryType::EntryConfChange {
                self.change_group(entry)?;
            }
            let folded = fold(&mut self.state, entry)?;
            let state = self.publish(raftpb::SnapshotMetadata {
                conf_state: self.voters.clone(),
                index: entry.index,
                term: entry.term,
            });
            if let Some(folded) = &folded {
                self.shared.answer(self.process_nonce, folded, state);
            }
        }
        let Some(last) = entries.last() else { return Ok(()) };
        self.raft.applied(Index::new(last.index));
        if last.index >= self.snapshot_at + SNAPSHOT_ENTRIES {
            self.save(last)?;
        }
        Ok(())
    }

    fn change_group(&mut self, entry: &raftpb::Entry) -> Result<(), ControlError> {
        let payload = entry.data.clone().unwrap_or_default();
        let change = raftpb::ConfChange::decode(payload)
            .map_err(|source| ControlError::Change { index: entry.index, source })?;
        let stopped = |busy: Busy| ControlError::Broken(busy.to_string());
        // The change carries the new agent's contact, except in an embedded agent's first entry.
        let context = change.context.clone().unwrap_or_default();
        let contact = serde_json::from_slice::<Contact>(&context).ok();
        self.voters = self.raft.conf_change_applied(Some(change)).map_err(stopped)?;
        if let Some(contact) = contact {
            let agents = &mut self.state.group.agents;
            let agent = agents.entry(contact.member).or_default();
            (agent.host, agent.address) = (contact.host, contact.address);
        }
        let voters = &self.voters.voters;
        let members: Vec<u64> = voters.iter().chain(&self.voters.learners).copied().collect();
        self.state.group_changed(voters, &members);
        Ok(())
    }

    /// Saves a snapshot. The file is made durable before the log refers to it.
    fn save(&mut self, last: &raftpb::Entry) -> Result<(), ControlError> {
        let state = serde_json::to_vec(&self.state).map_err(ControlError::Encode)?;
        let metadata = raftpb::SnapshotMetadata {
            conf_state: self.voters.clone(),
            index: last.index,
            term: last.term,
        };
        let snapshot = raftpb::Snapshot { data: Some(state.into()), metadata };
        self.snaps.save(&snapshot).map_err(ControlError::Log)?;
        self.snapshot_at = last.index;
        self.raft.snapshot_saved(walpb::Snapshot {
            index: last.index,
            term: last.term,
            conf_state: Some(self.voters.clone()),
        });
        self.raft.compact_log(Index::new(last.index));
        Ok(())
    }
}
