//! Measures the effect of a failed leader on the clients of the other two members. A frozen leader
//! is silent, like one whose host has lost power.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use tokio::{
    task::JoinSet,
    time::{interval, sleep, timeout},
};
use tonic::transport::Channel;
use wire::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};

use crate::{
    report::{self, median},
    servers::{self, Program, Servers},
};

/// The number of writers, and of readers, on each follower.
const CLIENTS: usize = 4;
/// How long the clients run before the kill.
const WARM_UP: Duration = Duration::from_secs(1);
/// After the kill, a new write starts at this interval until one succeeds.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// A failover that takes longer has failed.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

const ROWS: [&str; 2] = ["write pause", "longest wait of a request in flight"];

/// Measures `rounds` failovers of each program, alternately, and prints the medians and maximums.
pub(crate) async fn measure(stock: &Program, rounds: usize) -> Result<()> {
    compare(stock, rounds, Signal::SIGKILL, "kill -9 of the leader, s").await?;
    compare(stock, rounds, Signal::SIGSTOP, "a frozen leader, s").await
}

async fn compare(stock: &Program, rounds: usize, signal: Signal, title: &str) -> Result<()> {
    let (mut own, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        report::progress(&format!("failover {} of {rounds}", round + 1));
        theirs.push(once(stock, signal).await.context("stock etcd")?);
        own.push(once(&Program::Ours, signal).await.context("etcd-node")?);
    }
    report::comparison_header(title, Some(stock));
    for (row, name) in ROWS.iter().enumerate() {
        let column = |all: &[[Duration; 2]]| all.iter().map(|one| one[row]).collect::<Vec<_>>();
        let (own, theirs) = (column(&own), column(&theirs));
        let Some((&worst, &their_worst)) = own.iter().max().zip(theirs.iter().max()) else { break };
        report::times(&format!("{name}, median of {rounds}"), median(own), median(theirs));
        report::times(&format!("{name}, worst round"), worst, their_worst);
    }
    Ok(())
}

/// Signals the leader of a new cluster, and returns the figures of [`ROWS`].
async fn once(program: &Program, signal: Signal) -> Result<[Duration; 2]> {
    let servers = Servers::start(program, 3).await?;
    let leader = servers.leader().await?;
    let mut followers = Vec::new();
    for url in servers.urls().iter().filter(|url| **url != leader) {
        followers.push(KvClient::new(servers::connect(url).await?));
    }
    let killed = Arc::new(OnceLock::new());
    let mut clients = JoinSet::new();
    for kv in &followers {
        for is_writer in [true, false].repeat(CLIENTS) {
            clients.spawn(last_wait(kv.clone(), is_writer, Arc::clone(&killed)));
        }
    }
    sleep(WARM_UP).await;
    servers.signal(&leader, signal)?;
    let start = *killed.get_or_init(Instant::now);
    timeout(OUTAGE_MAX, first_write(&followers)).await.context("no write succeeded")?;
    let pause = start.elapsed();
    let waits = timeout(OUTAGE_MAX, clients.join_all()).await.context("a request hangs")?;
    Ok([pause, waits.into_iter().max().unwrap_or_default()])
}

/// Repeats a request until the kill. Returns the duration of the last one, successful or not.
async fn last_wait(
    mut kv: KvClient<Channel>,
    is_writer: bool,
    killed: Arc<OnceLock<Instant>>,
) -> Duration {
    loop {
        let start = Instant::now();
        if is_writer {
            drop(kv.put(put()).await);
        } else {
            drop(kv.range(RangeRequest { key: put().key, ..RangeRequest::default() }).await);
        }
        if killed.get().is_some() {
            return start.elapsed();
        }
    }
}

/// Returns when a new write succeeds. The writes overlap, so that no client timeout affects the
/// result.
async fn first_write(followers: &[KvClient<Channel>]) {
    let (mut writes, mut pace) = (JoinSet::new(), interval(WRITE_INTERVAL));
    for kv in followers.iter().cycle() {
        let mut kv = kv.clone();
        writes.spawn(async move { kv.put(put()).await.is_ok() });
        let succeeded = async {
            while !writes.join_next().await?.unwrap_or(false) {}
            Some(())
        };
        tokio::select! {
            Some(()) = succeeded => return,
            _ = pace.tick() => {}
        }
    }
}

fn put() -> PutRequest {
    PutRequest { key: "failover".into(), value: vec![0; 256].into(), ..PutRequest::default() }
}
