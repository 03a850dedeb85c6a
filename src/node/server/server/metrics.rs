//! The /metrics page, with etcd's metric names and types. See docs/internals/etcd-behaviour.md, "Metrics".

mod applied;
mod grpc;
mod help;
mod latencies;
mod leases;
mod page;
mod probes;
mod process;
mod series;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base::{
    MemberId, limits,
    metrics::{Counter, Gauge, Histogram},
};
use parking_lot::Mutex;
use peer::metrics::ReceivedFiles;
use state::ApiError;
use wire::etcdserverpb::AlarmType;

pub(crate) use self::grpc::GrpcMetrics;
use self::{
    applied::AppliedRequests, latencies::Latencies, leases::LeaseCounts, page::Page, probes::Probes,
};
use super::Server;

/// Buckets of disk latencies: 1 ms to 8.192 s.
pub type DiskHistogram = Histogram<14>;

/// The server's metrics. The disk histograms are shared with the WAL and the backend, which update
/// them.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// `etcd_disk_wal_fsync_duration_seconds`.
    pub wal_fsync: Arc<DiskHistogram>,
    /// `etcd_disk_wal_write_duration_seconds`.
    pub wal_write: Arc<DiskHistogram>,
    /// `etcd_disk_wal_write_bytes_total`.
    pub wal_written_bytes: Arc<Counter>,
    /// `etcd_disk_backend_commit_duration_seconds`.
    pub backend_commit: Arc<DiskHistogram>,
    /// `etcd_disk_backend_snapshot_duration_seconds`: 10 ms to 655 s.
    pub(super) backup: Arc<Histogram<17>>,
    /// `etcd_disk_backend_defrag_duration_seconds`: 100 ms to 410 s.
    pub(super) defrag: Arc<Histogram<13>>,
    /// `etcd_mvcc_hash_duration_seconds`, `…_hash_rev_…`: 10 ms to 164 s.
    pub(super) hash_all: Arc<Histogram<15>>,
    pub(super) hash_revision: Arc<Histogram<15>>,
    /// `etcd_debugging_mvcc_db_compaction_*`: whole compactions from 100 ms, their steps from 1 ms.
    pub(super) compaction: Arc<Histogram<14>>,
    pub(super) compaction_step: Arc<Histogram<13>>,
    /// When the last compaction finished, in Unix seconds.
    pub(super) compaction_last: Arc<Gauge>,
    pub(super) snap_fsync: Arc<DiskHistogram>,
    /// Heartbeats sent late.
    pub(super) late_heartbeats: Arc<Counter>,
    /// Timings of snapshot files received from leaders.
    pub(crate) received_files: Arc<ReceivedFiles>,
    /// Whether a leader's snapshot is being installed.
    pub(super) taking_snapshot: Arc<Gauge>,
    pub(super) applied: Arc<AppliedRequests>,
    pub(super) slow_apply: Arc<Counter>,
    pub(super) leases: Arc<LeaseCounts>,
    grpc: Arc<GrpcMetrics>,
    latencies: Arc<Latencies>,
    probes: Arc<Probes>,
    pub(super) proposals_failed: Arc<Counter>,
    pub(super) slow_read_indexes: Arc<Counter>,
    pub(super) read_indexes_failed: Arc<Counter>,
    pub(super) leader_changes: Arc<Counter>,
    pub(super) health_success: Arc<Counter>,
    pub(super) health_failures: Arc<Counter>,
    pub(super) promotions: Arc<Promotions>,
}

/// Outcomes of learner promotions.
#[derive(Debug, Default)]
pub(super) struct Promotions {
    succeeded: Counter,
    /// Failures by error text.
    failed: Mutex<BTreeMap<String, u64>>,
}

impl Promotions {
    pub(super) fn count<T>(&self, result: &Result<T, ApiError>) {
        match result {
            Ok(_) => self.succeeded.add(1),
            Err(error) => *self.failed.lock().entry(error.to_string()).or_default() += 1,
        }
    }

