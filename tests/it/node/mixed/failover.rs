//! A dead leader is replaced early, and a healthy one is not. The election timeout is longer than
//! any wait here, so a new leader shows that the members did not wait for it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tonic::Code;
use wire::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest, StatusRequest};

use super::{
    partition::Proxies,
    rig::{
        self,
        Side::{self, Ours, Stock},
    },
};
use crate::{
    crash::same_hash_everywhere,
    harness::{
        api::Api,
        cluster::{Cluster, Node, READY},
        history::Clients,
        http, note,
        oracle::Kind,
        safety::ensure_safety,
        wait,
    },
};

/// The longest election timeout that etcd accepts, in seconds.
const ELECTION: i64 = 50;
const _: () = assert!(READY.as_secs() < ELECTION.unsigned_abs());

fn prepare(sides: &[Side]) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&vec![Kind::Real37; sides.len()], &[])?;
    for (node, side) in cluster.nodes.iter_mut().zip(sides) {
        rig::install(node, *side, Kind::Real37);
    }
    Ok(cluster)
}

/// Starts the cluster with member 0 as its leader. The long timeout is set by a rolling restart,
/// because the first election would wait for it.
async fn start(cluster: &mut Cluster, heartbeat: Duration) -> Result<()> {
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    cluster.ready().await?;
    let (leader, count) = (cluster.leader().await?, cluster.nodes.len());
    for offset in 1..=count {
        let node = &mut cluster.nodes[(leader + offset) % count];
        node.stop()?;
        node.set_flag("--election-timeout", &(ELECTION * 1000).to_string());
        node.set_flag("--heartbeat-interval", &heartbeat.as_millis().to_string());
        node.start()?;
        cluster.ready().await?;
    }
    wait::until(READY, "member 0 is the leader", || cluster.lead(0)).await?;
    cluster.ready().await
}

async fn term(node: &Node) -> Result<u64> {
    Ok(node.api()?.maintenance.status(StatusRequest {}).await?.into_inner().raft_term)
}

