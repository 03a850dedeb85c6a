//! Handles the owner's inputs, ticks and deferred requests.

use bytes::Bytes;
use raft::SnapshotStatus;
use raft::eraftpb::{self, Entry, EntryType};
use wire::raftpb::{self, MessageType};

use super::{Owner, Step, failover};
use crate::{
    ConsensusError, Host,
    inbound::{self, Receiver, Verdict},
    shared::Input,
    translate::{raft_entry, raft_message},
};

/// The maximum number of reads waiting for a quorum on a leader. Further reads are dropped.
const READS_PENDING_MAX: usize = 10_000;

impl<H: Host> Owner<H> {
    /// Handles one input. The resulting writes and messages happen in [`Owner::work`].
    pub(crate) fn handle(&mut self, input: Input) -> Step {
        match input {
            Input::Propose(payload) => {
                let entry = Entry { data: payload, ..Entry::default() };
                self.proposals.add(entry, self.ticks);
            }
            Input::ProposeAsLeader(term, payload) => {
                self.propose_as_leader(term, Entry { data: payload, ..Entry::default() });
            }
            Input::ProposeConfChange(change) => {
                let entry_type = EntryType::EntryConfChange;
                let entry = Entry { entry_type, context: change, ..Entry::default() };
                self.proposals.add(entry, self.ticks);
            }
            Input::ReadIndex(context) => self.read_index(context),
            Input::Step(message) => {
                self.shared.release_inbox(prost::Message::encoded_len(&*message));
                self.receive(*message)?;
            }
            Input::TransferLeader(to) => self.raw.transfer_leader(to),
            Input::Unreachable(id) => self.raw.report_unreachable(id),
            Input::Refusing(id, is_refusing) => self.set_refusing(id, is_refusing),
            Input::Campaign => self.campaign()?,
            Input::AdvanceTicks(ticks) => {
                for _ in 0..ticks.min(self.raw.raft.election_timeout()) {
                    self.settle()?;
                    self.raw.tick();
                }
            }
            Input::Wake => self.run_errands()?,
        }
        Ok(())
    }

    /// Advances raft's clock by one tick.
    pub(crate) fn tick(&mut self) -> Step {
        self.settle()?;
        self.save_commit()?;
        self.ticks += 1;
        self.raw.tick();
        self.repeat_farewell();
        let timeout = u64::try_from(self.raw.raft.election_timeout()).unwrap_or(u64::MAX);
        self.proposals.expire(self.ticks, timeout);
        self.run_errands()?;
        self.sample = true;
        Ok(())
    }

    /// Starts an election immediately if this member is the only voter.
    pub(crate) fn campaign_if_alone(&mut self) -> Step {
        if self.raw.raft.prs().is_singleton() { self.campaign() } else { Ok(()) }
    }

    /// Starts an election if this member is a voter, which raft-rs does not check itself.
    pub(super) fn campaign(&mut self) -> Step {
        self.settle()?;
        if self.raw.raft.promotable()
            && let Err(error) = self.raw.campaign()
        {
            tracing::debug!(%error, "cannot start an election");
        }
        Ok(())
    }

    pub(super) fn read_index(&mut self, context: Bytes) {
        let entry = Entry { data: context, ..Entry::default() };
        self.step(eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgReadIndex,
            entries: vec![entry].into(),
            ..eraftpb::Message::default()
        });
    }

    /// Makes all pending state durable. This is required before an election starts or finishes.
    /// raft-rs panics if a leader is elected with unstable entries. A leader's messages are also
    /// sent before the write, and could include a vote from an earlier term.
    pub(super) fn settle(&mut self) -> Step {
        if !self.is_durable() {
            while self.work()? {}
        }
        Ok(())
    }

    /// Whether the log on disk has all entries, the term and the vote.
    pub(super) fn is_durable(&self) -> bool {
        let raft = &self.raw.raft;
        let log = &raft.raft_log;
        log.unstable_entries().is_empty()
            && log.unstable_snapshot().is_none()
            && raft.term == self.saved.term
            && raft.vote == self.saved.vote
    }

    fn receive(&mut self, message: raftpb::Message) -> Step {
        let raft = &self.raw.raft;
        let receiver = Receiver {
            id: raft.id,
            term: raft.term,
            last_index: raft.raft_log.last_index(),
            is_leader: raft.state == raft::StateRole::Leader,
        };
        match inbound::validate(&message, receiver) {
            Verdict::Step => self.receive_proper(message),
            Verdict::Ignore => Ok(()),
            Verdict::Malformed(reason) => {
                refused(&message, reason);
                Ok(())
            }
            // R17: this member lost entries that it acknowledged, so its vote could undo commits.
            Verdict::BeyondLog => {
                let (leader, commit, last) = (message.from, message.commit, receiver.last_index);
                Err(ConsensusError::LogLost { leader, commit, last }.into())
            }
        }
    }

    fn receive_proper(&mut self, message: raftpb::Message) -> Step {
        self.observe_message(&message);
        if failover::answers_probe(&message) {
            return Ok(());
        }
        let kind = message.r#type();
        match kind {
            MessageType::MsgProp => {
                for entry in message.entries {
                    self.proposals.add(raft_entry(entry), self.ticks);
                }
                return Ok(());
            }
            MessageType::MsgSnap if self.contradicts(&message.snapshot.metadata) => {
                refused(&message, "its snapshot contradicts the committed log");
                return Ok(());
            }
            MessageType::MsgTimeoutNow | MessageType::MsgVoteResp | MessageType::MsgPreVoteResp => {
                self.settle()?;
            }
            _ => {}
        }
        let Some(mut message) = raft_message(message) else { return Ok(()) };
        if inbound::is_termless(kind) {
            message.term = 0;
        }
        self.step(message);
        Ok(())
    }

    /// Whether a snapshot at the commit index has a different term. raft-rs would restore it.
    fn contradicts(&self, snapshot: &raftpb::SnapshotMetadata) -> bool {
        let log = &self.raw.raft.raft_log;
        snapshot.index == log.committed && !log.match_term(snapshot.index, snapshot.term)
    }

    fn step(&mut self, message: eraftpb::Message) {
        if message.msg_type == eraftpb::MessageType::MsgReadIndex
            && self.raw.raft.pending_read_count() >= READS_PENDING_MAX
        {
            tracing::debug!("dropped a read because too many are waiting for a quorum");
            return;
        }
        let result = if message.from == 0 || message.from == self.raw.raft.id {
            self.raw.raft.step(message)
        } else {
            self.raw.step(message)
        };
        if let Err(error) = result {
            tracing::debug!(%error, "raft rejected a message");
        }
    }

    fn run_errands(&mut self) -> Step {
        let errands = self.shared.take_errands();
        for (id, ok) in errands.sent {
            let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            self.raw.report_snapshot(id, status);
        }
        if let Some(mark) = errands.saved {
            self.mark_saved(&mark)?;
        }
        if let Some(index) = errands.compact_to {
            let index = index.min(self.shared.applied()).min(self.raw.raft.raft_log.applied);
            self.raw.mut_store().compact(index);
        }
        Ok(())
    }
}

fn refused(message: &raftpb::Message, reason: &str) {
    let (kind, from, term) = (message.r#type, message.from, message.term);
    tracing::warn!(
        kind,
        from = format_args!("{from:x}"),
        term,
        reason,
        "dropped an invalid raft message"
    );
}
