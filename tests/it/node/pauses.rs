//! How long writers stall during a leadership transfer and a planned restart.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::{
    crash::writers::Writers,
    harness::{
        api::Api,
        cluster::{Cluster, Node},
        http, note,
        oracle::Kind,
        wait,
    },
};

/// Writers time out after 3 s, so a gap near that means an unanswered request.
const UNANSWERED: Duration = Duration::from_millis(2500);

/// A stopping member completes its pending requests, or fails them immediately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_is_left_without_an_answer_by_a_planned_stop() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    let writers = Writers::start(&urls, 2)?;
    let progress = writers.progress();
    writers.acknowledged_more(50).await?;
    for round in 0..8_usize {
        let leader = cluster.leader().await?;
        // Alternate between an explicit transfer and the member's own.
        if round % 2 == 0 {
            cluster.lead((leader + 1) % 3).await?;
        }
        progress.longest_gap();
        cluster.nodes[leader].stop()?;
        writers.acknowledged_more(50).await?;
        let stopped = progress.longest_gap();
        cluster.nodes[leader].start()?;
        cluster.ready().await?;
        writers.acknowledged_more(50).await?;
        let started = progress.longest_gap();
        note(&format!("{round}: longest pauses {stopped:?} at the stop, {started:?} at the start"));
        ensure!(stopped < UNANSWERED && started < UNANSWERED, "round {round}");
    }
    writers.stop().await?;
    Ok(())
}

/// Without a quorum its pending requests cannot complete, so it fails them and exits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
async fn last_member_to_stop_does_not_wait_for_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let last = (cluster.leader().await? + 1) % 3;
    let mut api = Api::lazy(&cluster.nodes[last].url())?;
    api.get("warm").await?;
    for other in (0..3).filter(|other| *other != last) {
        cluster.nodes[other].stop()?;
    }
    let read = tokio::spawn(async move { api.get("a").await });
    let url = cluster.nodes[last].url();
    wait::until_blocking(Duration::from_secs(10), "the read waits for an answer", || {
        let metrics = http::request("GET", &url, "/metrics")?.body;
        let waits = !metrics.contains("etcd_server_slow_read_indexes_total 0");
        ensure!(waits && !read.is_finished(), "{metrics}");
        Ok::<_, anyhow::Error>(())
    })?;
    let began = Instant::now();
    cluster.nodes[last].stop()?;
    let took = began.elapsed();
    let refused = read.await?.err();
    note(&format!("stopped after {took:?}, the read: {refused:?}"));
    ensure!(took < UNANSWERED, "{took:?}");
    ensure!(refused.is_some(), "the read cannot have been confirmed by a quorum");
    Ok(())
}
