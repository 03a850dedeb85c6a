//! A member's raft settings and the stored state that it starts from.

use std::{sync::Arc, time::Duration};

use base::{Clock, Index, MemberId};
use wal::{Wal, snap::SnapDir};
use wire::raftpb;

/// A member's raft settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's ID; must not be zero.
    pub id: MemberId,
    /// Length of a tick (etcd's heartbeat interval).
    pub tick: Duration,
    /// Ticks without a leader before an election. The actual timeout is random, up to twice this.
    pub election_ticks: usize,
    /// Ticks between heartbeats of a leader (etcd: 1).
    pub heartbeat_ticks: usize,
    /// Whether to run a pre-vote round, so that a returning member does not disrupt the leader.
    pub pre_vote: bool,
    /// Whether a single voter elects itself immediately. For more voters, see
    /// [`Raft::advance_ticks`](crate::Raft::advance_ticks).
    pub fast_forward_election: bool,
    /// The number of log segments to keep, unless more are still needed; 0 keeps all.
    pub max_wals: usize,
    /// `.snap` files kept; 0 keeps all.
    pub max_snaps: usize,
    /// Paces the ticks.
    pub clock: Arc<dyn Clock>,
}

/// The stored state from which a member starts.
#[derive(Debug)]
pub struct Durable {
    /// The log, positioned to append after `entries`.
    pub wal: Wal,
    /// Where a leader's snapshots are saved.
    pub snaps: SnapDir,
    /// The metadata of the newest `.snap` file; all zero if there is none. `conf_state` must be the
    /// configuration at `applied`.
    pub snapshot: raftpb::SnapshotMetadata,
    /// The last hard state in the log; all zero if there is none.
    pub hard_state: raftpb::HardState,
    /// The log entries after the snapshot, in order. Earlier entries are ignored.
    pub entries: Vec<raftpb::Entry>,
    /// Entries up to this index are not applied again. Must be at least the snapshot's index. A
    /// host that rebuilds its membership from the snapshot passes exactly that index.
    pub applied: Index,
}