    fn show(&self, page: &mut Page) {
        page.counter("etcd_server_learner_promote_successes", self.succeeded.get());
        for (reason, count) in self.failed.lock().iter() {
            let reason = [("Reason", reason.as_str())];
            page.counter_of("etcd_server_learner_promote_failures", &reason, *count);
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let disk = || Arc::new(Histogram::new(Duration::from_millis(1)));
        Self {
            wal_fsync: disk(),
            wal_write: disk(),
            wal_written_bytes: Arc::default(),
            backend_commit: disk(),
            backup: Arc::new(Histogram::new(Duration::from_millis(10))),
            defrag: Arc::new(Histogram::new(Duration::from_millis(100))),
            hash_all: Arc::new(Histogram::new(Duration::from_millis(10))),
            hash_revision: Arc::new(Histogram::new(Duration::from_millis(10))),
            compaction: Arc::new(Histogram::new(Duration::from_millis(100))),
            compaction_step: Arc::new(Histogram::new(Duration::from_millis(1))),
            compaction_last: Arc::default(),
            snap_fsync: disk(),
            late_heartbeats: Arc::default(),
            received_files: Arc::default(),
            taking_snapshot: Arc::default(),
            applied: Arc::default(),
            slow_apply: Arc::default(),
            leases: Arc::default(),
            grpc: Arc::default(),
            latencies: Arc::default(),
            probes: Arc::default(),
            proposals_failed: Arc::default(),
            slow_read_indexes: Arc::default(),
            read_indexes_failed: Arc::default(),
            leader_changes: Arc::default(),
            health_success: Arc::default(),
            health_failures: Arc::default(),
            promotions: Arc::default(),
        }
    }
}

/// Hides the arguments that may hold the discovery password, because anyone can read /debug/vars.
fn without_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut is_value = false;
    let hide = |argument: String| {
        if std::mem::take(&mut is_value) {
            return "hidden".to_owned();
        }
        let name = argument.split('=').next().unwrap_or_default();
        if !["discovery-user", "discovery-password"].contains(&name.trim_start_matches('-')) {
            return argument;
        }
        is_value = name == argument;
        if is_value { argument } else { format!("{name}=hidden") }
    };
    arguments.map(hide).collect()
}

impl Server {
    /// Renders /metrics in the Prometheus text format.
    pub fn metrics_text(&self) -> String {
        let mut page = Page::default();
        self.server_metrics(&mut page);
        self.store_metrics(&mut page);
        self.watch_metrics(&mut page);
        self.network_metrics(&mut page);
        self.gate_metrics(&mut page);
        self.member_metrics(&mut page);
        self.metrics.latencies.show(&mut page);
        self.metrics.leases.show(&mut page);
        self.metrics.applied.show(&mut page);
        self.metrics.probes.show(&mut page);
        self.metrics.grpc.show(&mut page, self.settings.extensive_metrics);
        process::add(&mut page);
        page.into_text()
    }

    /// Counts a check of /livez or /readyz.
    pub(crate) fn count_probe(&self, probe: &'static str, check: &'static str, ok: bool) {
        self.metrics.probes.count(probe, check, ok);
    }

