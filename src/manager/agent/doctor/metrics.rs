//! The values that `doctor` reads from a member's `/metrics`. Pure.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use host::Counters;

/// One scrape. A missing metric counts as zero, which supports no finding.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Metrics {
    pub counters: Counters,
    /// The member's ID in hexadecimal. A balancer may lead to any member.
    pub member: Option<String>,
    /// The start of the process, in seconds since 1970.
    pub started_s: Option<f64>,
    pub has_leader: Option<bool>,
    /// Whether each peer is connected, by its ID.
    pub peers: BTreeMap<String, bool>,
    pub(super) syncs: Histogram,
    pub(super) commits: Histogram,
    /// By the peer's ID.
    pub(super) round_trips: BTreeMap<String, Histogram>,
    pub(super) leader_changes: f64,
    pub(super) logins: f64,
    pub(super) watchers: f64,
    /// The leases granted since the start, less those revoked.
    pub(super) leases: f64,
}

/// The bucket bounds, in seconds, above which a sample is slow.
pub(super) const SYNC_BOUND: f64 = 0.128;
pub(super) const COMMIT_BOUND: f64 = 0.256;
pub(super) const ROUND_TRIP_BOUND: f64 = 0.1024;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Histogram {
    pub(super) count: f64,
    /// The samples above the bound.
    pub(super) slow: f64,
}

impl Histogram {
    /// Buckets are cumulative, and in ascending order.
    fn add(&mut self, series: &str, value: f64, bound: f64) {
        let Some(limit) = label(series, "le").and_then(|it| it.parse::<f64>().ok()) else { return };
        if limit > bound * 1.01 {
            self.slow += value - self.count;
        }
        self.count = value;
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self { count: self.count - earlier.count, slow: self.slow - earlier.slow }
    }

    /// Whether at least `least` samples, and that share of all, are slow.
    pub(super) fn has_slow(self, least: f64, share: f64) -> bool {
        self.slow >= least.max(self.count * share)
    }
}

impl Metrics {
    /// `None` if the page is not that of a member.
    #[must_use]
    pub fn parse(page: &str) -> Option<Self> {
        let mut found = Self { counters: Counters::parse(page), ..Self::default() };
        found.counters.db_bytes?;
        for line in page.lines() {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            let id = |name| label(series, name).unwrap_or_default().to_owned();
            match series.split('{').next().unwrap_or_default() {
                "etcd_server_id" => found.member = Some(id("server_id")),
                "etcd_server_has_leader" => found.has_leader = Some(value > 0.0),
                "process_start_time_seconds" => found.started_s = Some(value),
                "etcd_network_active_peers" => found.peers.extend([(id("Remote"), value > 0.0)]),
                "etcd_disk_wal_fsync_duration_seconds_bucket" => {
                    found.syncs.add(series, value, SYNC_BOUND);
                }
                "etcd_disk_backend_commit_duration_seconds_bucket" => {
                    found.commits.add(series, value, COMMIT_BOUND);
                }
                "etcd_network_peer_round_trip_time_seconds_bucket" => {
                    found.round_trips.entry(id("To")).or_default().add(
                        series,
                        value,
                        ROUND_TRIP_BOUND,
                    );
                }
                "etcd_server_leader_changes_seen_total" => found.leader_changes = value,
                "grpc_server_started_total" if id("grpc_method") == "Authenticate" => {
                    found.logins = value;
                }
                "etcd_debugging_mvcc_watcher_total" => found.watchers = value,
                "etcd_debugging_lease_granted_total" => found.leases += value,
                "etcd_debugging_lease_revoked_total" => found.leases -= value,
                _ => {}
            }
        }
        Some(found)
    }

    /// Whether the process is known to have started less than `age` ago.
    #[must_use]
    pub fn is_younger_than(&self, age: Duration, now: SystemTime) -> bool {
        let limit = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(age);
        self.started_s.is_some_and(|it| it >= limit.as_secs_f64())
    }

    /// Whether any WAL sync of this process was slow.
    #[must_use]
    pub fn had_slow_sync(&self) -> bool {
        self.syncs.slow > 0.0
    }
}

fn label<'a>(series: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = series.split(['{', ',', '}']).filter_map(|pair| pair.split_once('='));
    Some(pairs.find(|(key, _)| *key == name)?.1.trim_matches('"'))
}
