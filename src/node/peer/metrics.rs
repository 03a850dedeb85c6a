//! Traffic counters per peer. The transport's tasks update them, and the node exports them under
//! etcd's `etcd_network_*` names.

use std::time::Duration;

use base::metrics::{Counter, Gauge, Histogram};

/// The traffic with one peer since this process started. Kept after the peer is removed, so that
/// no series ever goes backwards.
#[derive(Debug)]
pub struct PeerCounters {
    /// `etcd_network_peer_sent_bytes_total`.
    pub sent_bytes: Counter,
    /// `etcd_network_peer_received_bytes_total`.
    pub received_bytes: Counter,
    /// `etcd_network_peer_sent_failures_total`.
    pub sent_failures: Counter,
    /// `etcd_network_peer_received_failures_total`.
    pub received_failures: Counter,
    /// `etcd_network_active_peers`: 1 while the peer is active.
    pub active: Gauge,
    /// `etcd_network_disconnected_peers_total`.
    pub disconnected: Counter,
    /// `etcd_network_peer_round_trip_time_seconds`.
    pub round_trip: Histogram<16>,
    /// The peer's wall clock minus ours at the last probe, in microseconds.
    pub clock_difference_micros: Gauge,
    /// `etcd_network_snapshot_send_*`.
    pub snapshot_send: SnapshotCounters,
    /// `etcd_network_snapshot_receive_*`.
    pub snapshot_receive: SnapshotCounters,
}

/// Snapshots in one direction.
#[derive(Debug)]
pub struct SnapshotCounters {
    /// `..._success`.
    pub success: Counter,
    /// `..._failures`.
    pub failures: Counter,
    /// `..._inflights_total`.
    pub in_flight: Gauge,
    /// `..._total_duration_seconds`, successes only.
    pub duration: Histogram<10>,
}

/// The time taken to write received snapshots to disk, for all senders.
#[derive(Debug)]
pub struct ReceivedFiles {
    /// `etcd_snap_db_fsync_duration_seconds`: the final sync of each file.
    pub sync: Histogram<14>,
    /// `etcd_snap_db_save_total_duration_seconds`: from the first byte to the rename.
    pub whole: Histogram<10>,
}

impl Default for ReceivedFiles {
    fn default() -> Self {
        Self {
            sync: Histogram::new(Duration::from_millis(1)),
            whole: Histogram::new(Duration::from_millis(100)),
        }
    }
}

impl Default for PeerCounters {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            active: Gauge::default(),
            disconnected: Counter::default(),
            round_trip: Histogram::new(Duration::from_micros(100)),
            clock_difference_micros: Gauge::default(),
            snapshot_send: SnapshotCounters::default(),
            snapshot_receive: SnapshotCounters::default(),
        }
    }
}

impl Default for SnapshotCounters {
    fn default() -> Self {
        Self {
            success: Counter::default(),
            failures: Counter::default(),
            in_flight: Gauge::default(),
            duration: Histogram::new(Duration::from_millis(100)),
        }
    }
}
