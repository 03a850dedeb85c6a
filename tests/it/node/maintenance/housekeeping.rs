//! Corruption checks between members, and automatic compaction.

use std::{ops::Bound, ops::ControlFlow, sync::Arc};

use anyhow::{Context, Result, ensure};
use backend::{Backend, Bucket, Options, WriteBatch};
use disk::RealDisk;
use wire::etcdserverpb::{CompactionRequest, DeleteRangeRequest};

use crate::harness::{
    child::Process,
    cluster::{Cluster, Node, READY},
    ctl,
    oracle::{Kind, Version},
    phrases, wait,
};

/// Changes a byte of the first row of a stopped member's key space.
fn damage(node: &Node) -> Result<()> {
    let disk: Arc<dyn disk::Disk> = Arc::new(RealDisk);
    let store = node.data_dir().join("member/kv/state.redb");
    let backend = Backend::open(disk, &store, Options::default())?;
    let mut row = None;
    backend.scan(Bucket::Key, Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
        row = Some((key.to_vec(), value.to_vec()));
        ControlFlow::Break(())
    })?;
    let (key, mut value) = row.context("a row")?;
    let letter = value.iter_mut().rev().find(|byte| **byte == b'v').context("a letter")?;
    *letter = b'w';
    let mut batch = WriteBatch::default();
    batch.put(Bucket::Key, key, value);
    backend.write(batch)?;
    backend.close()?;
    Ok(())
}

async fn filled(extra: &[&str]) -> Result<Cluster> {
    let cluster = Cluster::start(Kind::Ours, 3, extra).await?;
    let mut api = cluster.nodes[0].api()?;
    for number in 0..10 {
        api.put(&format!("k{number}"), "vvvvvvvv").await?;
    }
    Ok(cluster)
}

async fn alarm_is_raised(cluster: &Cluster, by: usize, member: u64) -> Result<()> {
    wait::until(READY, "the CORRUPT alarm is raised", async || {
        let listed = ctl::ok(Version::V35, &cluster.nodes[by].url(), &["alarm", "list"])?;
        let expected = format!("memberID:{member} alarm:CORRUPT").replace("memberID:0 ", "");
        ensure!(listed.trim() == expected, "{listed}");
        Ok(())
    })
    .await
}

async fn damage_a_follower(cluster: &mut Cluster) -> Result<usize> {
    let leader = cluster.leader().await?;
    let victim = (leader + 1) % 3;
    cluster.nodes[victim].stop()?;
    damage(&cluster.nodes[victim])?;
    cluster.nodes[victim].start()?;
    cluster.ready().await?;
    Ok(victim)
}

#[tokio::test]
async fn the_leader_finds_a_member_with_other_data_and_raises_the_alarm() -> Result<()> {
    let mut cluster =
        filled(&["--etcd-version=3.7", "--experimental-corrupt-check-time=300ms"]).await?;
    let quiet = ctl::ok(Version::V35, &cluster.endpoints(), &["alarm", "list"])?;
    ensure!(quiet.trim().is_empty(), "{quiet}");
    let victim = damage_a_follower(&mut cluster).await?;
    alarm_is_raised(&cluster, victim, cluster.id_of(victim, victim).await?).await?;
    let mut api = cluster.nodes[victim].api()?;
    let refused = api.put("k", "v").await.err().context("a refusal")?;
    assert_eq!(refused.message(), "etcdserver: corrupt cluster");
    Ok(())
}

#[tokio::test]
async fn the_leader_compares_what_a_compaction_left() -> Result<()> {
    let mut cluster = filled(&[
        "--etcd-version=3.5",
        "--experimental-compact-hash-check-enabled",
        "--experimental-compact-hash-check-time=300ms",
    ])
    .await?;
    damage_a_follower(&mut cluster).await?;
    let leader = cluster.leader().await?;
    let mut api = cluster.nodes[leader].api()?;
    api.kv.compact(CompactionRequest { revision: 8, physical: true }).await?;
    alarm_is_raised(&cluster, leader, 0).await
}

