//! Compares `KV.RangeStream` with etcd 3.7, and checks that a stalled stream holds little memory.

use std::fs;

use anyhow::{Context, Result, ensure};
use tonic::{Code, Status, Streaming};
use wire::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp,
    TxnRequest, request_op,
};

use crate::harness::{
    api::Api,
    cluster::{Cluster, Node},
    ctl,
    oracle::{Kind, Version},
};

/// Writes `count` keys below `k/`, `batch` of them per revision.
async fn fill(api: &mut Api, count: usize, batch: usize, value_bytes: usize) -> Result<()> {
    for first in (0..count).step_by(batch) {
        let put = |number: usize| {
            let (key, value) = (format!("k/{number:05}").into(), vec![b'v'; value_bytes].into());
            let put = PutRequest { key, value, ..Default::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        };
        let success = (first..count.min(first + batch)).map(put).collect();
        api.kv.txn(TxnRequest { success, ..Default::default() }).await?;
    }
    Ok(())
}

fn all() -> RangeRequest {
    RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

/// Merges a stream's responses, of which only the last may have more than keys. Keeps only the
/// revision of the header.
async fn merged(mut stream: Streaming<RangeStreamResponse>) -> Result<RangeResponse, Status> {
    let mut whole = RangeResponse::default();
    while let Some(message) = stream.message().await? {
        assert!(whole.header.is_none() && !whole.more && whole.count == 0);
        let mut part = message.range_response.unwrap_or_default();
        whole.kvs.append(&mut part.kvs);
        whole = RangeResponse { kvs: whole.kvs, ..part };
    }
    let header = whole.header.as_mut().expect("the last response has a header");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
    Ok(whole)
}

async fn outcome(
    node: &Node,
    request: &RangeRequest,
) -> Result<Result<RangeResponse, (Code, String)>> {
    let mut api = node.api()?;
    let read = async { merged(api.kv.range_stream(request.clone()).await?.into_inner()).await };
    Ok(read.await.map_err(|status| (status.code(), status.message().to_owned())))
}

fn requests() -> Vec<RangeRequest> {
    let point = |key: &'static str| RangeRequest { key: key.into(), ..Default::default() };
    let mut requests = vec![
        point("k/00007"),
        point("none"),
        point(""),
        RangeRequest { range_end: "\0".into(), ..point("k/01500") },
        RangeRequest { range_end: "a".into(), ..all() },
        RangeRequest { keys_only: true, serializable: true, ..all() },
        RangeRequest { count_only: true, limit: 3, revision: 9, ..all() },
        RangeRequest { limit: 1001, revision: 15, ..all() },
        RangeRequest { sort_order: 1, ..all() },
        RangeRequest { sort_order: 2, ..all() },
        RangeRequest { sort_order: 1, sort_target: 4, ..all() },
        RangeRequest { sort_order: 9, ..all() },
        RangeRequest { sort_target: 9, ..all() },
        RangeRequest { min_mod_revision: 1, ..all() },
        RangeRequest { max_create_revision: 1, ..all() },
    ];
    let limits = [-1, 0, 1, 1000, 2000, 2099, 2100, 2101];
    requests.extend(limits.map(|limit| RangeRequest { limit, ..all() }));
    requests.extend([-1, 2, 3, 14, 999].map(|revision| RangeRequest { revision, ..all() }));
    requests
}

#[tokio::test]
async fn streams_and_their_errors_match_etcd_3_7() -> Result<()> {
    let mut clusters = Vec::new();
    for kind in [Kind::Ours, Kind::Real37] {
        let cluster = Cluster::start(kind, 1, &["--bcrypt-cost=4"]).await?;
        let mut api = cluster.nodes[0].api()?;
        fill(&mut api, 2100, 100, 3).await?;
        api.kv.compact(CompactionRequest { revision: 3, physical: false }).await?;
        clusters.push(cluster);
    }
    let (ours, real) = (&clusters[0].nodes[0], &clusters[1].nodes[0]);
    assert_eq!(outcome(ours, &all()).await?.map(|it| it.kvs.len()), Ok(2100));
    for request in requests() {
        let (mine, theirs) = (outcome(ours, &request).await?, outcome(real, &request).await?);
        let brief = |it: Result<RangeResponse, _>| it.map(|it| (it.kvs.len(), it.count, it.more));
        ensure!(mine == theirs, "{request:?}: {:?}, not {:?}", brief(mine), brief(theirs));
    }
    for (command, succeeds) in [
        ("get k/ --prefix --stream", true),
        ("user add root:x", true),
        ("user grant-role root root", true),
        ("user add reader:x", true),
        ("role add r", true),
        ("role grant-permission r read k/01 --prefix", true),
        ("user grant-role reader r", true),
        ("auth enable", true),
        ("get k/01 --prefix --stream --user reader:x", true),
        ("get k/ --prefix --stream --user reader:x", false),
        ("get k/01 --prefix --stream", false),
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        let [mine, theirs] = [ours, real].map(|node| ctl::run(Version::V37, &node.url(), &words));
        let (mine, theirs) = (mine?, theirs?);
        assert_eq!(mine.code == 0, succeeds, "{command}: {}", mine.err);
        ensure!(mine.out == theirs.out, "{command}");
        let errors =
            [&mine.err, &theirs.err].map(|it| it.lines().find(|it| it.starts_with("Error")));
        assert_eq!((errors[0], errors[0].is_none()), (errors[1], succeeds), "{command}");
    }
    Ok(())
}

/// The process's anonymous memory, in MiB.
fn memory_mib(node: &Node) -> Result<u64> {
    let pid = node.process.as_ref().context("a process")?.pid();
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? / 1024)
}

/// Each client has its own connection and reads one message. Buffering their ranges would take
/// 512 MiB.
#[tokio::test]
async fn soak_stalled_streams_hold_little_memory_and_keep_their_revision() -> Result<()> {
    const KEYS: usize = 128;
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let (node, mut api) = (&cluster.nodes[0], cluster.nodes[0].api()?);
    fill(&mut api, KEYS, 4, 256 * 1024).await?;
    let expected = outcome(node, &all()).await?.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    let before = memory_mib(node)?;
    let mut stalled = Vec::new();
    for _ in 0..16 {
        let mut stream = node.api()?.kv.range_stream(all()).await?.into_inner();
        let first = stream.message().await?.and_then(|it| it.range_response).context("a page")?;
        stalled.push((first.kvs.len(), stream));
    }
    api.put("k/00127", "changed").await?;
    let revision = api.put("k/99999", "new").await?;
    let grown = memory_mib(node)?.saturating_sub(before);
    ensure!(grown < 64, "16 stalled streams took {grown} MiB");

    let (read, stream) = stalled.pop().context("a stream")?;
    let rest = merged(stream).await?;
    assert_eq!((rest.header, rest.count), (expected.header, i64::try_from(KEYS)?));
    ensure!(rest.kvs == expected.kvs[read..], "the stream shows a later write");

    api.kv.compact(CompactionRequest { revision, physical: true }).await?;
    let (_, stream) = stalled.pop().context("a stream")?;
    assert_eq!(merged(stream).await.map(drop).map_err(|it| it.code()), Err(Code::OutOfRange));
    Ok(())
}
