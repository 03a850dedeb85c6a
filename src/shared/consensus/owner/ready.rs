//! Processes raft's `Ready` batches. Safety depends on this order:
//!
//! 1. Hand committed entries, which are already durable, to the apply thread. Wait for
//!    configuration changes among them, so that no later vote or append uses the old configuration.
//! 2. Update the external record.
//! 3. Send a leader's messages, so that followers write in parallel.
//! 4. Write the log, with one sync.
//! 5. Send the messages that depend on that write: votes and acknowledgements.
//! 6. Hand over the entries and send the messages that the write made possible.

use raft::{
    Ready,
    eraftpb::{Entry, Message},
};
use wire::raftpb::{self, EntryType, HardState};

use super::{Owner, Step};
use crate::{Apply, ConsensusError, Host, ReadState, translate::wire_entry};

/// The maximum number of `Ready` batches between checks of the inbox.
const READIES_MAX: usize = 16;
/// The maximum committed payload buffered for the apply queue. Beyond it, the owner blocks.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;

impl<H: Host> Owner<H> {
    /// Submits queued proposals and processes `Ready` batches. Returns whether more work may be
    /// pending.
    pub(crate) fn work(&mut self) -> Step<bool> {
        if !self.backlog.is_empty() && self.host.can_apply() {
            self.deliver();
        }
        for _ in 0..READIES_MAX {
            self.propose_waiting();
            if !self.raw.has_ready() {
                self.publish();
                return Ok(false);
            }
            self.handle_ready()?;
        }
        self.publish();
        Ok(true)
    }

    pub(super) fn handle_ready(&mut self) -> Step {
        let mut ready = self.raw.ready();
        let reads = ready.take_read_states();
        if !reads.is_empty() {
            self.host.reads(reads.into_iter().map(read_state).collect());
        }
        self.hand_over(ready.take_committed_entries())?;
        self.external_record(&ready)?;
        self.send(ready.take_messages());
        self.persist(&mut ready)?;
        self.send(ready.take_persisted_messages());
        let mut light = self.raw.advance_append(ready);
        self.hand_over(light.take_committed_entries())?;
        self.send(light.take_messages());
        self.raw.advance_apply();
        Ok(())
    }

    pub(super) fn send(&mut self, messages: Vec<Message>) {
        let messages = self.outbound.translate(messages);
        if !messages.is_empty() {
            self.host.send(messages);
        }
    }

    /// Writes the snapshot, entries and hard state. After an error, no further message of this
    /// `ready` may be sent.
    fn persist(&mut self, ready: &mut Ready) -> Step {
        let snapshot = self.save_snapshot(ready)?;
        let entries: Vec<raftpb::Entry> =
            ready.take_entries().into_iter().map(wire_entry).collect();
        if ready.must_sync() || !entries.is_empty() {
            self.write(&entries, true)?;
        }
        if let Some(snapshot) = snapshot {
            self.install(snapshot);
        }
        self.raw.mut_store().append(entries);
        Ok(())
    }

    /// Writes the commit index if it has advanced. It needs no write of its own in each round: the
    /// next append or tick saves it.
    pub(super) fn save_commit(&mut self) -> Step {
        if self.raw.raft.raft_log.committed > self.saved.commit {
            self.write(&[], false)
        } else {
            Ok(())
        }
    }

    /// Appends to the log on disk: entries, and the state if it changed.
    pub(super) fn write(&mut self, entries: &[raftpb::Entry], sync: bool) -> Step {
        let raft = &self.raw.raft;
        let state = HardState { term: raft.term, vote: raft.vote, commit: raft.raft_log.committed };
        let changed = (state != self.saved).then_some(&state);
        self.wal.append(entries, changed, sync).map_err(ConsensusError::Log)?;
        self.saved = state;
        Ok(())
    }

    /// Hands committed entries to the host, or buffers them while its queue is full.
    fn hand_over(&mut self, committed: Vec<Entry>) -> Step {
        if committed.is_empty() {
            return Ok(());
        }
        let mut changes = Vec::new();
        self.backlog.reserve(committed.len());
        for entry in committed {
            let entry = wire_entry(entry);
            if entry.r#type == i32::from(EntryType::EntryConfChange) {
                changes.push(entry.index);
            }
            self.backlog_bytes += entry.data.as_ref().map_or(0, bytes::Bytes::len);
            self.backlog.push(entry);
        }
        if changes.is_empty() && self.backlog_bytes < BACKLOG_BYTES_MAX && self.is_crowded() {
            return Ok(());
        }
        self.deliver();
        let mut final_messages = Vec::new();
        for index in changes {
            final_messages.extend(self.await_change(index)?);
        }
        self.send(final_messages);
        Ok(())
    }

    /// Whether the host's queue is full. Requests a wake-up before the final check, to avoid a
    /// race.
    fn is_crowded(&self) -> bool {
        if self.host.can_apply() {
            return false;
        }
        self.shared.request_space();
        !self.host.can_apply()
    }

    pub(super) fn deliver(&mut self) {
        if !self.backlog.is_empty() {
            self.backlog_bytes = 0;
            self.host.apply(Apply::Entries(std::mem::take(&mut self.backlog)));
        }
    }

    /// Saves the commit index during a clean shutdown.
    pub(super) fn close(&mut self) -> Result<(), ConsensusError> {
        match self.save_commit() {
            Ok(()) | Err(super::Halt::Stopped) => Ok(()),
            Err(super::Halt::Failed(error)) => Err(error),
        }
    }
}

fn read_state(state: raft::ReadState) -> ReadState {
    ReadState { index: state.index.into(), context: state.request_ctx.into() }
}
