//! Simulates power loss during writes: nodes are killed, and their disks lose all or a random part
//! of the unsynced data. SIGKILL alone cannot reveal a missing sync, because the page cache
//! outlives the process.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lossy::Loss;
use rand::{RngExt, rngs::StdRng};
use wire::etcdserverpb::CompactionRequest;

use super::{
    same_hash_everywhere,
    writers::{self, Progress, Writers},
};
use crate::harness::{
    api::Api,
    cluster::{Cluster, Node},
    note,
    oracle::Kind,
    soak,
};

const ROUNDS: usize = 20;
/// Snapshots every fifty entries and keeps only ten for slow followers. Keeps as few WAL segments
/// as possible, so that they are recycled.
pub(super) const FLAGS: [&str; 6] = [
    "--snapshot-count=50",
    "--experimental-snapshot-catchup-entries=10",
    "--max-wals=1",
    "--max-snapshots=1",
    "--heartbeat-interval=50",
    "--election-timeout=500",
];
/// About sixty values of this size fill a WAL segment.
pub(super) const BULK_BYTES: usize = 1024 * 1024;
/// Number of ordinary writes per large value.
const BULK_AFTER: u64 = 30;

/// The members that lose power in a round.
#[derive(Debug, Clone, Copy)]
enum Victim {
    One(usize),
    Leader,
    All,
    /// Stays down until it needs a snapshot, and loses power again while catching up.
    Behind(usize),
}

impl Victim {
    /// Each kind once, then at random.
    fn choose(round: usize, random: &mut StdRng) -> Self {
        match if round < 4 { round } else { random.random_range(0..4) } {
            0 => Self::One(random.random_range(0..3)),
            1 => Self::Leader,
            2 => Self::Behind(random.random_range(0..3)),
            _ => Self::All,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_on_power_loss() -> Result<()> {
    let (seed, mut random) = soak::random();
    let (mut cluster, urls) = start(&FLAGS).await?;
    let writers = Writers::start(&urls, 4)?;
    let bulk = tokio::spawn(fill(urls.clone(), writers.progress()));
    let mut lost = Loss::default();
    for round in 0..ROUNDS {
        // Continue until some data was lost, because a cut may find everything synced.
        if round >= soak::rounds(6, ROUNDS) && lost.sectors > 0 {
            break;
        }
        writers.acknowledged_more(random.random_range(1..60)).await?;
        let victim = Victim::choose(round, &mut random);
        let context = || format!("seed {seed}, round {round}, victim {victim:?}");
        lost += cut_and_restart(&mut cluster, victim, &writers, &mut random)
            .await
            .with_context(context)?;
        writers.check_so_far().await.with_context(context)?;
    }
    cluster.ready().await?;
    let acknowledged = writers.stop().await?;
    let puts = bulk.await??;
    note(&format!("{lost:?}, {puts} large puts, {} small", acknowledged.len()));
    ensure!(acknowledged.len() > ROUNDS, "too few writes: {}", acknowledged.len());
    ensure!(lost.sectors > 0, "no power cut discarded any data: {lost:?}");
    writers::all_there(&urls, &acknowledged).await?;
    same_hash_everywhere(&cluster).await
}

/// Starts three members, each on its own lossy disk.
async fn start(flags: &[&str]) -> Result<(Cluster, Vec<String>)> {
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], flags)?;
    for node in &mut cluster.nodes {
        node.make_disk_lossy()?;
        node.start()?;
    }
    cluster.ready().await?;
    let urls = cluster.nodes.iter().map(Node::url).collect();
    Ok((cluster, urls))
}

async fn cut_and_restart(
    cluster: &mut Cluster,
    victim: Victim,
    writers: &Writers,
    random: &mut StdRng,
) -> Result<Loss> {
    let victims = match victim {
        Victim::One(at) | Victim::Behind(at) => vec![at],
        Victim::Leader => vec![cluster.leader().await?],
        Victim::All => vec![0, 1, 2],
    };
    for &at in &victims {
        cluster.nodes[at].kill();
    }
    let mut lost = Loss::default();
    for &at in &victims {
        lost += cluster.nodes[at].cut_power(random.random())?;
    }
    if let Victim::Behind(at) = victim {
        writers.acknowledged_more(80).await?;
        cluster.nodes[at].start()?;
        writers.acknowledged_more(random.random_range(1..60)).await?;
        lost += cluster.nodes[at].cut_power(random.random())?;
    }
    for &at in &victims {
        cluster.nodes[at].start()?;
    }
    cluster.ready().await?;
    Ok(lost)
}

/// Fills WAL segments by overwriting one key with large values, and compacts the history.
async fn fill(urls: Vec<String>, writers: Progress) -> Result<u64> {
    let value = "x".repeat(BULK_BYTES);
    let mut puts = 0;
    while !writers.is_over() {
        for url in &urls {
            let mut api = Api::with_timeout(url, Duration::from_secs(3))?;
            let Ok(revision) = api.put("bulk", &value).await else { continue };
            puts += 1;
            if puts % 8 == 0 {
                // If this fails, the next compaction covers it.
                drop(api.kv.compact(CompactionRequest { revision, physical: false }).await);
            }
            writers.acknowledged_more(BULK_AFTER).await?;
        }
    }
    Ok(puts)
}
