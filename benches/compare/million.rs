//! Measures one node with many keys, with or without leases: memory, restart, counting, snapshots,
//! lease revocation, and the effect of large reads on writes.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    TxnRequest, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op::Request,
};

use crate::{
    calls::key,
    load::VALUE_BYTES,
    report,
    servers::{self, Servers},
};

/// Keys per transaction. etcd allows 128 operations.
const BATCH: u64 = 100;
/// Concurrent transactions.
const WRITERS: u64 = 16;
/// Number of clients that repeat a large read, and the keys per read.
const READERS: usize = 4;
const KEYS_READ: i64 = 200_000;
/// How long one client puts alongside the readers. Each reader gets several responses in this time.
const PUTTING: Duration = Duration::from_secs(10);
/// Pause between puts. Without it, most puts would fall into a bursty server's fast periods.
const PUT_INTERVAL: Duration = Duration::from_millis(20);
/// Repetitions of each count or limit request.
const ASKED: u32 = 20;

/// Extracts one printed figure from the results.
type Figure = fn(&Seen) -> f64;

/// The results for one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen {
    fill: Duration,
    rss_bytes: u64,
    restart: Duration,
    restarted_rss_bytes: u64,
    /// Time to count all keys.
    count: Duration,
    /// Time to read the first ten keys.
    limit: Duration,
    /// 95th percentile of put latency during large reads.
    put: Duration,
    snapshot: Duration,
    snapshot_bytes: u64,
    /// Time to revoke all leases sequentially. `None` without leases.
    revoke: Option<Duration>,
}

/// Fills a node with `keys` keys on `leases` leases (0 for none), kills and restarts it, and saves
/// a snapshot.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn measure(program: &Path, keys: u64, leases: u64) -> Result<Seen> {
    let mut servers = Servers::start(program, 1).await?;
    let start = Instant::now();
    let url = servers.urls[0].clone();
    let mut lease = LeaseClient::new(servers::connect(&url).await?);
    for id in 1..=i64::try_from(leases)? {
        lease.lease_grant(LeaseGrantRequest { ttl: 3600, id }).await?;
    }
    fill(&url, keys, leases).await?;
    let fill = start.elapsed();
    let rss_bytes = servers.rss_bytes()?;
    // etcd 3.5.0 to 3.5.2 may lose the last write if they are killed right after it.
    KvClient::new(servers::connect(&url).await?).put(rewrite()).await?;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let start = Instant::now();
    servers.restart().await?;
    let restart = start.elapsed();
    let restarted_rss_bytes = servers.rss_bytes()?;
    let count = ask(&url, keys, RangeRequest { count_only: true, ..all() }).await?;
    let limit = ask(&url, keys, RangeRequest { limit: 10, ..all() }).await?;
    let start = Instant::now();
    let mut maintenance = MaintenanceClient::new(servers::connect(&url).await?);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut snapshot_bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        snapshot_bytes += u64::try_from(chunk.blob.len())?;
    }
    let snapshot = start.elapsed();
    let put = put_beside_readers(&url).await?;
    let start = Instant::now();
    let mut lease = LeaseClient::new(servers::connect(&url).await?);
    for id in 1..=i64::try_from(leases)? {
        lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    }
    let revoke = (leases > 0).then(|| start.elapsed());
    Ok(Seen {
        fill,
        rss_bytes,
        restart,
        restarted_rss_bytes,
        count,
        limit,
        put,
        snapshot,
        snapshot_bytes,
        revoke,
    })
}

/// A put that adds no key.
fn rewrite() -> PutRequest {
    PutRequest { key: key(0).into(), value: "v".into(), ..Default::default() }
}

fn all() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }
}

/// The mean latency of a request whose response counts all keys.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn ask(url: &str, keys: u64, request: RangeRequest) -> Result<Duration> {
    let mut kv = KvClient::new(servers::connect(url).await?);
    let start = Instant::now();
    for _ in 0..ASKED {
        let counted = kv.range(request.clone()).await?.into_inner().count;
        ensure!(counted == i64::try_from(keys)?, "only {counted} of {keys} keys exist");
    }
    Ok(start.elapsed() / ASKED)
}

