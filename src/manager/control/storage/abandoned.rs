//! Abandons a control group that has lost quorum permanently, at an operator's request. An agent
//! whose host was rolled back leaves its group in the same way. The
//! decision is written to a file first and executed when the agent restarts. Execution is
//! idempotent, so it can be interrupted.

use std::{path::Path, sync::Arc};

use disk::Disk;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use wire::raftpb;

use crate::{
    entry::{Entry, Envelope},
    error::ControlError,
    local_agent::{self, GroupStatus, LocalAgent},
    mark::Marks,
    storage::Layout,
};

const ABANDONED_VERSION: u32 = 1;
/// The file's name in the control directory.
const FILE: &str = "given-up";

/// A stored decision to abandon a control group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonedGroup {
    version: u32,
    /// The abandoned group's ID.
    pub group: u64,
    /// The ID of the new group that this agent starts alone from its log. If `None`, the agent
    /// restarts as a new member and waits to be admitted.
    pub successor: Option<u64>,
    pub reason: String,
    /// Wall time, in milliseconds since 1970. For display only.
    pub at_ms: u64,
}

impl AbandonedGroup {
    #[must_use]
    pub fn new(group: u64, successor: Option<u64>, reason: String, at_ms: u64) -> Self {
        Self { version: ABANDONED_VERSION, group, successor, reason, at_ms }
    }

    /// Reads the pending decision from the control directory, if there is one.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read (R13), or a newer build wrote it.
    pub fn read(disk: &dyn Disk, control: &Path) -> Result<Option<Self>, ControlError> {
        let path = control.join(FILE);
        let read = disk::read_checked(disk, &path).map_err(ControlError::Unreadable)?;
        let Some(bytes) = read else { return Ok(None) };
        let abandoned: Self = serde_json::from_slice(&bytes)
            .map_err(|source| ControlError::NotUnderstood { path: path.clone(), source })?;
        if abandoned.version > ABANDONED_VERSION {
            let text = format!(
                "cannot read {}: a newer etcd-manager wrote it. Install the newer version on this \
                 host",
                path.display()
            );
            return Err(ControlError::Broken(text));
        }
        Ok(Some(abandoned))
    }

    /// Writes the decision durably to the control directory.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn write(&self, disk: &dyn Disk, control: &Path) -> Result<(), ControlError> {
        let bytes = serde_json::to_vec(self).map_err(ControlError::Encode)?;
        disk::replace_checked(disk, &control.join(FILE), &bytes).map_err(ControlError::Inspect)
    }
}

impl Layout {
    /// Executes the pending decision, if there is one.
    pub(crate) fn leave_abandoned(
        &self,
        disk: &Arc<dyn Disk>,
        marks: &Marks,
    ) -> Result<(), ControlError> {
        let Some(abandoned) = AbandonedGroup::read(&**disk, &self.root)? else { return Ok(()) };
        let local = local_agent::read(&**disk, &self.root)?;
        // If the agent is already in another group, it exited after executing the decision but
        // before removing the file.
        if let Some(mut local) = local.filter(|local| local.group() == Some(abandoned.group)) {
            let AbandonedGroup { group, successor, reason, .. } = &abandoned;
            let Some(successor) = *successor else {
                tracing::warn!("leaving control group {group:x} ({reason}); resetting this agent");
                return self.reset_member(disk, marks, local.member).map(drop);
            };
            tracing::warn!(
                "control group {group:x} was abandoned ({reason}); starting new group \
                 {successor:x}"
            );
            self.end_alone(disk, &local, &abandoned)?;
            local.status = GroupStatus::Enlisted { group: successor, contacts: Vec::new() };
            local_agent::write(&**disk, &self.root, &local)?;
        }
        disk.remove_file(&self.root.join(FILE)).map_err(ControlError::Inspect)
    }

    /// Appends entries that make this agent the only member, and marks the whole log as committed.
    /// Idempotent.
    fn end_alone(
        &self,
        disk: &Arc<dyn Disk>,
        local: &LocalAgent,
        abandoned: &AbandonedGroup,
    ) -> Result<(), ControlError> {
        let (mut wal, replay, newest) = self.replay(disk)?;
        let snapshot = newest.map_or_default(|snapshot| snapshot.metadata);
        let last = replay.entries.last().map(|entry| (entry.term, entry.index));
        let (last_term, last_index) = last.unwrap_or((snapshot.term, snapshot.index));
        let term = last_term.max(replay.hard_state.term) + 1;
        let mut others = snapshot.conf_state.voters;
        others.extend(snapshot.conf_state.learners);
        for entry in &replay.entries {
            if entry.r#type() == raftpb::EntryType::EntryConfChange {
                let payload = entry.data.clone().unwrap_or_default();
                let change = raftpb::ConfChange::decode(payload)
                    .map_err(|source| ControlError::Change { index: entry.index, source })?;
                others.push(change.node_id);
            }
        }
        others.sort_unstable();
        others.dedup();
        others.retain(|member| *member != local.member);
        // This agent may be a learner or have a pending removal, so add it as a voter first.
        let stays = change(raftpb::ConfChangeType::ConfChangeAddNode, local.member);
        let leave = others
            .into_iter()
            .map(|member| change(raftpb::ConfChangeType::ConfChangeRemoveNode, member));
        let entry =
            Entry::GroupAbandoned { group: abandoned.group, reason: abandoned.reason.clone() };
        let envelope = Envelope {
            version: entry.version(),
            proposal: 0,
            process_nonce: 0,
            at_ms: abandoned.at_ms,
            leader_term: None,
            requester: None,
            entry,
        };
        let reported = serde_json::to_vec(&envelope).map_err(ControlError::Encode)?;
        let contents = std::iter::once(stays)
            .chain(leave)
            .map(|change| (raftpb::EntryType::EntryConfChange, change.encode_to_vec()))
            .chain([(raftpb::EntryType::EntryNormal, reported)]);
        let entries: Vec<raftpb::Entry> = (last_index + 1..)
            .zip(contents)
            .map(|(index, (kind, content))| raftpb::Entry {
                r#type: kind.into(),
                term,
                index,
                data: Some(content.into()),
            })
            .collect();
        let commit = entries.last().map_or(last_index, |entry| entry.index);
        let state = raftpb::HardState { term, vote: 0, commit };
        wal.append(&entries, Some(&state), true).map_err(ControlError::Log)
    }
}

fn change(kind: raftpb::ConfChangeType, member: u64) -> raftpb::ConfChange {
    raftpb::ConfChange { id: 0, r#type: kind.into(), node_id: member, context: None }
}
