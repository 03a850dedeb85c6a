//! Opens a member's write-ahead log at its newest snapshot.

use std::sync::Arc;

use base::{ClusterId, MemberId};
use lineage::LogPosition;
use wal::{Replay, Wal, snap::SnapDir};
use wire::{raftpb::Snapshot, walpb};

use super::{Start, StartupError, position};

/// A member's log and snapshots, opened before its store.
pub(super) struct Log {
    pub(super) wal: Wal,
    pub(super) replay: Replay,
    pub(super) snaps: SnapDir,
    /// The snapshot that the log starts after.
    pub(super) newest: Option<Snapshot>,
    pub(super) member: MemberId,
    pub(super) cluster: ClusterId,
}

impl Log {
    pub(super) fn open(start: &Start<'_>) -> Result<Self, StartupError> {
        let disk = &start.around.disk;
        let snaps = SnapDir::new(Arc::clone(disk), &start.layout.snap);
        let marks = wal::snapshot_marks(&**disk, &start.layout.wal)
            .map_err(StartupError::log("read the snapshot marks of"))?;
        let newest =
            snaps.newest(&marks).map_err(StartupError::log("find the newest snapshot of"))?;
        let from = newest.as_ref().map_or_else(walpb::Snapshot::default, mark);
        let (wal, replay) =
            Wal::open(Arc::clone(disk), &start.layout.wal, &from, start.wal_config())
                .map_err(StartupError::log("open"))?;
        if replay.repaired {
            tracing::warn!("repaired a torn write at the end of the log");
        }
        let member = MemberId::new(replay.metadata.node_id);
        let cluster = ClusterId::new(replay.metadata.cluster_id);
        Ok(Self { wal, replay, snaps, newest, member, cluster })
    }

    /// Returns the index of the snapshot that the log starts after, or 0.
    pub(super) fn begins(&self) -> u64 {
        self.newest.as_ref().map_or(0, |snapshot| snapshot.metadata.index)
    }

    pub(super) fn position(&self) -> LogPosition {
        let snapshot = self.newest.as_ref().map(|snapshot| &snapshot.metadata);
        let snapshot = snapshot.map_or((0, 0), |snapshot| (snapshot.term, snapshot.index));
        position(snapshot, &self.replay.entries, &self.replay.hard_state)
    }
}

/// Returns the WAL mark for a snapshot.
pub(super) fn mark(snapshot: &Snapshot) -> walpb::Snapshot {
    walpb::Snapshot {
        index: snapshot.metadata.index,
        term: snapshot.metadata.term,
        conf_state: None,
    }
}
