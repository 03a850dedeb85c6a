//! Simulates power loss at chosen steps. A single member is killed before its n-th disk write or
//! sync, during startup and while WAL segments are filled, cut, recycled and purged.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use lossy::Loss;
use rand::RngExt;
use wire::etcdserverpb::CompactionRequest;

use super::power::{BULK_BYTES, FLAGS};
use crate::harness::{
    api::Api,
    child::Process,
    cluster::{Cluster, Node, READY},
    note,
    oracle::Kind,
    panics, phrases,
    safety::{broken, ensure_safety},
    soak, wait,
};

/// Number of startup rounds, and the number of disk steps in a first and a later start.
const STARTS: usize = 12;
const FIRST_STEPS: u64 = 52;
const LATER_STEPS: u64 = 16;
/// Number of runs under load, and the maximum steps of each. One segment takes about 300 steps.
const LIVES: usize = 6;
const LIFETIME_STEPS: u64 = 700;

/// Kills a single member at a random step of its first start, and of later starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_starts_after_a_power_cut_at_any_step_of_a_start() -> Result<()> {
    let (seed, mut random) = soak::random();
    let mut lost = Loss::default();
    for round in 0..STARTS {
        let (first, later) =
            (random.random_range(1..=FIRST_STEPS), random.random_range(1..=LATER_STEPS));
        let context = || format!("seed {seed}, round {round}, steps {first} and {later}");
        let mut cluster = Cluster::prepare(&[Kind::Ours], &FLAGS)?;
        cluster.nodes[0].make_disk_lossy()?;
        let mut keys = Vec::new();
        for step in [first, later, later] {
            let node = &mut cluster.nodes[0];
            node.start_to_die_at(step)?;
            node.await_death().with_context(context)?;
            lost += node.cut_power(random.random())?;
            node.start()?;
            cluster.ready().await.with_context(context)?;
            let node = &mut cluster.nodes[0];
            let mut api = node.api()?;
            keys.push(format!("k{}", keys.len()));
            api.put(&keys[keys.len() - 1], "v").await?;
            for key in &keys {
                let found = api.get(key).await?.kvs;
                ensure_safety!(found.len() == 1, "{}: {key} is lost", context());
            }
            lost += node.cut_power(random.random())?;
        }
    }
    note(&format!("{lost:?}"));
    ensure!(lost.sectors > 0 && lost.names > 0, "no power cut discarded any data: {lost:?}");
    Ok(())
}

/// Tests the harness itself: it must detect a member that does not sync.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_syncs_a_power_cut_loses_what_was_acknowledged() -> Result<()> {
    panics::declare(panics::IN_REDB);
    for seed in 0..20 {
        let mut cluster = Cluster::prepare(&[Kind::Ours], &["--unsafe-no-fsync"])?;
        cluster.nodes[0].make_disk_lossy()?;
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        let mut api = cluster.nodes[0].api()?;
        for number in 0..20 {
            api.put(&format!("k{number}"), "v").await?;
        }
        let lost = cluster.nodes[0].cut_power(seed)?;
        ensure!(lost.sectors_at_stake > 0, "expected unsynced sectors without fsync");
        cluster.nodes[0].start()?;
        let node = &cluster.nodes[0];
        let kept = wait::until(READY, "the node refuses to start, or serves", || kept(node))
            .await
            .with_context(|| node.process.as_ref().map_or_default(Process::log_tail))?;
        if kept < 20 {
            return Ok(());
        }
    }
    anyhow::bail!("a member that does not sync lost no data in twenty power cuts")
}

/// Counts the surviving keys out of twenty. Returns zero if the member refuses to start.
async fn kept(node: &Node) -> Result<usize> {
    let log = node.process.as_ref().map_or_default(Process::log);
    // redb panics if its file is inconsistent.
    if log.contains(phrases::node::START_FAILED) || log.contains("panicked") {
        return Ok(0);
    }
    let mut api = node.api()?;
    let mut kept = 0;
    for number in 0..20 {
        kept += api.get(&format!("k{number}")).await?.kvs.len();
    }
    Ok(kept)
}

/// The number and revision of each key's newest acknowledged write.
type Newest = BTreeMap<String, (u64, i64)>;

/// Kills a single member at a random step during large writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_by_a_power_cut_at_any_step() -> Result<()> {
    let (seed, mut random) = soak::random();
    let mut lost = Loss::default();
    let mut cluster = Cluster::prepare(&[Kind::Ours], &FLAGS)?;
    cluster.nodes[0].make_disk_lossy()?;
    let (mut newest, mut number) = (Newest::new(), 0);
    for lifetime in 0..LIVES {
        let steps = random.random_range(100..=LIFETIME_STEPS);
        let context = || format!("seed {seed}, life {lifetime}, step {steps}");
        let node = &mut cluster.nodes[0];
        node.start_to_die_at(steps)?;
        write_until_it_dies(node, &mut newest, &mut number).await.with_context(context)?;
        lost += node.cut_power(random.random())?;
        node.start()?;
        cluster.ready().await.with_context(context)?;
        let node = &mut cluster.nodes[0];
        check(&mut node.api()?, &newest).await.with_context(context)?;
        lost += node.cut_power(random.random())?;
    }
    note(&format!("{lost:?}, {number} large puts"));
    ensure!(lost.sectors > 0, "no power cut discarded any data: {lost:?}");
    Ok(())
}

async fn write_until_it_dies(node: &mut Node, newest: &mut Newest, number: &mut u64) -> Result<()> {
    let mut api = Api::with_timeout(&node.url(), Duration::from_secs(3))?;
    let filling = "x".repeat(BULK_BYTES);
    while node.is_alive() {
        *number += 1;
        let key = format!("k{}", *number % 3);
        let Ok(revision) = api.put(&key, &format!("{number} {filling}")).await else {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        newest.insert(key, (*number, revision));
        if number.is_multiple_of(16) {
            // If this fails, the next compaction covers it.
            drop(api.kv.compact(CompactionRequest { revision, physical: false }).await);
        }
    }
    node.await_death()
}

/// Checks that each key has its newest acknowledged write, or a later unacknowledged one.
async fn check(api: &mut Api, newest: &Newest) -> Result<()> {
    for (key, (number, revision)) in newest {
        let found = api.get(key).await?.kvs;
        let found = found.first().ok_or_else(|| broken(&format!("{key} is lost")))?;
        let text = String::from_utf8_lossy(&found.value);
        let found_number: u64 = text.split(' ').next().unwrap_or_default().parse()?;
        let same = (found_number, found.mod_revision) == (*number, *revision);
        let later = found_number > *number && found.mod_revision > *revision;
        ensure_safety!(
            same || later,
            "{key}: acknowledged {number} at {revision}, found {found_number} at {}",
            found.mod_revision
        );
        ensure_safety!(found.value.len() > BULK_BYTES, "{key} is cut short");
    }
    Ok(())
}
