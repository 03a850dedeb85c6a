//! Sends SIGKILL at random moments during writes. No acknowledged write may be lost, revisions
//! never decrease, and all members agree afterwards. SIGKILL cannot reveal a missing sync, so
//! `power`, `steps` and `machine` simulate power loss.

mod machine;
mod managed;
mod power;
pub(crate) mod register;
mod replay;
mod steps;
pub(crate) mod writers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use crate::harness::{
    cluster::{Cluster, Node, READY},
    oracle::Kind,
    safety::ensure_safety,
    soak, wait,
};
use writers::Writers;

/// The members killed in a round.
#[derive(Debug, Clone, Copy)]
enum Victim {
    One(usize),
    Leader,
    All,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_nodes_are_killed() -> Result<()> {
    let (seed, mut random) = soak::random();
    // Snapshot and purge the log every few hundred entries, so that restarts exercise both.
    let flags = ["--snapshot-count=500", "--heartbeat-interval=50", "--election-timeout=500"];
    let mut cluster = Cluster::start(Kind::Ours, 3, &flags).await?;
    let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    let writers = Writers::start(&urls, 6)?;
    let rounds = soak::rounds(8, 50);
    for round in 0..rounds {
        writers.acknowledged_more(random.random_range(1..120)).await?;
        // Each kind once, then at random.
        let victim = match if round < 3 { round } else { random.random_range(0..5) } {
            0 | 3 => Victim::One(random.random_range(0..3)),
            1 | 4 => Victim::Leader,
            _ => Victim::All,
        };
        kill_and_restart(&mut cluster, victim).await?;
        writers.check_so_far().await.map_err(|error| {
            error.context(format!("seed {seed}, round {round}, victim {victim:?}"))
        })?;
    }
    cluster.ready().await?;
    let acknowledged = writers.stop().await?;
    ensure!(acknowledged.len() > rounds, "too few writes: {}", acknowledged.len());
    writers::all_there(&urls, &acknowledged).await?;
    same_hash_everywhere(&cluster).await
}

async fn kill_and_restart(cluster: &mut Cluster, victim: Victim) -> Result<()> {
    let victims = match victim {
        Victim::One(at) => vec![at],
        Victim::Leader => vec![cluster.leader().await?],
        Victim::All => vec![0, 1, 2],
    };
    for &at in &victims {
        cluster.nodes[at].kill();
    }
    for &at in &victims {
        cluster.nodes[at].start()?;
    }
    cluster.ready().await
}

/// Checks that all running members have the same `HashKV` at one revision.
pub(crate) async fn same_hash_everywhere(cluster: &Cluster) -> Result<()> {
    let running = || cluster.nodes.iter().filter(|node| node.process.is_some());
    let mut first = running().next().context("a running member")?.api()?;
    let revision = first.get("health").await?.header.map_or(0, |header| header.revision);
    let mut hashes = Vec::new();
    for node in running() {
        let api = node.api()?;
        let hash =
            wait::until(READY.min(Duration::from_secs(20)), "the member has the revision", || {
                let mut api = api.clone();
                async move { api.hash_kv(revision).await }
            })
            .await?;
        hashes.push(hash);
    }
    ensure_safety!(
        hashes.windows(2).all(|pair| pair[0] == pair[1]),
        "HashKV({revision}): {hashes:?}"
    );
    Ok(())
}