    /// Renders /debug/vars as JSON.
    pub(crate) fn variables_json(&self) -> String {
        let status = self.raft_status();
        let role = if self.is_leader() { "StateLeader" } else { "StateFollower" };
        let arguments = std::env::args_os().map(|text| text.to_string_lossy().into_owned());
        let arguments = without_passwords(arguments);
        let leader = status.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string());
        serde_json::json!({
            "cmdline": arguments,
            "file_descriptor_limit": process::files_max(),
            "raft.status": {
                "id": self.member.to_string(),
                "term": status.term.get(),
                "commit": self.commit().get(),
                "applied": self.applied().get(),
                "lead": leader,
                "raftState": role,
            },
        })
        .to_string()
    }

    /// Counts of gRPC calls.
    pub(crate) fn grpc(&self) -> &GrpcMetrics {
        &self.metrics.grpc
    }

    /// Durations of requests and watch responses.
    pub(crate) fn latencies(&self) -> &Latencies {
        &self.metrics.latencies
    }

    /// The time that has passed since `started`.
    pub(crate) fn since(&self, started: Instant) -> Duration {
        self.now().saturating_duration_since(started)
    }

    fn gate_metrics(&self, page: &mut Page) {
        for (gate, is_on) in &self.settings.gates {
            let stage = if gate.is_beta { "BETA" } else { "ALPHA" };
            let labels = [("name", gate.name), ("stage", stage)];
            page.gauge_of("etcd_server_feature_enabled", &labels, u8::from(*is_on));
        }
    }

    /// Adds the current and removed members, and the active alarms.
    fn member_metrics(&self, page: &mut Page) {
        let local = self.member.to_string();
        let current = self.membership.members().into_iter().map(|member| (member.id, 1));
        for (id, known) in
            current.chain(self.membership.removed_ids().into_iter().map(|id| (id, 0)))
        {
            let remote = id.to_string();
            let labels = [("Local", local.as_str()), ("Remote", remote.as_str())];
            page.gauge_of("etcd_network_known_peers", &labels, known);
        }
        for alarm in self.alarms.list() {
            let kind = AlarmType::try_from(alarm.alarm).unwrap_or_default().as_str_name();
            let member = MemberId::new(alarm.member_id).to_string();
            let labels = [("alarm_type", kind), ("server_id", member.as_str())];
            page.gauge_of("etcd_debugging_server_alarms", &labels, 1);
        }
    }

    fn server_metrics(&self, page: &mut Page) {
        let status = self.raft_status();
        let metrics = &self.metrics;
        let learner = self.membership.is_learner(self.member);
        page.gauge("etcd_server_has_leader", u64::from(status.leader.is_some()));
        page.gauge("etcd_server_is_leader", u64::from(self.is_leader()));
        page.gauge("etcd_server_is_learner", u64::from(learner));
        page.counter("etcd_server_leader_changes_seen_total", metrics.leader_changes.get());
        page.labelled_gauge("etcd_server_id", "server_id", &self.member.to_string());
        page.labelled_gauge("etcd_server_version", "server_version", self.version().full());
        if let Some(version) = self.membership.cluster_version() {
            let minor = version.rsplit_once('.').map_or(version.as_str(), |(minor, _)| minor);
            page.labelled_gauge("etcd_cluster_version", "cluster_version", minor);
        }
        page.gauge("etcd_server_proposals_committed_total", self.commit().get());
        page.gauge("etcd_server_proposals_applied_total", self.applied().get());
        page.gauge("etcd_server_proposals_pending", self.pending());
        page.counter("etcd_server_proposals_failed_total", metrics.proposals_failed.get());
        page.counter("etcd_server_slow_read_indexes_total", metrics.slow_read_indexes.get());
        page.counter("etcd_server_read_indexes_failed_total", metrics.read_indexes_failed.get());
        page.counter("etcd_server_health_success", metrics.health_success.get());
        page.counter("etcd_server_health_failures", metrics.health_failures.get());
        page.gauge("etcd_server_quota_backend_bytes", self.quota_bytes());
        page.counter("etcd_server_slow_apply_total", metrics.slow_apply.get());
        let late = metrics.late_heartbeats.get();
        page.counter("etcd_server_heartbeat_send_failures_total", late);
        let taking = metrics.taking_snapshot.get();
        page.gauge("etcd_server_snapshot_apply_in_progress_total", taking);
        metrics.promotions.show(page);
    }

    /// The effective quota in bytes. As in etcd it is negative if disabled; etcd's quota alert
    /// divides by this value.
    pub(crate) fn quota_bytes(&self) -> i64 {
        match self.settings.quota_backend_bytes {
            0 => limits::QUOTA_BACKEND_BYTES_DEFAULT,
            bytes => bytes,
        }
    }

    fn store_metrics(&self, page: &mut Page) {
        let sizes = self.backend.load().sizes();
        let counts = self.kv.counts();
        page.histogram("etcd_disk_wal_fsync_duration_seconds", &self.metrics.wal_fsync.read());
        page.gauge("etcd_disk_wal_write_bytes_total", self.metrics.wal_written_bytes.get());
        page.histogram("etcd_disk_wal_write_duration_seconds", &self.metrics.wal_write.read());
        page.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            &self.metrics.backend_commit.read(),
        );
        let (backup, defrag) = (self.metrics.backup.read(), self.metrics.defrag.read());
        page.histogram("etcd_disk_backend_snapshot_duration_seconds", &backup);
        page.histogram("etcd_disk_backend_defrag_duration_seconds", &defrag);
        page.gauge("etcd_disk_defrag_inflight", *self.defragmenting.borrow());
        page.gauge("etcd_mvcc_db_total_size_in_bytes", sizes.total_bytes);
        page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", sizes.in_use_bytes);
        page.counter("etcd_mvcc_put_total", counts.puts);
        page.counter("etcd_mvcc_delete_total", counts.deletes);
        page.counter("etcd_mvcc_range_total", counts.ranges);
        page.counter("etcd_mvcc_txn_total", counts.txns);
        let (all, revision) = (self.metrics.hash_all.read(), self.metrics.hash_revision.read());
        page.histogram("etcd_mvcc_hash_duration_seconds", &all);
        page.histogram("etcd_mvcc_hash_rev_duration_seconds", &revision);
        let saved = self.metrics.snap_fsync.read();
        page.histogram("etcd_snap_fsync_duration_seconds", &saved);
        page.histogram("etcd_debugging_snap_save_total_duration_seconds", &saved);
        let received = &self.metrics.received_files;
        page.histogram("etcd_snap_db_fsync_duration_seconds", &received.sync.read());
        page.histogram("etcd_snap_db_save_total_duration_seconds", &received.whole.read());
        self.debugging_metrics(page);
    }

    /// Adds the `etcd_debugging_*` metrics of the store.
    fn debugging_metrics(&self, page: &mut Page) {
        let (metrics, counts) = (&self.metrics, self.kv.counts());
        let (whole, step) = (metrics.compaction.read(), metrics.compaction_step.read());
        let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
        page.histogram_ms(name, &whole);
        let name = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
        page.histogram_ms(name, &step);
        let last = metrics.compaction_last.get();
        page.gauge("etcd_debugging_mvcc_db_compaction_last", last);
        page.counter("etcd_debugging_mvcc_range_total", counts.ranges);
        page.gauge("etcd_debugging_mvcc_keys_total", counts.keys);
        page.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", counts.put_bytes);
        page.counter("etcd_debugging_mvcc_db_compaction_keys_total", counts.compacted_rows);
        page.gauge("etcd_debugging_auth_revision", self.accounts.auth.revision());
        page.gauge("etcd_debugging_mvcc_current_revision", self.kv.revision());
        page.gauge("etcd_debugging_mvcc_compact_revision", self.kv.compacted());
    }

    fn watch_metrics(&self, page: &mut Page) {
        let (pending, sent) = self.watches().events();
        let census = self.watches().census();
        page.gauge("etcd_debugging_mvcc_watch_stream_total", census.streams);
        page.gauge("etcd_debugging_mvcc_watcher_total", census.watchers);
        page.gauge("etcd_debugging_mvcc_slow_watcher_total", census.slow);
        page.gauge("etcd_debugging_mvcc_pending_events_total", pending);
        page.counter("etcd_debugging_mvcc_events_total", sent);
    }

    fn network_metrics(&self, page: &mut Page) {
        let Some(transport) = self.transport.get() else { return };
        let local = self.member.to_string();
        for (id, counters) in transport.counters() {
            let id = id.to_string();
            let to = [("To", id.as_str())];
            let from = [("From", id.as_str())];
            let both = [("Local", local.as_str()), ("Remote", id.as_str())];
            page.counter_of("etcd_network_peer_sent_bytes_total", &to, counters.sent_bytes.get());
            let received = counters.received_bytes.get();
            page.counter_of("etcd_network_peer_received_bytes_total", &from, received);
            let failures = counters.sent_failures.get();
            page.counter_of("etcd_network_peer_sent_failures_total", &to, failures);
            let failures = counters.received_failures.get();
            page.counter_of("etcd_network_peer_received_failures_total", &from, failures);
            page.gauge_of("etcd_network_active_peers", &both, counters.active.get());
            let disconnected = counters.disconnected.get();
            page.counter_of("etcd_network_disconnected_peers_total", &both, disconnected);
            let round_trip = counters.round_trip.read();
            page.histogram_of("etcd_network_peer_round_trip_time_seconds", &to, &round_trip);
            let sent = &counters.snapshot_send;
            let durations = [
                ("etcd_network_snapshot_send_total_duration_seconds", to, &counters.snapshot_send),
                (
                    "etcd_network_snapshot_receive_total_duration_seconds",
                    from,
                    &counters.snapshot_receive,
                ),
            ];
            for (name, labels, snapshots) in durations {
                page.histogram_of(name, &labels, &snapshots.duration.read());
            }
            page.counter_of("etcd_network_snapshot_send_success", &to, sent.success.get());
            page.counter_of("etcd_network_snapshot_send_failures", &to, sent.failures.get());
            let in_flight = sent.in_flight.get();
            page.gauge_of("etcd_network_snapshot_send_inflights_total", &to, in_flight);
            let received = &counters.snapshot_receive;
            page.counter_of("etcd_network_snapshot_receive_success", &from, received.success.get());
            let failures = received.failures.get();
            page.counter_of("etcd_network_snapshot_receive_failures", &from, failures);
            let in_flight = received.in_flight.get();
            page.gauge_of("etcd_network_snapshot_receive_inflights_total", &from, in_flight);
        }
    }
}
