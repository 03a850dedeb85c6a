//! The metrics behind etcd's dashboard and alert rules change when they should, in etcd-node and
//! stock 3.5. `dashboard` compares their names, labels and buckets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio_stream::StreamExt;
use wire::{
    etcdserverpb::{
        LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
    },
    v3lockpb::LockRequest,
};

use crate::harness::{
    api::Api,
    cluster::{Cluster, Node, READY},
    http,
    oracle::Kind,
    wait,
};

const KINDS: [Kind; 2] = [Kind::Ours, Kind::Real35];

/// Series that a few calls increase, each given as a metric name and label selectors.
const RAISED_BY_CALLS: &[&[&str]] = &[
    &["etcd_disk_backend_commit_duration_seconds_count"],
    &["etcd_disk_wal_fsync_duration_seconds_count"],
    &["etcd_network_client_grpc_received_bytes_total"],
    &["etcd_network_client_grpc_sent_bytes_total"],
    &["etcd_network_peer_received_bytes_total"],
    &["etcd_network_peer_sent_bytes_total"],
    &["etcd_server_proposals_applied_total"],
    &["etcd_server_proposals_committed_total"],
    &["grpc_server_started_total", "method=\"Put\"", "type=\"unary\""],
    &["grpc_server_handled_total", "method=\"Put\"", "code=\"OK\""],
    &["grpc_server_handled_total", "service=\"v3lockpb.Lock\"", "type=\"unary\"", "code=\"OK\""],
    &["grpc_server_handling_seconds_bucket", "method=\"Put\"", "le=\"10\""],
];

/// A page of /metrics.
struct Page(String);

impl Page {
    fn of(node: &Node) -> Result<Self> {
        Ok(Self(http::request("GET", &node.url(), "/metrics")?.body))
    }

    /// The sum of the series that have this name and these labels.
    fn sum(&self, selector: &[&str]) -> f64 {
        let is_selected = |series: &str| {
            series.split('{').next() == selector.first().copied()
                && selector.iter().all(|part| series.contains(part))
        };
        let samples = self.0.lines().filter_map(|line| line.rsplit_once(' '));
        let selected = samples.filter(|(series, _)| is_selected(series));
        selected.filter_map(|(_, value)| value.parse::<f64>().ok()).sum()
    }
}

/// Waits until every selected series exceeds its value in `before`.
async fn raised(node: &Node, before: &Page, selectors: &[&[&str]]) -> Result<()> {
    let risen = wait::until(READY, "the metrics have risen", async || {
        let page = Page::of(node)?;
        let still = selectors.iter().find(|selector| page.sum(selector) <= before.sum(selector));
        ensure!(still.is_none(), "{still:?}");
        Ok(())
    });
    risen.await.with_context(|| format!("{:?}", node.kind))
}

/// Waits until the dashboard's query shows `count` watch streams and `count` lease streams.
async fn active_streams(node: &Node, count: f64) -> Result<()> {
    let counted = wait::until(READY, "the streams are counted", async || {
        let page = Page::of(node)?;
        for service in ["etcdserverpb.Watch", "etcdserverpb.Lease"] {
            let sum = |name| page.sum(&[name, service, "type=\"bidi_stream\""]);
            let active = sum("grpc_server_started_total") - sum("grpc_server_handled_total");
            ensure!((active - count).abs() < 0.5, "{service}: {active}");
        }
        Ok(())
    });
    counted.await.with_context(|| format!("{:?}", node.kind))
}

#[tokio::test]
async fn calls_and_streams_show_on_the_dashboard() -> Result<()> {
    let cluster = Cluster::start_mixed(&KINDS, &["--metrics=extensive"]).await?;
    for node in &cluster.nodes {
        let (mut api, before) = (node.api()?, Page::of(node)?);
        api.put("large", &"v".repeat(1_000_000)).await?;
        api.lock.lock(LockRequest { name: node.name.clone().into(), lease: 0 }).await?;
        raised(node, &before, RAISED_BY_CALLS).await?;

        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let renewals = tokio_stream::once(LeaseKeepAliveRequest { id: 1 });
        let (open, keep) = tokio::sync::mpsc::channel(1);
        let renewals = renewals.chain(tokio_stream::wrappers::ReceiverStream::new(keep));
        let watching = api.watch.watch(tokio_stream::once(watch)).await?;
        let renewing = api.lease.lease_keep_alive(renewals).await?;
        active_streams(node, 1.0).await?;
        drop((watching, renewing, open));
        active_streams(node, 0.0).await?;
    }
    let before_start = Page(String::new());
    for node in &cluster.nodes {
        let since_start: &[&[&str]] = &[
            &["etcd_server_has_leader"],
            &["etcd_server_leader_changes_seen_total"],
            &["etcd_network_peer_round_trip_time_seconds_bucket", "To=", "le=\"+Inf\""],
            &["process_resident_memory_bytes"],
        ];
        raised(node, &before_start, since_start).await?;
        // Sizes also fall when pages are freed, so they are compared with what was written.
        wait::until(READY, "the sizes include both values", async || {
            let page = Page::of(node)?;
            let total = page.sum(&["etcd_mvcc_db_total_size_in_bytes"]);
            let in_use = page.sum(&["etcd_mvcc_db_total_size_in_use_in_bytes"]);
            ensure!(total >= in_use && in_use > 2e6, "{:?}: {in_use} of {total}", node.kind);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Clients give up before the member does: etcdctl after 5 s, the member after 7 s.
#[tokio::test]
async fn a_lost_quorum_raises_the_alerts_though_clients_give_up_first() -> Result<()> {
    for kind in KINDS {
        let mut cluster = Cluster::start(kind, 2, &[]).await?;
        let members = cluster.nodes[0].api()?.members().await?;
        let other = members.iter().find(|member| member.name == "m1").context("the other one")?;
        let to = format!("To=\"{:x}\"", other.id);
        let before = Page::of(&cluster.nodes[0])?;
        cluster.nodes[1].kill();
        let node = &cluster.nodes[0];
        let mut impatient = Api::with_timeout(&node.url(), Duration::from_secs(2))?;
        ensure!(impatient.put("k", "v").await.is_err(), "{kind:?}: written without a quorum");
        let failures: &[&[&str]] = &[
            &["etcd_server_proposals_failed_total"],
            &["etcd_network_peer_sent_failures_total", &to],
            &["grpc_server_handled_total", "method=\"Put\"", "code=\"Unknown\""],
        ];
        raised(node, &before, failures).await?;
        wait::until(READY, "the member reports that it has no leader", async || {
            ensure!(Page::of(node)?.0.contains("\netcd_server_has_leader 0\n"), "{kind:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The alert divides the size by the quota: a quota of 0 would raise it.
#[tokio::test]
async fn a_quota_that_is_switched_off_is_negative() -> Result<()> {
    for kind in KINDS {
        let cluster = Cluster::start(kind, 1, &["--quota-backend-bytes=-1"]).await?;
        let page = Page::of(&cluster.nodes[0])?;
        ensure!(page.0.contains("\netcd_server_quota_backend_bytes -1\n"), "{kind:?}");
    }
    Ok(())
}
