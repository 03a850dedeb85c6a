//! Concurrent large reads and watch responses wait for memory, all succeed, and return the memory afterwards.

use anyhow::{Context, Result, ensure};
use base::flags::CLIENT_MEMORY;
use bytes::Bytes;
use h2::RecvStream;
use tokio::{task::JoinSet, time::timeout};
use tonic::codegen::http::Request;
use wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, request_op::Request as Op, watch_request::RequestUnion,
};

use super::{call, log_of, memory::framed, raw};
use crate::harness::{
    cgroup::Cage,
    cluster::{Cluster, Node, READY},
    oracle::Kind,
    phrases, skip, wait,
};

const MIB: usize = 1024 * 1024;
/// Below the size that the allocator maps separately and always returns.
const VALUE_BYTES: usize = 100_000;
const WINDOW_BYTES: u32 = 1 << 30;

/// A way to read all values.
#[derive(Debug, Clone, Copy)]
enum Read {
    Range,
    Gateway,
    Txn,
    WritingTxn,
    Delete,
    /// These wait for a deletion, and then do not end.
    Watch,
    GatewayWatch,
}

impl Read {
    /// Returns the body once the response has started. The node may send `window` bytes of it.
    async fn start(self, url: &str, window: u32) -> Result<RecvStream> {
        let (key, range_end) = (Bytes::from("a"), Bytes::from("b"));
        let range =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
        let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
        let put = Op::RequestPut(PutRequest { key: "written".into(), ..Default::default() });
        let grpc = |method: &str, body| (format!("etcdserverpb.KV/{method}"), "grpc", body);
        let txn = |ops: Vec<Op>| {
            let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
            grpc("Txn", framed(&TxnRequest { success, ..Default::default() }))
        };
        let (path, kind, body) = match self {
            Self::Range => grpc("Range", framed(&range)),
            Self::Gateway => {
                ("v3/kv/range".to_owned(), "json", br#"{"key":"YQ==","range_end":"Yg=="}"#.to_vec())
            }
            Self::Txn => txn(vec![Op::RequestRange(range)]),
            Self::WritingTxn => txn(vec![put, Op::RequestRange(range)]),
            Self::Delete => grpc("DeleteRange", framed(&delete)),
            Self::Watch => {
                let DeleteRangeRequest { key, range_end, prev_kv } = delete;
                let create = WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
                let request_union = Some(RequestUnion::CreateRequest(create));
                (
                    "etcdserverpb.Watch/Watch".to_owned(),
                    "grpc",
                    framed(&WatchRequest { request_union }),
                )
            }
            Self::GatewayWatch => {
                let text =
                    br#"{"create_request":{"key":"YQ==","range_end":"Yg==","prev_kv":true}}"#;
                ("v3/watch".to_owned(), "json", text.to_vec())
            }
        };
        let stream = raw::connect_from([127, 0, 0, 2], url).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(WINDOW_BYTES);
        builder.max_frame_size(1 << 20);
        let (mut requests, connection) = builder.handshake::<_, Bytes>(stream).await?;
        tokio::spawn(async { drop(connection.await) });
        let request = Request::post(format!("{url}/{path}"))
            .header("content-type", format!("application/{kind}"))
            .body(())?;
        let (response, mut sender) = requests.send_request(request, false)?;
        sender.send_data(body.into(), true)?;
        Ok(response.await?.into_body())
    }

    /// Discards the response, and checks that it was large enough for all values.
    async fn finish(self, url: String, keys: usize) -> Result<()> {
        let (mut body, mut bytes) = (self.start(&url, WINDOW_BYTES).await?, 0);
        while let Some(chunk) = body.data().await {
            bytes += chunk?.len();
        }
        let each = if matches!(self, Self::Gateway) { VALUE_BYTES / 3 * 4 } else { VALUE_BYTES };
        ensure!(bytes > keys * each, "{self:?} returned {bytes} bytes");
        Ok(())
    }
}

async fn filled(limit_mib: usize, keys: usize, cage: Option<&Cage>) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    cluster.nodes[0].set_flag("--etcd-version", "3.7");
    // More cores allow more reads at once.
    let cores = ("GOMAXPROCS".to_owned(), "8".to_owned());
    cluster.nodes[0].start_in(&[(CLIENT_MEMORY.to_owned(), limit_mib.to_string()), cores])?;
    if let Some(cage) = cage {
        cage.take(cluster.nodes[0].process.as_ref().context("a process")?.pid())?;
    }
    cluster.ready().await?;
    let (mut api, value) = (cluster.nodes[0].api()?, "v".repeat(VALUE_BYTES));
    for key in 0..keys {
        api.put(&format!("a{key}"), &value).await?;
    }
    Ok(cluster)
}

fn status_mib(node: &Node, field: &str) -> Result<usize> {
    let pid = node.process.as_ref().context("a process")?.pid();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context("it has exited")?;
    Ok(line.trim_end_matches("kB").trim().parse::<usize>()? / 1024)
}

