//! The server's settings, as validated values derived from the flags.

use std::{collections::BTreeMap, time::Duration};

use base::versions::NodeVersion;
use peer::Timeouts;

use crate::auth::AuthSettings;

/// The automatic compaction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Disabled.
    Off,
    /// Keep this much history.
    Periodic(Duration),
    /// Keep this many revisions.
    Revisions(i64),
}

/// Intervals and batch sizes of background maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Housekeeping {
    /// `--experimental-compaction-batch-limit`: rows.
    pub compaction_batch_rows: usize,
    /// `--experimental-compaction-sleep-interval`: pause between two batches.
    pub compaction_pause: Duration,
    /// `--experimental-corrupt-check-time`; zero is off.
    pub corrupt_check: Duration,
    /// `--experimental-compact-hash-check-time`; zero if `…-enabled` is off.
    pub compact_hash_check: Duration,
    /// `EM_SCRUB_INTERVAL`: between two scrubs of the store. Zero also disables the check after an unclean stop.
    pub scrub: Duration,
    /// `--experimental-downgrade-check-time`; zero is off.
    pub downgrade_check: Duration,
    /// `--experimental-warning-apply-duration`: slower requests are logged.
    pub slow_apply: Duration,
    /// `--experimental-stop-grpc-service-on-defrag`: `grpc.health.v1` reports `NOT_SERVING` during
    /// defragmentation.
    pub not_serving_on_defrag: bool,
}

/// Lease checkpoints record remaining TTLs in the log, so that a leader change does not reset them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseCheckpoints {
    /// `--experimental-enable-lease-checkpoint`: the leader proposes checkpoints.
    pub made: bool,
    /// `--experimental-enable-lease-checkpoint-persist`: checkpoints survive a restart.
    pub kept: bool,
}

/// Settings of a running member.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "one independent flag each")]
pub struct Settings {
    /// `--name`.
    pub name: String,
    /// `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// `--etcd-version`. Use [`Server::version`](super::Server::version) for the version in effect.
    pub etcd_version: Option<NodeVersion>,
    /// `--enable-v2`.
    pub enable_v2: bool,
    /// `--member-list-requires-auth`.
    pub member_list_requires_auth: bool,
    /// `--heartbeat-interval`.
    pub heartbeat: Duration,
    /// `--election-timeout`.
    pub election: Duration,
    /// `--snapshot-count`: entries between two .snap files, for every version.
    pub snapshot_count: BTreeMap<NodeVersion, u64>,
    /// `--max-learners`.
    pub max_learners: usize,
    /// `--strict-reconfig-check`: refuse membership changes that endanger the quorum.
    pub strict_reconfig: bool,
    /// `--experimental-snapshot-catchup-entries`: entries kept in memory for slow followers; up to twice as
    /// many at times.
    pub catch_up_entries: u64,
    /// `--max-snapshots`: .snap files kept.
    pub max_snapshots: usize,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--quota-backend-bytes`: 0 is the default, negative is off.
    pub quota_backend_bytes: i64,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// `--metrics extensive`: also export gRPC latency histograms.
    pub extensive_metrics: bool,
    /// Whether remaining lease TTLs are checkpointed.
    pub lease_checkpoints: LeaseCheckpoints,
    /// Compaction and checks.
    pub housekeeping: Housekeeping,
    /// `--warning-unary-request-duration`: slower unary calls are logged.
    pub slow_request: Duration,
    /// Every feature gate and whether it is on, for the metrics.
    pub gates: Vec<(&'static base::flags::Gate, bool)>,
    /// `--experimental-watch-progress-notify-interval`, 10 minutes if that is zero, 100 ms at least.
    pub watch_progress_interval: Duration,
    /// Options with which a backend received from the leader is opened.
    pub backend: backend::Options,
    /// `--auth-token`, `--auth-token-ttl`, `--bcrypt-cost`.
    pub auth: AuthSettings,
    /// `--raft-read-timeout`, `--raft-write-timeout`.
    pub peer_timeouts: Timeouts,
    /// TLS for peers with `https` URLs.
    pub peer_tls: Option<tls::ClientTls>,
    /// Maximum in-flight requests to the leader, separately for unbatched renewals and time-to-live
    /// requests. Each uses a connection.
    pub lease_requests: usize,
    /// [`base::flags::AWAITS_RESTORE`].
    pub awaits_restore: Option<base::ClusterId>,
    /// The available cores, or `GOMAXPROCS`.
    pub cores: usize,
}

impl Settings {
    /// The threads that serve clients. Raft, apply and large reads have their own.
    #[must_use]
    pub fn client_workers(&self) -> usize {
        self.cores.min(8)
    }

    /// How long the server waits for its own proposals: 5 s and two election timeouts.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }
}