async fn put_beside_readers(url: &str) -> Result<Duration> {
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..READERS {
        let kv = KvClient::new(servers::connect(url).await?);
        let mut kv = kv.max_decoding_message_size(usize::MAX);
        readers.spawn(async move {
            loop {
                let request = RangeRequest { limit: KEYS_READ, serializable: true, ..all() };
                if let Err(status) = kv.range(request).await {
                    return status;
                }
            }
        });
    }
    // Use a separate runtime, because this one's workers are busy decoding the readers' responses.
    let url = url.to_owned();
    let writer = tokio::task::spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(puts(&url))
    });
    let mut took = writer.await??;
    if let Some(ended) = readers.try_join_next() {
        bail!("a reader was refused: {}", ended?);
    }
    took.sort_unstable();
    Ok(took[took.len() * 95 / 100])
}

/// The latency of each put.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn puts(url: &str) -> Result<Vec<Duration>> {
    let mut kv = KvClient::new(servers::connect(url).await?);
    let (mut took, end) = (Vec::new(), Instant::now() + PUTTING);
    while Instant::now() < end {
        tokio::time::sleep(PUT_INTERVAL).await;
        let start = Instant::now();
        kv.put(rewrite()).await?;
        took.push(start.elapsed());
    }
    Ok(took)
}

/// Puts `keys` keys, spread over `leases` leases.
pub(crate) async fn fill(url: &str, keys: u64, leases: u64) -> Result<()> {
    let write = |writer| tokio::spawn(write(url.to_owned(), (writer, keys), leases));
    let writers: Vec<_> = (0..WRITERS).map(write).collect();
    for writer in writers {
        writer.await??;
    }
    Ok(())
}

async fn write(url: String, (writer, keys): (u64, u64), leases: u64) -> Result<()> {
    let mut kv = KvClient::new(servers::connect(&url).await?);
    let value = bytes::Bytes::from(vec![b'v'; VALUE_BYTES]);
    for batch in (writer * BATCH..keys).step_by(usize::try_from(WRITERS * BATCH)?) {
        let put = |number| {
            let (key, value) = (key(number).into(), value.clone());
            let lease = number.checked_rem(leases).map_or(0, |at| at + 1);
            let lease = i64::try_from(lease).unwrap_or(0);
            let put = Request::RequestPut(PutRequest { key, value, lease, ..Default::default() });
            RequestOp { request: Some(put) }
        };
        let success = (batch..keys.min(batch + BATCH)).map(put).collect();
        kv.txn(TxnRequest { success, ..Default::default() }).await.context("fill")?;
    }
    Ok(())
}

/// Prints the results of both servers and their ratios.
pub(crate) fn print((keys, leases): (u64, u64), ours: Seen, real: Option<(&str, Seen)>) {
    let mut rows: Vec<(&str, Figure)> = vec![
        ("filled with transactions of 100 puts, s", |seen| seen.fill.as_secs_f64()),
        ("RSS after that, MiB", |seen| mib(seen.rss_bytes)),
        ("kill to the first linearizable read after a start, s", |seen| seen.restart.as_secs_f64()),
        ("RSS after that, MiB", |seen| mib(seen.restarted_rss_bytes)),
        ("a count of all keys, ms", |seen| milliseconds(seen.count)),
        ("the first 10 of all keys, ms", |seen| milliseconds(seen.limit)),
        ("a put beside 4 clients that read 200,000 keys, p95, ms", |seen| milliseconds(seen.put)),
        ("snapshot save, s", |seen| seen.snapshot.as_secs_f64()),
        ("its size, MiB", |seen| mib(seen.snapshot_bytes)),
    ];
    let against = real.map_or("", |(against, _)| against);
    if leases > 0 {
        let seconds: Figure = |seen| seen.revoke.unwrap_or_default().as_secs_f64();
        rows.push(("all leases revoked, one after another, s", seconds));
    }
    let on = if leases > 0 { format!(" on {leases} leases") } else { String::new() };
    report::row_of(&[&format!("one node, {keys} keys{on}"), "ours", against, "ratio"]);
    report::row_of(&["---"; 4]);
    for (name, figure) in rows {
        let ours = figure(&ours);
        let (theirs, ratio) = match &real {
            Some((_, real)) => {
                (format!("{:.2}", figure(real)), format!("{:.2}", ours / figure(real)))
            }
            None => (String::new(), String::new()),
        };
        report::row_of(&[name, &format!("{ours:.2}"), &theirs, &ratio]);
    }
}

fn milliseconds(time: Duration) -> f64 {
    1000.0 * time.as_secs_f64()
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn mib(bytes: u64) -> f64 {
    bytes as f64 / 1_048_576.0
}
