//! Reads a stopped member's log from the snapshot that a start would use, without modifying it.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backend::Backend;
use base::{ClusterId, MemberId};
use disk::Disk;
use lineage::EntryId;
use state::{LeaseOptions, Machine, MachineOptions, StateError};
use wal::{Replay, WalError, snap::SnapDir};
use wire::{
    raftpb::{ConfState, Snapshot, SnapshotMetadata},
    walpb,
};

use crate::{Layout, stock};

/// The default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

/// The newest snapshot and the entries after it.
#[derive(Debug)]
pub(crate) struct StoppedLog {
    /// Has neither a v2 store nor members if the owner ignores its `.snap` files.
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) replay: Replay,
    pub(crate) dir: PathBuf,
}

impl StoppedLog {
    /// The caller must hold a lock that keeps the member from starting.
    pub(crate) fn read(disk: &Arc<dyn Disk>, layout: &Layout) -> Result<Self, WalError> {
        Self::read_with(disk, layout, wal::read_behind)
    }

    fn read_with(
        disk: &Arc<dyn Disk>,
        layout: &Layout,
        read: impl Fn(&dyn Disk, &Path, &walpb::Snapshot) -> Result<Replay, WalError>,
    ) -> Result<Self, WalError> {
        let marks = wal::snapshot_marks(&**disk, &layout.wal)?;
        let snapshot = if stock::ignores_snap_files(&**disk, &layout.guard) {
            newest_marked(&marks)
        } else {
            newest(disk, layout, &marks)?
        };
        let replay = read(&**disk, &layout.wal, &mark_of(snapshot.as_ref()))?;
        Ok(Self { snapshot, replay, dir: layout.wal.clone() })
    }

    /// Like [`Self::read`], for a member that may be running. Tries the newest intact `.snap` file
    /// first, which saves a pass over the whole log.
    pub(crate) fn read_unlocked(disk: &Arc<dyn Disk>, layout: &Layout) -> Result<Self, WalError> {
        let reports = SnapDir::new(Arc::clone(disk), &layout.snap).examine()?;
        let snapshot = reports.into_iter().rev().find_map(|report| report.content.ok());
        match wal::read_live(&**disk, &layout.wal, &mark_of(snapshot.as_ref())) {
            Ok(replay) => Ok(Self { snapshot, replay, dir: layout.wal.clone() }),
            Err(_) => Self::read_with(disk, layout, wal::read_live),
        }
    }

    /// The record of the snapshot that the log starts after.
    pub(crate) fn mark(&self) -> walpb::Snapshot {
        mark_of(self.snapshot.as_ref())
    }

    /// The index of the snapshot that the log starts after, or 0.
    pub(crate) fn begins(&self) -> u64 {
        self.mark().index
    }

    pub(crate) fn end(&self) -> EntryId {
        let mark = self.mark();
        let last = self.replay.entries.last();
        let (term, index) = last.map_or((mark.term, mark.index), |entry| (entry.term, entry.index));
        EntryId { term: term.into(), index: index.into() }
    }

    /// Describes the loss if the log ends before its own commit index or before the store's
    /// `applied` index (R17).
    pub(crate) fn missing_entries(&self, applied: u64) -> Option<String> {
        let (commit, end) = (self.replay.hard_state.commit, self.end().index.get());
        if commit > end {
            return Some(format!(
                "entry {commit} was known to be committed, but the log ends at {end}"
            ));
        }
        (applied > end).then(|| {
            format!(
                "the store has applied entry {applied} but the log ends at {end}: acknowledged entries are missing from it"
            )
        })
    }

    /// Loads this member's state machine from `backend`, with default settings and no quota.
    pub(crate) fn machine(&self, backend: &Backend) -> Result<Machine, StateError> {
        let options = MachineOptions {
            member: MemberId::new(self.replay.metadata.node_id),
            cluster: ClusterId::new(self.replay.metadata.cluster_id),
            quota_bytes: -1,
            leases: LeaseOptions::default(),
            bcrypt_cost: BCRYPT_COST,
        };
        Machine::open(backend.clone(), options)
    }
}

fn mark_of(snapshot: Option<&Snapshot>) -> walpb::Snapshot {
    snapshot.map_or_else(walpb::Snapshot::default, |snapshot| {
        let (index, term) = (snapshot.metadata.index, snapshot.metadata.term);
        walpb::Snapshot { index, term, conf_state: None }
    })
}

/// Returns the newest snapshot that is intact and marked in the log.
fn newest(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    marks: &[walpb::Snapshot],
) -> Result<Option<Snapshot>, WalError> {
    let is_marked = |term, index| marks.iter().any(|mark| (mark.term, mark.index) == (term, index));
    let reports = SnapDir::new(Arc::clone(disk), &layout.snap).examine()?;
    let marked = reports.into_iter().filter(|report| is_marked(report.term, report.index));
    Ok(marked.filter_map(|report| report.content.ok()).last())
}

/// Returns the position of the newest snapshot in the log.
fn newest_marked(marks: &[walpb::Snapshot]) -> Option<Snapshot> {
    let mark = marks.iter().filter(|mark| mark.index > 0).max_by_key(|mark| mark.index)?;
    let metadata =
        SnapshotMetadata { index: mark.index, term: mark.term, conf_state: ConfState::default() };
    Some(Snapshot { data: None, metadata })
}
