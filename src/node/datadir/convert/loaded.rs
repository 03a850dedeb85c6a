//! Loads a stopped member's state and works out its membership. This also verifies that every row
//! can be decoded.

use backend::Backend;
use base::{ErrorChain, MemberId, versions::Release};
use prost::Message;
use state::{Machine, StateError};
use wire::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, Snapshot, SnapshotMetadata,
};

use super::ConvertError;
use crate::{replayed_auth::ReplayedAuth, stopped_log::StoppedLog};

/// The number of entries applied per write batch.
const BATCH_ENTRIES: usize = 1000;

/// A state machine, and raft's configuration at its last applied entry.
#[derive(Debug)]
pub(super) struct Loaded<'a> {
    log: &'a StoppedLog,
    pub(super) machine: Machine,
    conf_state: ConfState,
}

impl<'a> Loaded<'a> {
    /// Loads the store, and the v2 store of the newest snapshot.
    pub(super) fn open(log: &'a StoppedLog, backend: &Backend) -> Result<Self, ConvertError> {
        let mut machine = log.machine(backend)?;
        require_complete(log, machine.consistent_index().get())?;
        let Snapshot { data: v2, metadata } = log.snapshot.clone().unwrap_or_default();
        if let Some(v2) = v2 {
            machine.restore(&v2)?;
        }
        Ok(Self { log, machine, conf_state: metadata.conf_state })
    }

    pub(super) fn cluster_version(&self) -> Option<Release> {
        self.machine.membership.cluster_release()
    }

    /// Takes the membership from the store, as etcd 3.6 and later do. With `votes_from_log`, the log
    /// decides which of those members vote, as in 3.6, whose rows may be stale.
    pub(super) fn trust_store(&mut self, votes_from_log: bool) -> Result<(), StateError> {
        self.machine.restore_from_backend()?;
        if votes_from_log {
            let applied = self.machine.consistent_index().get();
            let entries = self.log.replay.entries.iter().take_while(|it| it.index <= applied);
            for entry in entries.filter(|it| it.r#type() == EntryType::EntryConfChange) {
                follow(&mut self.conf_state, &decode_change(entry)?);
            }
            // A member whose addition was refused has no row.
            let has_row = |id: &u64| self.machine.membership.member(MemberId::new(*id)).is_some();
            self.conf_state.voters.retain(has_row);
            self.conf_state.learners.retain(has_row);
            return Ok(());
        }
        self.conf_state = ConfState::default();
        for member in self.machine.membership.members() {
            let ConfState { voters, learners, .. } = &mut self.conf_state;
            let ids = if member.is_learner { learners } else { voters };
            ids.push(member.id.get());
        }
        Ok(())
    }

    /// Applies the log up to the index `until`. Entries that the store already holds only rebuild
    /// the membership.
    pub(super) fn replay(&mut self, until: u64, auth: &mut ReplayedAuth) -> Result<(), StateError> {
        let entries = &self.log.replay.entries;
        let entries = &entries[..entries.partition_point(|entry| entry.index <= until)];
        for batch in entries.chunks(BATCH_ENTRIES) {
            for entry in batch {
                if entry.r#type() == EntryType::EntryConfChange {
                    self.change_configuration(entry)?;
                } else {
                    auth.apply(&mut self.machine, entry)?;
                }
            }
            self.machine.finish_batch()?;
        }
        Ok(())
    }

    fn change_configuration(&mut self, entry: &Entry) -> Result<(), StateError> {
        let change = decode_change(entry)?;
        if self.machine.validate_conf_change(entry, &change).is_ok() {
            follow(&mut self.conf_state, &change);
        }
        self.machine.apply_conf_change(entry, &change, &self.conf_state).map(drop)
    }

    /// Writes the membership to the store. Restores by etcd 3.3 and 3.4 leave the old cluster's
    /// members there, which etcd 3.6 would take for real ones.
    pub(super) fn save_membership(&mut self) -> Result<(), StateError> {
        self.machine.save_membership(&self.conf_state)
    }

    /// Returns a snapshot at the last applied entry, which any etcd of the cluster can load.
    pub(super) fn snapshot(&self) -> Result<Snapshot, StateError> {
        let index = self.machine.consistent_index().get();
        let entry = self.log.replay.entries.iter().find(|entry| entry.index == index);
        let term = entry.map_or_else(|| self.log.mark().term, |entry| entry.term);
        let metadata = SnapshotMetadata { conf_state: self.conf_state.clone(), index, term };
        Ok(Snapshot { data: Some(self.machine.v2_snapshot_to_send()?.into()), metadata })
    }
}

/// Fails if the log lacks entries that were committed or `applied` (R17).
pub(super) fn require_complete(log: &StoppedLog, applied: u64) -> Result<(), ConvertError> {
    match log.missing_entries(applied) {
        Some(what) => Err(ConvertError::ShortLog { what, path: log.dir.clone() }),
        None => Ok(()),
    }
}

fn decode_change(entry: &Entry) -> Result<ConfChange, StateError> {
    ConfChange::decode(entry.data.clone().unwrap_or_default()).map_err(|error| StateError::Entry {
        index: entry.index.into(),
        reason: ErrorChain(&error).to_string(),
    })
}

/// Applies a valid change to raft's configuration.
fn follow(state: &mut ConfState, change: &ConfChange) {
    let kind = ConfChangeType::try_from(change.r#type);
    if kind == Ok(ConfChangeType::ConfChangeUpdateNode) {
        return;
    }
    state.voters.retain(|id| *id != change.node_id);
    state.learners.retain(|id| *id != change.node_id);
    match kind {
        Ok(ConfChangeType::ConfChangeAddNode) => state.voters.push(change.node_id),
        Ok(ConfChangeType::ConfChangeAddLearnerNode) => state.learners.push(change.node_id),
        _ => {}
    }
}
