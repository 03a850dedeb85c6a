//! Measures recovery from the loss of two of three data directories. It compares `etcd-manager
//! recover` with the manual procedure: `etcdutl snapshot restore` for each member, then a start. It
//! also measures how long an automatic recovery takes beyond `[recovery] after`.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use wire::etcdserverpb::{PutRequest, kv_client::KvClient};

use crate::{
    fill::Contents,
    managed::Managed,
    report::{self, median},
    servers::{self, Program, Servers},
};

/// Number of keys in the small cluster.
const FEW: u64 = 1000;
/// `[recovery] after` of the automatic recoveries.
const AFTER: Duration = Duration::from_secs(2);
/// The time limit of one attempt to write, and the pause after a failed one.
const WRITE_MAX: Duration = Duration::from_millis(250);
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// An automatic recovery that takes longer has failed.
const OUTAGE_MAX: Duration = Duration::from_secs(120);

/// Measures and prints `rounds` recoveries of a small cluster, and one of a `large` one.
pub(crate) async fn measure(stock: &Program, rounds: usize, large: Contents) -> Result<()> {
    let title = "two of three data dirs lost, to all members serving, s";
    report::comparison_header(title, Some(stock));
    for (contents, rounds) in [(Contents::plain(FEW), rounds), (large, 1)] {
        let keys = contents.keys;
        if keys == 0 {
            continue;
        }
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            report::progress(&format!("recovery {} of {rounds} with {keys} keys", round + 1));
            let (own, manual) = once(stock, contents).await?;
            ours.push(own);
            theirs.push(manual);
        }
        let longest = |times: &[Duration]| times.iter().max().copied().unwrap_or_default();
        let (most, most_manual) = (longest(&ours), longest(&theirs));
        let name = format!("{keys} keys, median of {rounds}");
        report::times(&name, median(ours), median(theirs));
        report::times(&format!("{keys} keys, longest"), most, most_manual);
    }
    let mut outages = Vec::new();
    for round in 0..rounds {
        report::progress(&format!("automatic recovery {} of {rounds}", round + 1));
        outages.push(automatic().await?.saturating_sub(AFTER));
    }
    if let Some(longest) = outages.iter().max().copied() {
        for (name, time) in
            [(&*format!("median of {rounds}"), median(outages)), ("longest", longest)]
        {
            let name = format!("automatic, loss to first write less `after`, {name}");
            report::compared(&name, time.as_secs_f64(), f64::NAN);
        }
    }
    Ok(())
}

/// The time from the loss of two data directories to the first successful write, with `mode = "auto"`.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn automatic() -> Result<Duration> {
    let after = AFTER.as_secs();
    let cluster = Managed::with(
        3,
        &format!("[recovery]\nmode = \"auto\"\nmax-loss = 10000\nafter = \"{after}s\"\n"),
    )?;
    let (url, members) = filled(&cluster, Contents::plain(FEW)).await?;
    let start = Instant::now();
    lose_majority(&cluster, &members)?;
    let write = async || {
        let put = PutRequest { key: "recovered".into(), ..PutRequest::default() };
        KvClient::new(servers::connect(&url).await?).put(put).await?;
        anyhow::Ok(())
    };
    while !matches!(timeout(WRITE_MAX, write()).await, Ok(Ok(()))) {
        ensure!(start.elapsed() < OUTAGE_MAX, "the cluster did not recover in {OUTAGE_MAX:?}");
        sleep(WRITE_PAUSE).await;
    }
    Ok(start.elapsed())
}

/// Starts the cluster and writes keys. Returns the first member's client URL, and the members as `status` lists them.
async fn filled(cluster: &Managed, contents: Contents) -> Result<(String, Vec<Value>)> {
    cluster.apply()?;
    let status: Value = serde_json::from_str(&cluster.run(&["status", "--output", "json"])?)?;
    let members = status["members"].as_array().context("members")?;
    let url = members[0]["client_urls"][0].as_str().context("a client URL")?;
    contents.fill(url, 0).await?;
    Ok((url.to_owned(), members.clone()))
}

/// Kills all members but the first, and deletes their data directories.
fn lose_majority(cluster: &Managed, members: &[Value]) -> Result<()> {
    for member in &members[1..] {
        let pid = member["pid"].as_i64().context("a pid")?;
        kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGKILL)?;
        let dir = member["data_dir"].as_str().context("a data dir")?;
        lose(&cluster.root().join(dir))?;
    }
    Ok(())
}

/// Times both methods on the same data.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn once(stock: &Program, contents: Contents) -> Result<(Duration, Duration)> {
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup.db");
    let cluster = Managed::new()?;
    let (url, members) = filled(&cluster, contents).await?;
    servers::save_snapshot(&url, &backup).await?;
    lose_majority(&cluster, &members)?;
    // Wait for the agent to notice the loss.
    let shown = || cluster.run(&["recover", "--dry-run"]);
    let is_seen = || shown().is_ok_and(|shown| shown.matches("  lost  ").count() == 2);
    ensure!((0..1000).any(|_| is_seen()), "the agent did not detect the loss");
    let start = Instant::now();
    let word = ["recover", "--yes", "--accept-loss", "any"];
    tokio::task::block_in_place(|| cluster.run(&word))?;
    let own = start.elapsed();
    if contents.keys > FEW {
        // The report's timeline shows where the time goes.
        report::progress(&cluster.run(&["report"])?);
    }
    drop(cluster);
    let start = Instant::now();
    let servers = Servers::restored(stock, &backup, 3).await?;
    let manual = start.elapsed();
    drop(servers);
    Ok((own, manual))
}

/// Deletes a data directory. Retries, because the node may be restarting.
#[expect(clippy::disallowed_methods, reason = "the benchmark simulates lost disks")]
pub(crate) fn lose(dir: &Path) -> Result<()> {
    for _ in 0..100 {
        if fs::remove_dir_all(dir).is_ok() {
            return Ok(());
        }
    }
    ensure!(!dir.exists(), "cannot remove {}", dir.display());
    Ok(())
}
