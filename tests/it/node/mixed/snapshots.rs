//! Lagging followers catch up by snapshot across implementations, in both directions.

use anyhow::{Context, Result, ensure};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        cluster::{Cluster, Node},
        oracle::Kind,
        phrases,
    },
};

/// Starts three members. The last one stops, misses `entries` writes, and is restarted twice.
async fn lags_behind(kinds: [Kind; 3], entries: usize) -> Result<()> {
    let mut cluster = Cluster::prepare(&kinds, &["--snapshot-count=200", "--enable-pprof=false"])?;
    for node in cluster.nodes.iter_mut().filter(|node| node.kind == Kind::Ours) {
        node.set_flag("--experimental-snapshot-catchup-entries", "100");
    }
    lags_behind_in(&mut cluster, entries).await
}

/// Like [`lags_behind`], with a prepared cluster.
pub(crate) async fn lags_behind_in(cluster: &mut Cluster, entries: usize) -> Result<()> {
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    write(&cluster.nodes[0], "early", 100).await?;
    cluster.nodes[2].stop()?;
    cluster.ready().await?;
    write(&cluster.nodes[0], "missed", entries).await?;
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    same_hash_everywhere(cluster).await?;
    ensure!(cluster.nodes[2].snapshots_received()? > 0, "it caught up without a snapshot");
    // It keeps working after a crash, and when the quorum depends on it.
    write(&cluster.nodes[2], "after", 50).await?;
    cluster.nodes[2].kill();
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    cluster.nodes[0].kill();
    cluster.ready().await?;
    write(&cluster.nodes[2], "as one of two", 50).await?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    same_hash_everywhere(cluster).await
}

/// Writes from many concurrent clients, each to its own keys.
pub(super) async fn write(node: &Node, prefix: &str, entries: usize) -> Result<()> {
    const CLIENTS: usize = 50;
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let mut api = node.api()?;
        let prefix = format!("{prefix}/{client}");
        clients.push(tokio::spawn(async move {
            for number in 0..entries.div_ceil(CLIENTS) {
                api.put(&format!("{prefix}/{number}"), "some value or other").await?;
            }
            Ok::<_, tonic::Status>(())
        }));
    }
    for client in clients {
        client.await??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_3_5_takes_our_snapshot() -> Result<()> {
    lags_behind([Kind::Ours, Kind::Ours, Kind::Real35], 1500).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_3_4_takes_our_snapshot() -> Result<()> {
    lags_behind([Kind::Ours, Kind::Ours, Kind::Real34], 1500).await
}

/// Both versions keep 5000 entries for slow followers, and have no flag to change that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_node_installs_a_snapshot_from_3_5() -> Result<()> {
    lags_behind([Kind::Real35, Kind::Real35, Kind::Ours], 6000).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_node_installs_a_snapshot_from_3_4() -> Result<()> {
    lags_behind([Kind::Real34, Kind::Real34, Kind::Ours], 6000).await
}

/// Rows travel in both directions, and leave a store that the release can open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_followers_catch_up_at_every_step_of_an_upgrade_and_its_rollback() -> Result<()> {
    let flags = ["--snapshot-count=20", "--experimental-snapshot-catchup-entries=10"];
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &flags)?;
    for node in &mut cluster.nodes {
        node.is_released = true;
        node.start()?;
    }
    cluster.ready().await?;
    for (senders, receiver) in [(true, false), (false, false), (false, true)] {
        cluster.nodes.iter_mut().for_each(Node::kill);
        for node in &mut cluster.nodes[..2] {
            node.is_released = senders;
            node.start()?;
        }
        cluster.ready().await?;
        cluster.nodes[0].api()?.put("large", &"v".repeat(300_000)).await?;
        write(&cluster.nodes[0], "missed", 200).await?;
        cluster.nodes[2].is_released = receiver;
        cluster.nodes[2].start()?;
        cluster.ready().await?;
        same_hash_everywhere(&cluster).await?;
        ensure!(cluster.nodes[2].snapshots_received()? > 0, "it caught up without a snapshot");
        let log = cluster.nodes[2].process.as_ref().context("started")?.log();
        let line = log.lines().rfind(|it| it.contains(phrases::node::RECEIVING_SNAPSHOT));
        ensure!(line.context("a transfer")?.contains("Rows"), "{line:?}");
        let stores = cluster.nodes[2].data_dir().join("member/kv");
        for entry in std::fs::read_dir(stores)? {
            let name = entry?.file_name();
            ensure!(!name.to_string_lossy().contains("damaged"), "{name:?}");
        }
    }
    Ok(())
}
