//! The control group's files in `STATE_DIR/control`: identity, log and snapshots. A missing or
//! unreadable part of an existing state is an error, never a fresh start (R13).

pub(crate) mod abandoned;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{Index, MemberId};
use consensus::{Durable, bootstrap_entries};
use disk::Disk;
use serde::{Deserialize, Serialize};
use wal::{Replay, Wal, WalConfig, snap::SnapDir};
use wire::{raftpb, walpb};

use crate::{
    error::ControlError,
    fold::{fold, state_of},
    local_agent::{self, GroupProposal, GroupStatus, LocalAgent},
    mark::Marks,
    state::ControlState,
};

/// Control entries are small and few.
const SEGMENT_BYTES: u64 = 1024 * 1024;

/// The paths in the control directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) root: PathBuf,
    wal: PathBuf,
    pub(crate) snap: PathBuf,
    identity: PathBuf,
}

/// The contents of the identity file. The member ID is random, so an agent that loses its state
/// becomes a new member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    version: u32,
    #[serde(rename = "incarnation")]
    member: u64,
}

/// The stored state from which the group starts.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) member: MemberId,
    /// The group's ID.
    pub(crate) group: u64,
    pub(crate) durable: Durable,
    /// The state of the newest snapshot.
    pub(crate) state: ControlState,
}