#[tokio::test]
async fn initial_corrupt_check_stops_a_divergent_member() -> Result<()> {
    let mut cluster = filled(&["--experimental-initial-corrupt-check"]).await?;
    let leader = cluster.leader().await?;
    let victim = (leader + 1) % 3;
    cluster.nodes[victim].stop()?;
    damage(&cluster.nodes[victim])?;
    cluster.nodes[victim].start()?;
    let process = cluster.nodes[victim].process.as_mut().context("it was started")?;
    let ended = process.wait(READY)?;
    ensure!(!ended.success() && process.log().contains("found data inconsistency"), "{ended}");
    Ok(())
}

#[tokio::test]
async fn a_member_with_other_data_that_starts_first_does_not_bar_the_majority() -> Result<()> {
    let mut cluster = filled(&["--experimental-initial-corrupt-check"]).await?;
    crate::crash::same_hash_everywhere(&cluster).await?;
    let passed = logged(&cluster, 2, CHECKED_FIRST);
    for node in &mut cluster.nodes {
        node.stop()?;
    }
    damage(&cluster.nodes[2])?;
    cluster.nodes[2].start()?;
    wait::until(READY, "it has started", async || {
        ensure!(logged(&cluster, 2, CHECKED_FIRST) > passed);
        Ok(())
    })
    .await?;
    cluster.nodes[0].start()?;
    cluster.nodes[1].start()?;
    cluster.ready().await?;
    ensure!(logged(&cluster, 0, phrases::node::NOT_CONTRADICTED) == 1);
    Ok(())
}

/// The messages that both implementations log after a successful periodic check and initial check.
const CHECKED: &str = "finished peer corruption check";
const CHECKED_FIRST: &str = "initial corruption checking passed; no corruption";

/// How often a node has logged `words`, across restarts.
fn logged(cluster: &Cluster, at: usize, words: &str) -> usize {
    let log = cluster.nodes[at].process.as_ref().map_or_default(Process::log);
    log.matches(words).count()
}

/// Each member in turn leads and checks the others, with deletions at the compacted revision and
/// above it.
#[tokio::test]
async fn members_of_both_kinds_find_nothing_wrong_with_each_other() -> Result<()> {
    let flags = ["--experimental-corrupt-check-time=200ms", "--experimental-initial-corrupt-check"];
    let kinds = [Kind::Ours, Kind::Real35, Kind::Ours];
    let mut cluster = Cluster::start_mixed(&kinds, &flags).await?;
    for leader in 0..3 {
        cluster.lead(leader).await?;
        let mut api = cluster.nodes[leader].api()?;
        let mut revision = 0;
        for number in 0..10 {
            revision = api.put(&format!("k{number}"), &format!("v{leader}")).await?;
        }
        let gone = DeleteRangeRequest { key: "k3".into(), ..Default::default() };
        api.kv.delete_range(gone).await?;
        api.kv.compact(CompactionRequest { revision: revision + 1, physical: true }).await?;
        api.put("k4", "v").await?;
        let before = logged(&cluster, leader, CHECKED);
        wait::until(READY, "two more checks", async || {
            let more = logged(&cluster, leader, CHECKED) - before;
            ensure!(more >= 2, "{more}");
            Ok(())
        })
        .await?;
        let alarms = ctl::ok(Version::V35, &cluster.nodes[leader].url(), &["alarm", "list"])?;
        ensure!(alarms.trim().is_empty(), "node {leader} is the leader: {alarms}");
    }
    // The initial check also works across implementations.
    for at in [0, 1] {
        let before = logged(&cluster, at, CHECKED_FIRST);
        cluster.nodes[at].stop()?;
        cluster.nodes[at].start()?;
        cluster.ready().await?;
        ensure!(
            logged(&cluster, at, CHECKED_FIRST) > before,
            "node {at} did not run the check first"
        );
    }
    Ok(())
}

#[tokio::test]
async fn periodic_compaction_keeps_the_configured_history() -> Result<()> {
    let flags = ["--auto-compaction-mode=periodic", "--auto-compaction-retention=1s"];
    let cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    let mut api = cluster.nodes[0].api()?;
    for _ in 0..5 {
        api.put("k", "v").await?;
    }
    wait::until(READY, "the history is compacted", || {
        let mut api = api.clone();
        async move {
            let (_, compacted) = api.hash_kv(0).await?;
            ensure!(compacted == 6, "{compacted}");
            anyhow::Ok(())
        }
    })
    .await
}