async fn kill_leaders_under_traffic(sides: &[Side], kills: usize) -> Result<()> {
    let mut cluster = prepare(sides)?;
    start(&mut cluster, Duration::from_millis(100)).await?;
    let clients = Clients::start(cluster.nodes.iter().map(Node::url).collect());
    for _ in 0..kills {
        clients.await_writes(20, READY)?;
        let leader = cluster.leader().await?;
        cluster.nodes[leader].kill();
        clients.await_writes(20, READY)?;
        cluster.nodes[leader].start()?;
        cluster.ready().await?;
    }
    note(&format!("{:?}", clients.end()?.check(&[])?));
    same_hash_everywhere(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leaders_are_replaced_early_and_the_history_is_linearizable() -> Result<()> {
    kill_leaders_under_traffic(&[Ours; 3], 4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_etcd_nodes_replace_a_killed_stock_leader_early() -> Result<()> {
    kill_leaders_under_traffic(&[Stock, Ours, Ours], 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_many_killed_leaders() -> Result<()> {
    kill_leaders_under_traffic(&[Ours; 3], 25).await?;
    kill_leaders_under_traffic(&[Ours; 5], 15).await?;
    kill_leaders_under_traffic(&[Stock, Ours, Ours, Ours, Ours], 15).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_in_flight_is_retried_and_a_write_fails_without_being_repeated() -> Result<()> {
    let mut cluster = prepare(&[Ours; 3])?;
    start(&mut cluster, Duration::from_millis(100)).await?;
    let url = cluster.nodes[1].url();
    let mut api = Api::with_timeout(&url, READY)?;
    api.put("kept", "1").await?;
    api.lease.lease_grant(LeaseGrantRequest { id: 1, ttl: 300 }).await?;
    let first_term = term(&cluster.nodes[1]).await?;

    // A frozen leader receives the requests, but never handles them.
    cluster.nodes[0].process.as_ref().context("a process")?.signal(Signal::SIGSTOP)?;
    let (mut writer, mut reader) = (api.clone(), api.clone());
    wait::until(READY, "the leader is frozen", async || {
        let frozen = Api::with_timeout(&cluster.nodes[0].url(), Duration::from_millis(300));
        ensure!(frozen?.get("kept").await.is_err(), "it responds");
        Ok(())
    })
    .await?;
    let write = tokio::spawn(async move { writer.put("lost", "1").await });
    let read = tokio::spawn(async move { reader.get("kept").await });
    wait::until_blocking(READY, "the write is pending and the read is slow", || {
        let metrics = http::request("GET", &url, "/metrics")?.body;
        let has = |line: &str| metrics.lines().any(|found| found == line);
        ensure!(has("etcd_server_proposals_pending 1"), "no pending write");
        ensure!(!has("etcd_server_slow_read_indexes_total 0"), "no slow read");
        Ok(())
    })?;
    ensure!(term(&cluster.nodes[1]).await? == first_term, "a silent leader was replaced early");

    cluster.nodes[0].kill();
    ensure!(read.await??.count == 1);
    let error = write.await?.err().context("the write succeeded")?;
    let text = "etcdserver: request timed out, possibly due to previous leader failure";
    ensure!((error.code(), error.message()) == (Code::Unavailable, text), "{error:?}");
    let request = LeaseTimeToLiveRequest { id: 1, keys: false };
    let ttl = api.lease.lease_time_to_live(request).await?.into_inner().ttl;
    ensure!(ttl > 300 + ELECTION, "the early election shortened the lease to {ttl} s");

    cluster.nodes[0].start()?;
    cluster.ready().await?;
    api.put("later", "1").await?;
    ensure_safety!(api.get("lost").await?.count == 0, "the write was proposed again");
    Ok(())
}

/// A killed leader cannot serve a stale read. This one keeps running, and still considers itself the
/// leader while its successor accepts writes.
async fn cut_off_the_leader_under_traffic(leader: Side) -> Result<()> {
    let mut cluster = prepare(&[leader, Ours, Ours])?;
    let (mut inbound, mut outbound) = (Proxies::default(), Proxies::default());
    inbound.insert(&mut cluster.nodes[0]).await?;
    for node in &mut cluster.nodes[1..] {
        outbound.insert(node).await?;
    }
    start(&mut cluster, Duration::from_millis(100)).await?;
    let clients = Clients::start(cluster.nodes.iter().map(Node::url).collect());
    clients.await_writes(20, READY)?;
    let first_term = term(&cluster.nodes[0]).await?;

    outbound.isolate(&cluster.nodes[0]);
    inbound.stop().await;
    clients.await_writes(10, READY)?;
    ensure!(term(&cluster.nodes[1]).await? > first_term, "the leader was not replaced");
    let mut old = Api::with_timeout(&cluster.nodes[0].url(), Duration::from_secs(1))?;
    ensure_safety!(old.get("key").await.is_err(), "the old leader served a linearizable read");
    ensure!(term(&cluster.nodes[0]).await? == first_term, "the old leader was not cut off");

    outbound.heal();
    inbound.resume().await?;
    cluster.ready().await?;
    clients.await_writes(20, READY)?;
    note(&format!("{:?}", clients.end()?.check(&[])?));
    same_hash_everywhere(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_is_linearizable_while_a_replaced_leader_keeps_running() -> Result<()> {
    cut_off_the_leader_under_traffic(Ours).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_the_history_is_linearizable_while_a_replaced_stock_leader_runs() -> Result<()> {
    cut_off_the_leader_under_traffic(Stock).await
}

/// The cluster is idle, so the leader has only its heartbeats to notice the broken streams.
async fn restart_the_leaders_proxy(leader: Side) -> Result<()> {
    let heartbeat = Duration::from_secs(1);
    let mut cluster = prepare(&[leader, Ours, Ours])?;
    let mut proxies = Proxies::default();
    proxies.insert(&mut cluster.nodes[0]).await?;
    start(&mut cluster, heartbeat).await?;
    let first_term = term(&cluster.nodes[0]).await?;
    for outage in [heartbeat * 2, heartbeat / 10] {
        proxies.stop().await;
        tokio::time::sleep(outage).await;
        proxies.resume().await?;
        // Let the followers reconnect, and let any election that they started finish.
        tokio::time::sleep(heartbeat / 2).await;
    }
    tokio::time::sleep(heartbeat).await;
    cluster.ready().await?;
    for node in &cluster.nodes {
        node.api()?.put("key", "1").await?;
        ensure!(term(node).await? == first_term, "the leader was deposed");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_proxy_does_not_depose_the_leader() -> Result<()> {
    restart_the_leaders_proxy(Ours).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_a_restarted_proxy_does_not_depose_a_stock_leader() -> Result<()> {
    restart_the_leaders_proxy(Stock).await
}