impl Layout {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            wal: root.join("wal"),
            snap: root.join("snap"),
            identity: root.join("identity"),
        }
    }

    pub(crate) fn is_in_use(&self, disk: &dyn Disk) -> bool {
        matches!(wal::lock_shared(disk, &self.wal), Err(wal::WalError::Locked { .. }))
    }

    /// Whether there is no trace of an earlier control member.
    pub(crate) fn is_fresh(&self, disk: &dyn Disk) -> Result<bool, ControlError> {
        let identity = self.identity(disk)?;
        let has_log = wal::exists(disk, &self.wal).map_err(ControlError::Inspect)?;
        match (identity, has_log) {
            (Some(_) | None, true) => Ok(false),
            (Some(_), false) => Err(self.lost("the log is missing")),
            // Node directories exist, so an earlier agent's records were lost.
            (None, false) if self.has_nodes(disk)? => {
                Err(self.lost("the identity file and the log are missing"))
            }
            (None, false) => Ok(true),
        }
    }

    fn has_nodes(&self, disk: &dyn Disk) -> Result<bool, ControlError> {
        let nodes = self.root.with_file_name("nodes");
        if !disk.exists(&nodes).map_err(ControlError::Inspect)? {
            return Ok(false);
        }
        Ok(!disk.list(&nodes).map_err(ControlError::Inspect)?.is_empty())
    }

    fn lost(&self, what: &'static str) -> ControlError {
        ControlError::Lost { root: self.root.clone(), what }
    }

    fn identity(&self, disk: &dyn Disk) -> Result<Option<Identity>, ControlError> {
        let read = disk::read_checked(disk, &self.identity).map_err(ControlError::Unreadable)?;
        let Some(bytes) = read else { return Ok(None) };
        let identity = serde_json::from_slice(&bytes).map_err(|source| {
            ControlError::NotUnderstood { path: self.identity.clone(), source }
        })?;
        Ok(Some(identity))
    }

    /// Opens an embedded agent's single-member group, creating it if there is none.
    pub(crate) fn open(&self, disk: &Arc<dyn Disk>) -> Result<Opened, ControlError> {
        if local_agent::read(&**disk, &self.root)?.is_some() {
            return Err(ControlError::NotAlone { root: self.root.clone() });
        }
        if self.is_fresh(&**disk)? {
            return self.create(disk);
        }
        self.restart(disk)
    }

    /// Loads a multi-host agent's record, and its group's log if it has one. An existing
    /// single-member group is kept and can then admit other agents.
    ///
    /// A state that is older than its high-water mark is archived, and the agent restarts as a new
    /// member (R17). The same applies to an agent of an abandoned group, unless it starts the new
    /// group.
    pub(crate) fn open_in_group(
        &self,
        disk: &Arc<dyn Disk>,
        marks: &Marks,
    ) -> Result<(LocalAgent, Option<Opened>), ControlError> {
        self.leave_abandoned(disk, marks)?;
        let (local, opened) = self.open_as_found(disk, marks)?;
        let log = opened.as_ref().map(|opened| {
            let durable = &opened.durable;
            let last = durable.entries.last().map_or(0, |entry| entry.index);
            (durable.hard_state.term, last.max(durable.snapshot.index))
        });
        if !marks.read()?.is_some_and(|mark| mark.shows_rollback(local.member, log)) {
            return Ok((local, opened));
        }
        drop(opened);
        tracing::error!(
            "the control state is older than its high-water mark; it was probably restored from \
             an old copy"
        );
        Ok((self.reset_member(disk, marks, local.member)?, None))
    }

    /// Archives the control state and gives the agent a new member ID. The agent may then join a
    /// group, but not form one.
    fn reset_member(
        &self,
        disk: &Arc<dyn Disk>,
        marks: &Marks,
        member: u64,
    ) -> Result<LocalAgent, ControlError> {
        let archive = self.root.with_file_name("archive");
        let label = format!("control-{member:x}");
        let path = disk::archive(&**disk, &self.root, &archive, &label);
        let path = path.map_err(ControlError::Inspect)?;
        tracing::warn!(
            "archived the control state in {}; this agent will ask to rejoin the control group \
             under a new ID",
            path.display()
        );
        let local = LocalAgent::fresh(true);
        marks.begin(local.member)?;
        disk.create_dir_all(&self.root).map_err(ControlError::Inspect)?;
        local_agent::write(&**disk, &self.root, &local)?;
        Ok(local)
    }

    fn open_as_found(
        &self,
        disk: &Arc<dyn Disk>,
        marks: &Marks,
    ) -> Result<(LocalAgent, Option<Opened>), ControlError> {
        let has_log = wal::exists(&**disk, &self.wal).map_err(ControlError::Inspect)?;
        let Some(local) = local_agent::read(&**disk, &self.root)? else {
            if has_log || self.identity(&**disk)?.is_some() {
                let opened = self.open(disk)?;
                let mut local = LocalAgent::fresh(false);
                local.member = opened.member.get();
                local.status = GroupStatus::Enlisted { group: opened.group, contacts: Vec::new() };
                marks.begin(local.member)?;
                // A single-member group needs no contacts.
                local_agent::write(&**disk, &self.root, &local)?;
                return Ok((local, Some(opened)));
            }
            let local = LocalAgent::fresh(self.has_nodes(&**disk)?);
            marks.begin(local.member)?;
            local_agent::write(&**disk, &self.root, &local)?;
            return Ok((local, None));
        };
        if local.group().is_none() {
            return Ok((local, None));
        }
        // The identity is written once the log has entries. If both are missing, the agent has just
        // joined. If only the log is missing, it was lost (R17).
        if self.identity(&**disk)?.is_some() && !has_log {
            return Err(self.lost("the log is missing"));
        }
        let opened = self.take(disk, &local)?;
        Ok((local, Some(opened)))
    }

    /// Opens or creates the log of the group that the agent has joined.
    pub(crate) fn take(
        &self,
        disk: &Arc<dyn Disk>,
        local: &LocalAgent,
    ) -> Result<Opened, ControlError> {
        let Some(group) = local.group() else {
            return Err(ControlError::Broken(
                "this agent has not joined a control group".to_owned(),
            ));
        };
        if wal::exists(&**disk, &self.wal).map_err(ControlError::Inspect)? {
            let (wal, replay, newest) = self.replay(disk)?;
            if replay.metadata.node_id != local.member {
                return Err(self.lost("the agent record and the log belong to different agents"));
            }
            if newest.is_some() || !replay.entries.is_empty() {
                drop(wal);
                // The log's metadata names the group that created it, which this group may have
                // replaced.
                return Ok(Opened { group, ..self.restart(disk)? });
            }
            if self.identity(&**disk)?.is_some() {
                return Err(self.lost("the log is empty"));
            }
            return self.fill(disk, wal, local, group);
        }
        disk.create_dir_all(&self.snap).map_err(ControlError::Inspect)?;
        let metadata = walpb::Metadata { node_id: local.member, cluster_id: group };
        let wal =
            Wal::create(disk.clone(), &self.wal, metadata, config()).map_err(ControlError::Log)?;
        self.fill(disk, wal, local, group)
    }

    /// Writes a founding member's first entries. An agent that joined later gets its log from the
    /// leader.
    fn fill(
        &self,
        disk: &Arc<dyn Disk>,
        mut wal: Wal,
        local: &LocalAgent,
        group: u64,
    ) -> Result<Opened, ControlError> {
        let (entries, hard_state) = match &local.status {
            GroupStatus::Founder { proposal } => first_entries(proposal)?,
            _ => (Vec::new(), raftpb::HardState::default()),
        };
        if !entries.is_empty() {
            wal.append(&entries, Some(&hard_state), true).map_err(ControlError::Log)?;
            self.write_identity(&**disk, local.member)?;
        }
        let durable = Durable {
            wal,
            snaps: SnapDir::new(disk.clone(), &self.snap),
            snapshot: raftpb::SnapshotMetadata::default(),
            hard_state,
            entries,
            applied: Index::new(0),
        };
        let member = MemberId::new(local.member);
        Ok(Opened { member, group, durable, state: ControlState::default() })
    }

    fn create(&self, disk: &Arc<dyn Disk>) -> Result<Opened, ControlError> {
        disk.create_dir_all(&self.snap).map_err(ControlError::Inspect)?;
        let member = rand::random_range(1..=u64::MAX);
        let metadata = walpb::Metadata { node_id: member, cluster_id: member };
        let wal =
            Wal::create(disk.clone(), &self.wal, metadata, config()).map_err(ControlError::Log)?;
        self.begin(disk, wal, member)
    }

    /// Writes the first entry, which makes this member the only voter, and then the identity.
    fn begin(
        &self,
        disk: &Arc<dyn Disk>,
        mut wal: Wal,
        number: u64,
    ) -> Result<Opened, ControlError> {
        let member = MemberId::new(number);
        let (entries, hard_state) = bootstrap_entries(&[(member, bytes::Bytes::new())]);
        wal.append(&entries, Some(&hard_state), true).map_err(ControlError::Log)?;
        self.write_identity(&**disk, number)?;
        let durable = Durable {
            wal,
            snaps: SnapDir::new(disk.clone(), &self.snap),
            snapshot: raftpb::SnapshotMetadata::default(),
            hard_state,
            entries,
            applied: Index::new(0),
        };
        Ok(Opened { member, group: number, durable, state: ControlState::default() })
    }

    fn write_identity(&self, disk: &dyn Disk, member: u64) -> Result<(), ControlError> {
        let identity = Identity { version: 1, member };
        let bytes = serde_json::to_vec(&identity).map_err(|source| {
            ControlError::NotUnderstood { path: self.identity.clone(), source }
        })?;
        disk::replace_checked(disk, &self.identity, &bytes).map_err(ControlError::Inspect)
    }

    fn restart(&self, disk: &Arc<dyn Disk>) -> Result<Opened, ControlError> {
        let (wal, replay, newest) = self.replay(disk)?;
        let member = replay.metadata.node_id;
        let is_unfilled = newest.is_none() && replay.entries.is_empty();
        match self.identity(&**disk)? {
            Some(identity) if identity.member != member => {
                return Err(self.lost("the identity file and the log belong to different agents"));
            }
            Some(_) if is_unfilled => return Err(self.lost("the log is empty")),
            Some(_) => {}
            // The very first start was interrupted.
            None if is_unfilled => return self.begin(disk, wal, member),
            None => self.write_identity(&**disk, member)?,
        }
        let state = self.snapshot_state(newest.as_ref())?;
        let snapshot = newest.map_or_default(|snapshot| snapshot.metadata);
        let durable = Durable {
            wal,
            snaps: SnapDir::new(disk.clone(), &self.snap),
            applied: Index::new(snapshot.index),
            snapshot,
            hard_state: replay.hard_state,
            entries: replay.entries,
        };
        let group = replay.metadata.cluster_id;
        Ok(Opened { member: MemberId::new(member), group, durable, state })
    }

    fn replay(
        &self,
        disk: &Arc<dyn Disk>,
    ) -> Result<(Wal, Replay, Option<raftpb::Snapshot>), ControlError> {
        let marks = wal::snapshot_marks(&**disk, &self.wal).map_err(ControlError::Log)?;
        let snaps = SnapDir::new(disk.clone(), &self.snap);
        let newest = snaps.newest(&marks).map_err(ControlError::Log)?;
        let from =
            newest.as_ref().map_or_else(walpb::Snapshot::default, |snapshot| walpb::Snapshot {
                index: snapshot.metadata.index,
                term: snapshot.metadata.term,
                conf_state: None,
            });
        let (wal, replay) =
            Wal::open(disk.clone(), &self.wal, &from, config()).map_err(ControlError::Log)?;
        Ok((wal, replay, newest))
    }

    fn snapshot_state(
        &self,
        newest: Option<&raftpb::Snapshot>,
    ) -> Result<ControlState, ControlError> {
        let Some(snapshot) = newest else { return Ok(ControlState::default()) };
        state_of(snapshot).map_err(|error| match error {
            ControlError::Entry { source, .. } => {
                ControlError::NotUnderstood { path: self.snap.clone(), source }
            }
            other => other,
        })
    }

    /// Reads the committed state without starting raft. The log must not be open elsewhere. Opening
    /// it truncates a torn tail, as the next agent would.
    pub(crate) fn read(&self, disk: &Arc<dyn Disk>) -> Result<ControlState, ControlError> {
        if self.is_fresh(&**disk)? {
            return Ok(ControlState::default());
        }
        let (_wal, replay, newest) = self.replay(disk)?;
        let mut state = self.snapshot_state(newest.as_ref())?;
        // A single-member group has committed its whole log. In a larger group, the tail may be
        // uncommitted.
        let committed = match local_agent::read(&**disk, &self.root)? {
            Some(_) => replay.hard_state.commit,
            None => u64::MAX,
        };
        for entry in replay.entries.iter().filter(|entry| entry.index <= committed) {
            fold(&mut state, entry)?;
        }
        Ok(state)
    }
}

/// Builds one membership change for each founding member, with its contact as the context.
fn first_entries(
    proposal: &GroupProposal,
) -> Result<(Vec<raftpb::Entry>, raftpb::HardState), ControlError> {
    let mut members = Vec::new();
    for contact in &proposal.members {
        let context = serde_json::to_vec(contact).map_err(ControlError::Encode)?;
        members.push((MemberId::new(contact.member), bytes::Bytes::from(context)));
    }
    Ok(bootstrap_entries(&members))
}

fn config() -> WalConfig {
    WalConfig { segment_bytes: SEGMENT_BYTES, background: false, ..WalConfig::default() }
}
