//! A member whose key space is lost or damaged, but whose WAL is intact, copies the state from
//! another member and keeps its identity.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        child::Process,
        cluster::{Cluster, Node, READY},
        oracle::Kind,
        panics, phrases,
        safety::ensure_safety,
        wait,
    },
};

/// Compact the log early, so that the store cannot be rebuilt from the log alone.
const FLAGS: [&str; 2] = ["--snapshot-count=50", "--experimental-snapshot-catchup-entries=5"];
const PAGE_BYTES: usize = 4096;

/// Ways to damage the store file.
#[derive(Debug, Clone, Copy)]
enum Damage {
    Removed,
    /// The header page.
    Head,
    /// All pages after the header. Only reading the rows detects this.
    Pages,
    Cut,
}

fn damage(node: &Node, damage: Damage) -> Result<()> {
    let path = node.data_dir().join("member/kv/state.redb");
    // redb trusts some of the pages that it reads. The node then aborts, and its next start repairs it.
    panics::declare(panics::IN_REDB);
    let mut content = fs::read(&path)?;
    match damage {
        Damage::Removed => return Ok(fs::remove_file(path)?),
        Damage::Head => content[..PAGE_BYTES].fill(0),
        Damage::Pages => content[PAGE_BYTES..].fill(0x5a),
        Damage::Cut => content.truncate(content.len() / 2),
    }
    #[expect(clippy::disallowed_methods, reason = "damage on purpose")]
    Ok(fs::write(path, content)?)
}

/// Starts a node like a supervisor, restarting it up to `ends` times.
async fn start(node: &mut Node, ends: u32) -> Result<()> {
    node.start()?;
    let url = node.url();
    let mut ended = 0;
    wait::until(READY, "the member is there again", || {
        let mut again = || -> Result<()> {
            if !node.is_alive() {
                ended += 1;
                ensure!(ended <= ends, "the process exited");
                node.start()?;
            }
            Ok(())
        };
        let started = again();
        let api = node.api();
        let url = url.clone();
        async move {
            started?;
            api?.get("k0").await.with_context(|| url)
        }
    })
    .await?;
    Ok(())
}

async fn put(cluster: &Cluster, through: usize, keys: std::ops::Range<usize>) -> Result<()> {
    let api = cluster.nodes[through].api()?;
    for number in keys {
        let (key, value) = (format!("k{number}"), number.to_string());
        // The killed member may have been the leader.
        wait::until(READY, "a write", || {
            let (mut api, key, value) = (api.clone(), key.clone(), value.clone());
            async move { api.put(&key, &value).await }
        })
        .await?;
    }
    Ok(())
}

fn kept(data_dir: &Path) -> Result<usize> {
    let names = fs::read_dir(data_dir.join("member/kv"))?.map(|item| Ok(item?.file_name()));
    let names = names.collect::<Result<Vec<_>>>()?;
    Ok(names.iter().filter(|name| name.to_string_lossy().contains(".damaged-")).count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_or_damaged_key_space_comes_from_another_member() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &FLAGS).await?;
    put(&cluster, 0, 0..200).await?;
    let mut members = cluster.nodes[0].api()?.members().await?;
    members.sort_by_key(|member| member.id);
    let ways = [Damage::Head, Damage::Pages, Damage::Cut, Damage::Removed];
    for (round, how) in ways.into_iter().enumerate() {
        cluster.nodes[1].kill();
        damage(&cluster.nodes[1], how)?;
        // The others continue, so the copied state may be far beyond this member's log.
        put(&cluster, 0, round * 100..round * 100 + [0, 150, 3, 60][round]).await?;
        // Damaged pages are detected only when they are read, which makes the process exit.
        let ends = u32::from(matches!(how, Damage::Pages));
        start(&mut cluster.nodes[1], ends).await.with_context(|| format!("{how:?}"))?;
        cluster.ready().await?;
        same_hash_everywhere(&cluster).await.with_context(|| format!("{how:?}"))?;
    }
    let mut now = cluster.nodes[1].api()?.members().await?;
    now.sort_by_key(|member| member.id);
    ensure!(now == members, "{now:?}, and it was {members:?}");
    ensure!(kept(&cluster.nodes[1].data_dir())? == 3, "damaged files are kept");
    // After repeated damage, the member refuses to start.
    cluster.nodes[1].stop()?;
    damage(&cluster.nodes[1], Damage::Head)?;
    cluster.nodes[1].start()?;
    let process = cluster.nodes[1].process.as_mut().context("it was started")?;
    ensure!(process.wait(READY)?.code() == Some(1), "it runs");
    ensure!(process.log_tail().contains(phrases::node::CHECK_DISK), "{}", process.log_tail());
    Ok(())
}

/// Two of three members lose their key spaces. There is no quorum until they copy it from the
/// third, which is not a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_key_space_of_three_is_enough_while_the_logs_are_intact() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &FLAGS).await?;
    put(&cluster, 0, 0..120).await?;
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &cluster.nodes[..2] {
        damage(node, Damage::Removed)?;
    }
    // Both wait for a member that has the key space.
    cluster.nodes[0].start()?;
    cluster.nodes[1].start()?;
    wait::until(READY, "both have asked", || {
        let logs = cluster.nodes[..2].iter().map(|node| node.process.as_ref().map(Process::log));
        let logs: Vec<_> = logs.flatten().collect();
        async move {
            let asks = |log: &String| log.contains(phrases::node::COPYING_KEY_SPACE);
            ensure!(logs.iter().all(asks), "not yet");
            Ok(())
        }
    })
    .await?;
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    let mut api = cluster.nodes[0].api()?;
    let found = api.get("k119").await?;
    ensure_safety!(found.kvs.len() == 1 && found.kvs[0].value == b"119"[..], "{found:?}");
    same_hash_everywhere(&cluster).await
}

/// Stock etcd cannot provide a key space, so the member exits and logs the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_key_space_is_reported_if_all_peers_are_stock_etcd() -> Result<()> {
    let kinds = [Kind::Ours, Kind::Real34, Kind::Real35];
    let mut cluster = Cluster::start_mixed(&kinds, &["--snapshot-count=50"]).await?;
    put(&cluster, 1, 0..120).await?;
    cluster.nodes[0].stop()?;
    damage(&cluster.nodes[0], Damage::Head)?;
    cluster.nodes[0].start()?;
    let process = cluster.nodes[0].process.as_mut().context("it was started")?;
    ensure!(process.wait(READY)?.code() == Some(1), "it runs");
    let log = process.log_tail();
    ensure!(log.contains(phrases::node::NO_KEY_SPACE_SOURCE) && log.contains("404"), "{log}");
    let store = cluster.nodes[0].data_dir().join("member/kv/state.redb");
    ensure!(store.exists(), "nothing replaces it, so it must stay");
    Ok(())
}
