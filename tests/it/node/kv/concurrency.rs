//! Runs many concurrent clients on all members. Responses, watch events and the final state must be
//! the same for etcd-node, stock and mixed clusters, except for revisions that depend on ordering.

use anyhow::{Context, Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use wire::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        WatchCreateRequest, WatchRequest, compare, request_op, response_op, watch_request,
    },
    mvccpb::{KeyValue, event::EventType},
};

use crate::harness::{api::Api, cluster::Cluster, oracle::Kind};

const CLIENTS: usize = 9;
const CALLS: usize = 60;
/// How often each client increments the shared counter.
const COUNTS: usize = 15;

/// The results that must not depend on ordering.
#[derive(Debug, PartialEq)]
struct Observed {
    answers: Vec<Vec<String>>,
    reported: Vec<Vec<String>>,
    left: Vec<String>,
    /// Total number of revisions created.
    revisions: i64,
}

fn row(kv: &KeyValue) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}={} version {}", text(&kv.key), text(&kv.value), kv.version)
}

fn rows(kvs: &[KeyValue]) -> String {
    kvs.iter().map(row).collect::<Vec<_>>().join(", ")
}

fn put(key: &str, value: &str) -> PutRequest {
    let (key, value) = (key.as_bytes().to_vec(), value.as_bytes().to_vec());
    PutRequest { key: key.into(), value: value.into(), prev_kv: true, ..PutRequest::default() }
}

fn range(prefix: &str) -> RangeRequest {
    let (key, range_end) = (prefix.as_bytes().to_vec(), end_of(prefix));
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

/// The range end for a prefix that ends with `/`.
fn end_of(prefix: &str) -> Vec<u8> {
    prefix.replace('/', "0").into_bytes()
}

fn is_version(key: &str, version: i64) -> Compare {
    Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Version.into(),
        key: key.as_bytes().to_vec().into(),
        target_union: Some(compare::TargetUnion::Version(version)),
        ..Compare::default()
    }
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Makes one random call on the client's own keys.
async fn call(api: &mut Api, prefix: &str, random: &mut StdRng) -> Result<String> {
    let key = format!("{prefix}{}", random.random_range(0..5));
    let value = format!("{}", random.random_range(0..1000));
    Ok(match random.random_range(0..5) {
        0 | 1 => {
            let answer = api.kv.put(put(&key, &value)).await?.into_inner();
            format!("put {:?}", answer.prev_kv.as_ref().map(row))
        }
        2 => {
            let answer = api.kv.range(range(prefix)).await?.into_inner();
            format!("range {} of {}", rows(&answer.kvs), answer.count)
        }
        3 => {
            let request = DeleteRangeRequest {
                key: key.into_bytes().into(),
                prev_kv: true,
                ..DeleteRangeRequest::default()
            };
            let answer = api.kv.delete_range(request).await?.into_inner();
            format!("delete {} {}", answer.deleted, rows(&answer.prev_kvs))
        }
        _ => {
            let request = TxnRequest {
                compare: vec![is_version(&key, 0)],
                success: vec![op(request_op::Request::RequestPut(put(&key, &value)))],
                failure: vec![op(request_op::Request::RequestRange(range(prefix)))],
            };
            let answer = api.kv.txn(request).await?.into_inner();
            let read = answer.responses.iter().find_map(|it| match &it.response {
                Some(response_op::Response::ResponseRange(read)) => Some(rows(&read.kvs)),
                _ => None,
            });
            format!("txn {} {read:?}", answer.succeeded)
        }
    })
}

/// Increments the shared counter with compare-and-swap.
async fn count_up(api: &mut Api) -> Result<()> {
    loop {
        let read = api.kv.range(RangeRequest { key: "n".into(), ..RangeRequest::default() });
        let read = read.await?.into_inner();
        let (version, number) = read.kvs.first().map_or((0, 0), |kv| {
            (kv.version, String::from_utf8_lossy(&kv.value).parse().unwrap_or(-1_i64))
        });
        let next = put("n", &(number + 1).to_string());
        let request = TxnRequest {
            compare: vec![is_version("n", version)],
            success: vec![op(request_op::Request::RequestPut(next))],
            failure: Vec::new(),
        };
        if api.kv.txn(request).await?.into_inner().succeeded {
            return Ok(());
        }
    }
}

async fn client(mut api: Api, number: usize) -> Result<Vec<String>> {
    let mut random = StdRng::seed_from_u64(number as u64);
    let prefix = format!("c{number}/");
    let mut answers = Vec::new();
    for at in 0..CALLS {
        answers.push(call(&mut api, &prefix, &mut random).await?);
        if at % (CALLS / COUNTS) == 0 {
            count_up(&mut api).await?;
        }
    }
    api.kv.put(put(&format!("{prefix}end"), "")).await?;
    Ok(answers)
}

/// Collects the events of a client's keys, up to its last put.
async fn watcher(mut api: Api, number: usize) -> Result<Vec<String>> {
    let prefix = format!("c{number}/");
    let create = WatchCreateRequest {
        range_end: end_of(&prefix).into(),
        key: prefix.clone().into_bytes().into(),
        start_revision: 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let request =
        WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let requests =
        tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
    let mut stream = api.watch.watch(requests).await?.into_inner();
    let mut reported = Vec::new();
    while let Some(answer) = stream.message().await? {
        ensure!(!answer.canceled, "{answer:?}");
        for event in &answer.events {
            let kv = event.kv.as_ref().context("an event has its key")?;
            if kv.key.ends_with(b"end") {
                return Ok(reported);
            }
            let what = if event.r#type() == EventType::Put { "put" } else { "delete" };
            reported.push(format!(
                "{what} {} before {:?}",
                row(kv),
                event.prev_kv.as_ref().map(row)
            ));
        }
    }
    anyhow::bail!("the stream ended")
}

async fn seen(kinds: &[Kind]) -> Result<Observed> {
    let cluster = Cluster::start_mixed(kinds, &[]).await?;
    // The call timeout also applies to watches.
    let limit = std::time::Duration::from_secs(120);
    let api = |at: usize| Api::with_timeout(&cluster.nodes[at % kinds.len()].url(), limit);
    let before = api(0)?.get("x").await?.header.context("a header")?.revision;
    let mut watchers = Vec::new();
    for number in 0..CLIENTS {
        watchers.push(tokio::spawn(watcher(api(number + 1)?, number)));
    }
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        clients.push(tokio::spawn(client(api(number)?, number)));
    }
    let (mut answers, mut reported) = (Vec::new(), Vec::new());
    for client in clients {
        answers.push(client.await??);
    }
    for watcher in watchers {
        reported.push(watcher.await??);
    }
    let all =
        RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let all = api(2)?.kv.range(all).await?.into_inner();
    let after = all.header.context("a header")?.revision;
    Ok(Observed {
        answers,
        reported,
        left: all.kvs.iter().map(row).collect(),
        revisions: after - before,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_clients_see_the_same_as_with_stock_etcd() -> Result<()> {
    let ours = seen(&[Kind::Ours; 3]).await?;
    let count = format!("n={} version {}", CLIENTS * COUNTS, CLIENTS * COUNTS);
    ensure!(ours.left.contains(&count), "{count}: {:?}", ours.left);
    for kinds in [[Kind::Real34; 3], [Kind::Real35; 3], [Kind::Ours, Kind::Real35, Kind::Ours]] {
        let theirs = seen(&kinds).await?;
        assert_eq!(ours, theirs, "{kinds:?}");
    }
    Ok(())
}