/// Runs `count` reads at once, while another client makes small calls.
async fn read_concurrently(node: &Node, kinds: &[Read], count: usize, keys: usize) -> Result<()> {
    let reads = kinds.iter().cycle().take(count).map(|read| read.finish(node.url(), keys));
    let (mut reads, mut other) = (reads.collect::<JoinSet<_>>(), node.api()?);
    while !reads.is_empty() {
        call(&mut other).await.context("a small call")?;
        timeout(READY * 4, reads.join_next()).await?.context("a read")???;
    }
    Ok(())
}

/// Deletes all keys under twelve watchers, and waits until each has the previous values.
async fn delete_under_watchers(node: &Node, kinds: &[Read], keys: usize) -> Result<()> {
    let mut watchers = JoinSet::new();
    for &kind in kinds.iter().cycle().take(12) {
        let mut body = kind.start(&node.url(), WINDOW_BYTES).await?;
        body.data().await.context("the watch is created")??;
        watchers.spawn(async move {
            let each = if matches!(kind, Read::Watch) { VALUE_BYTES } else { VALUE_BYTES / 3 * 4 };
            let mut bytes = 0;
            while bytes <= keys * each {
                bytes += body.data().await.with_context(|| format!("{kind:?} ended"))??.len();
            }
            anyhow::Ok(body)
        });
    }
    let (mut other, mut served) = (node.api()?, Vec::new());
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    other.kv.delete_range(delete).await?;
    while !watchers.is_empty() {
        call(&mut other).await.context("a small call")?;
        served.push(timeout(READY * 4, watchers.join_next()).await?.context("a watcher")???);
    }
    ensure!(served.iter().all(|body| !body.is_end_stream()));
    ensure!(!log_of(node)?.contains(phrases::node::TOO_MUCH_MEMORY));
    Ok(())
}

fn await_memory_below(node: &Node, mib: usize) -> Result<()> {
    wait::until_blocking(READY, "the memory is returned", || {
        let held = status_mib(node, "RssAnon:")?;
        ensure!(held < mib, "{held} MiB, expected less than {mib}");
        Ok(())
    })
}

#[tokio::test]
async fn concurrent_large_reads_stay_within_the_limit() -> Result<()> {
    let cluster = filled(32, 50, None).await?;
    let node = &cluster.nodes[0];
    let (peak, held) = (status_mib(node, "VmHWM:")?, status_mib(node, "RssAnon:")?);
    let kinds = [Read::Range, Read::Txn, Read::WritingTxn, Read::Gateway];
    read_concurrently(node, &kinds, 24, 50).await?;
    delete_under_watchers(node, &[Read::Watch, Read::Watch, Read::GatewayWatch], 50).await?;
    // The peak includes the backend's cache and newly loaded code.
    let growth = status_mib(node, "VmHWM:")?.saturating_sub(peak);
    ensure!(growth < 64, "the reads took {growth} MiB");
    await_memory_below(node, held + 20)
}

#[tokio::test]
async fn an_unread_response_gives_up_its_memory_to_a_waiting_call() -> Result<()> {
    // With its copy, one response exceeds the whole limit.
    let cluster = filled(32, 180, None).await?;
    let url = cluster.nodes[0].url();
    let mut unread = Read::Range.start(&url, 0).await?;
    timeout(READY, Read::Delete.finish(url.clone(), 180)).await??;
    ensure!(matches!(timeout(READY, unread.data()).await?, Some(Err(_))));
    Ok(())
}

#[tokio::test]
async fn soak_fifty_reads_of_200_mb_fit_in_2_gib() -> Result<()> {
    let Some(cage) = Cage::new(2048 * MIB) else {
        return Err(skip::unavailable(
            "the test needs root and a cgroup that limits memory and swap",
        ));
    };
    // The node enters the cgroup after it has started, so it is given the limit that it would derive.
    let cluster = filled(1024, 2000, Some(&cage)).await?;
    let node = &cluster.nodes[0];
    let held = status_mib(node, "RssAnon:")?;
    read_concurrently(node, &[Read::Range, Read::Txn, Read::Gateway], 50, 2000).await?;
    let peak = status_mib(node, "VmHWM:")?;
    ensure!(peak < held + 1024, "from {held} to {peak} MiB");
    await_memory_below(node, held + 100)
}

#[tokio::test]
async fn soak_twelve_watchers_of_a_deletion_of_100_mb_fit_in_1_gib() -> Result<()> {
    for kind in [Read::Watch, Read::GatewayWatch] {
        let Some(cage) = Cage::new(1024 * MIB) else {
            return Err(skip::unavailable(
                "the test needs root and a cgroup that limits memory and swap",
            ));
        };
        let cluster = filled(512, 1000, Some(&cage)).await?;
        let node = &cluster.nodes[0];
        let held = status_mib(node, "RssAnon:")?;
        delete_under_watchers(node, &[kind], 1000).await?;
        let peak = status_mib(node, "VmHWM:")?;
        ensure!(peak < held + 512, "{kind:?}: from {held} to {peak} MiB");
        await_memory_below(node, held + 50)?;
    }
    Ok(())
}
