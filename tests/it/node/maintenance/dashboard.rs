//! The metrics used by etcd's Grafana dashboard and alert rules (contrib/mixin of 3.5 and main)
//! exist in a mixed cluster with one member down.

use anyhow::{Context, Result, ensure};

use super::metrics::parse;
use crate::harness::{
    cluster::{Cluster, READY},
    http,
    oracle::Kind,
    wait,
};

/// Every name in the dashboard and the rules.
const NAMES: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];
/// Series that panels select by exactly these labels.
const SERIES: &[&str] = &[
    "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} ",
    "grpc_server_started_total{grpc_method=\"LeaseKeepAlive\",grpc_service=\"etcdserverpb.Lease\",grpc_type=\"bidi_stream\"} ",
    "grpc_server_started_total{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} ",
    "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} ",
    "grpc_server_handled_total{grpc_code=\"Unavailable\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} ",
];

#[tokio::test]
async fn upstreams_dashboard_and_alert_rules_find_all_they_ask_for() -> Result<()> {
    let kinds = [Kind::Ours, Kind::Real35, Kind::Real35];
    let mut cluster = Cluster::start_mixed(&kinds, &["--metrics=extensive"]).await?;
    cluster.nodes[2].stop()?;
    for node in &cluster.nodes[..2] {
        node.api()?.put("a", "1").await?;
    }
    let mut pages = Vec::new();
    for node in &cluster.nodes[..2] {
        // Some series appear only after the first failure.
        let page = wait::until(READY, "every metric is present", async || {
            let text = http::request("GET", &node.url(), "/metrics")?.body;
            let metrics = parse(&text);
            let missing = NAMES.iter().find(|name| !metrics.contains_key(**name));
            ensure!(missing.is_none(), "{missing:?}");
            Ok((text, metrics))
        });
        pages.push(page.await?);
    }
    let [(ours, mine), (real, theirs)] = pages.try_into().ok().context("two pages")?;
    for name in NAMES {
        assert_eq!(mine[*name], theirs[*name], "{name}");
    }
    for series in SERIES {
        for (whose, page) in [("ours", &ours), ("the real one", &real)] {
            ensure!(page.lines().any(|line| line.starts_with(series)), "{whose}: no {series}");
        }
    }
    ensure!(ours.contains("\netcd_server_has_leader 1\n"), "{ours}");
    Ok(())
}
