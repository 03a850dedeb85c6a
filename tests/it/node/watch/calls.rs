//! Sends the same watch requests to etcd-node and stock etcd. Each watcher's responses must match,
//! except for IDs, terms and the batching of events.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Result, ensure};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::Config};
use wire::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
        WatchCancelRequest, WatchCreateRequest, WatchResponse, request_op::Request,
        watch_request::RequestUnion,
    },
    mvccpb::event::EventType,
};

use super::{metric, on, stream::Watching};
use crate::harness::{api::Api, cluster::Cluster, oracle::Kind, reference, wait};

const KEYS: [&str; 6] = ["a", "ab", "abc", "b", "b\0", "c"];
const ENDS: [&str; 6] = ["", "", "\0", "b", "c", "d"];

#[derive(Debug, Clone)]
enum Step {
    Put(&'static str, u8),
    Delete(&'static str, &'static str),
    Txn(Vec<(&'static str, bool)>),
    Compact(i64),
    /// The start revision is relative to the current one. Zero means none.
    Watch(WatchCreateRequest),
    Cancel(i64),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || select(KEYS.to_vec());
    let watch = (
        key(),
        select(ENDS.to_vec()),
        prop_oneof![2 => Just(0_i64), 4 => 1_i64..25, 1 => -4_i64..-1],
        any::<[bool; 2]>(),
        (0_i32..6, prop_oneof![4 => Just(0_i64), 1 => 1_i64..9]),
    );
    prop_oneof![
        8 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        3 => (key(), select(ENDS.to_vec())).prop_map(|(key, end)| Step::Delete(key, end)),
        4 => vec((key(), any::<bool>()), 1..5).prop_map(Step::Txn),
        1 => (0_i64..8).prop_map(Step::Compact),
        6 => watch.prop_map(|(key, end, start_revision, [prev_kv, fragment], (filter, watch_id))| {
            let filters = if filter < 2 { vec![filter] } else { Vec::new() };
            Step::Watch(WatchCreateRequest {
                start_revision, prev_kv, fragment, filters, watch_id, ..on(key, end)
            })
        }),
        1 => (0_i64..9).prop_map(Step::Cancel),
    ]
}

/// One item that a watcher received, independent of batching.
#[derive(Debug, PartialEq, Clone)]
enum Reported {
    Control { created: bool, canceled: bool, compacted: i64, reason: String, revision: i64 },
    Event(String),
}

/// The replies that each watcher received.
fn reported(replies: &[WatchResponse]) -> BTreeMap<i64, Vec<Reported>> {
    let mut all: BTreeMap<i64, Vec<Reported>> = BTreeMap::new();
    for reply in replies {
        let list = all.entry(reply.watch_id).or_default();
        let header = reply.header.unwrap_or_default();
        assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
        if reply.events.is_empty() {
            list.push(Reported::Control {
                created: reply.created,
                canceled: reply.canceled,
                compacted: reply.compact_revision,
                reason: reply.cancel_reason.clone(),
                revision: header.revision,
            });
        }
        let last = reply.events.last().and_then(|event| event.kv.as_ref());
        assert!(last.is_none_or(|last| last.mod_revision <= header.revision));
        list.extend(reply.events.iter().map(|event| Reported::Event(format!("{event:?}"))));
    }
    all
}

/// One server, with a stream.
struct Side {
    api: Api,
    url: String,
    stream: Watching,
    revision: i64,
    creates: usize,
    compacted: BTreeSet<i64>,
}

impl Side {
    async fn new(cluster: &Cluster) -> Result<Self> {
        let mut api = cluster.nodes[0].api()?;
        let revision = api.get("x").await?.header.map_or(0, |header| header.revision);
        let stream = Watching::open(&api, false);
        let url = cluster.nodes[0].url();
        let mut side = Self { api, url, stream, revision, creates: 0, compacted: BTreeSet::new() };
        // This watcher on all keys shows when every event has arrived.
        let all = WatchCreateRequest { watch_id: 100, prev_kv: true, ..on("", "\0") };
        side.watch(all).await?;
        Ok(side)
    }

    async fn watch(&mut self, request: WatchCreateRequest) -> Result<()> {
        self.stream.create(request).await?;
        self.creates += 1;
        let created = |reply: &&WatchResponse| reply.created;
        let desired = self.creates;
        let until = |replies: &[WatchResponse]| replies.iter().filter(created).count() == desired;
        self.stream.until("the watcher is created", until).await?;
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        let header = match step {
            Step::Put(key, value) => {
                self.revision = self.api.put(key, &value.to_string()).await?;
                return Ok(());
            }
            Step::Delete(key, end) => {
                let (key, range_end) = ((*key).into(), (*end).into());
                let request = DeleteRangeRequest { key, range_end, prev_kv: false };
                self.api.kv.delete_range(request).await?.into_inner().header
            }
            Step::Txn(ops) => {
                let mut seen = Vec::new();
                let mut success = Vec::new();
                for (key, puts) in ops {
                    if !seen.contains(key) {
                        seen.push(*key);
                        success.push(op(key, *puts));
                    }
                }
                let request = TxnRequest { success, ..Default::default() };
                self.api.kv.txn(request).await?.into_inner().header
            }
            Step::Compact(behind) => {
                let revision = self.revision - behind;
                let request = CompactionRequest { revision, physical: true };
                // Both servers reject a revision that is already compacted.
                if self.api.kv.compact(request).await.is_ok() {
                    self.compacted.insert(revision);
                }
                return Ok(());
            }
            Step::Watch(request) => {
                let mut request = request.clone();
                if request.start_revision != 0 {
                    request.start_revision = (self.revision - request.start_revision).max(1);
                }
                return self.watch(request).await;
            }
            Step::Cancel(watch_id) => {
                let cancel = WatchCancelRequest { watch_id: *watch_id };
                self.stream.send(RequestUnion::CancelRequest(cancel)).await?;
                // A cancel response carries the current revision, and an unknown watcher gets none.
                // Responses are ordered, so wait for a later create instead.
                return self.watch(on("never", "")).await;
            }
        };
        self.revision = header.map_or(0, |header| header.revision);
        Ok(())
    }
}

fn op(key: &str, puts: bool) -> RequestOp {
    let key = key.to_owned().into();
    let request = if puts {
        Request::RequestPut(PutRequest { key, value: "t".into(), ..Default::default() })
    } else {
        Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
    };
    RequestOp { request: Some(request) }
}

/// Waits until both sides have delivered the same responses.
async fn settled(ours: &Side, real: &Side, start: i64) -> Result<()> {
    wait::until(Duration::from_secs(5), "both have sent the same events", async || {
        for side in [ours, real] {
            let slow = metric(&side.url, "etcd_debugging_mvcc_slow_watcher_total")?;
            ensure!(slow == 0, "{slow} watchers lack events");
        }
        let [mine, expected] = [ours, real].map(|side| reported(&side.stream.replies()));
        for id in expected.keys().chain(mine.keys()) {
            let (mine, expected) = (mine.get(id), expected.get(id));
            ensure!(mine == expected, "watcher {id}\n ours: {mine:?}\n real: {expected:?}");
        }
        let newest = format!("mod_revision: {}", real.revision);
        let arrived = |reported: &Reported| matches!(reported, Reported::Event(text) if text.contains(&newest));
        ensure!(real.revision == start || expected[&100].iter().any(arrived), "events are missing");
        Ok(())
    })
    .await
}

async fn compare(clusters: &[Cluster; 2], steps: &[Step]) -> Result<()> {
    let mut ours = Side::new(&clusters[0]).await?;
    let mut real = Side::new(&clusters[1]).await?;
    ensure!(ours.revision == real.revision, "revisions before");
    let start = real.revision;
    for step in steps {
        // On both servers, in-flight events race with a cancel, and previous values race with a
        // compaction.
        if matches!(step, Step::Compact(_) | Step::Cancel(_)) {
            settled(&ours, &real, start).await?;
        }
        ours.step(step).await?;
        real.step(step).await?;
        ensure!(ours.revision == real.revision, "revisions after {step:?}");
        ensure!(ours.compacted == real.compacted, "compacted after {step:?}");
    }
    settled(&ours, &real, start).await
}

#[test]
fn watch_responses_match_stock_etcd() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let clusters = runtime
        .block_on(async {
            let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
            anyhow::Ok([ours, Cluster::start(reference::kind(), 1, &[]).await?])
        })
        .expect("both servers start");
    let config = Config { cases: 30, max_shrink_iters: 60, ..Config::default() };
    let mut runner = proptest::test_runner::TestRunner::new(config);
    let outcome = runner.run(&vec(step(), 1..50), |steps| {
        let compared = runtime.block_on(compare(&clusters, &steps));
        compared.map_err(|error| TestCaseError::fail(format!("{error:#}")))
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}

/// Edge cases that random requests rarely produce.
fn odd_requests() -> Vec<RequestUnion> {
    let create = RequestUnion::CreateRequest;
    let from = |start_revision, key, end| WatchCreateRequest { start_revision, ..on(key, end) };
    let with_id = |watch_id, key, end| WatchCreateRequest { watch_id, ..on(key, end) };
    let cancel = |watch_id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
    vec![
        create(on("", "")),
        create(on("", "\0")),
        create(on("b", "a")),
        create(on("b", "b")),
        create(with_id(7, "b", "a")),
        create(with_id(7, "b", "")),
        create(with_id(7, "b", "")),
        create(with_id(3, "b", "")),
        create(on("b", "")),
        create(on("b", "")),
        create(with_id(-5, "b", "")),
        cancel(99),
        cancel(-1),
        cancel(7),
        cancel(7),
        create(with_id(7, "b", "")),
        create(from(1, "a", "c")),
        create(from(2, "a", "c")),
        create(from(3, "a", "c")),
        create(from(5, "a", "c")),
        create(from(6, "a", "c")),
        create(from(8, "a", "c")),
        create(from(i64::MAX, "a", "c")),
        create(WatchCreateRequest { filters: vec![0, 1], start_revision: 5, ..on("a", "c") }),
        create(WatchCreateRequest { filters: vec![9], start_revision: 5, ..on("a", "c") }),
        create(WatchCreateRequest { prev_kv: true, start_revision: 5, ..on("a", "c") }),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_requests_are_answered_as_by_both_versions() -> Result<()> {
    let clusters = [
        Cluster::start(Kind::Ours, 1, &[]).await?,
        Cluster::start(reference::kind(), 1, &[]).await?,
        Cluster::start(Kind::Real34, 1, &[]).await?,
    ];
    let mut sides = Vec::new();
    for cluster in &clusters {
        let mut side = Side::new(cluster).await?;
        for step in [Step::Put("a", 1), Step::Put("b", 2), Step::Delete("a", ""), Step::Put("a", 3)]
        {
            side.step(&step).await?;
        }
        sides.push(side);
    }
    // Once without and once after a compaction.
    for round in 0..2 {
        for request in odd_requests() {
            for side in &mut sides {
                match request.clone() {
                    RequestUnion::CreateRequest(create) => side.watch(create).await?,
                    other => side.stream.send(other).await?,
                }
            }
            for real in &sides[1..] {
                settled(&sides[0], real, 0)
                    .await
                    .map_err(|error| error.context(format!("round {round}: {request:?}")))?;
            }
        }
        for side in &mut sides {
            side.step(&Step::Put("a", 4)).await?;
            side.step(&Step::Compact(1)).await?;
        }
    }
    // The client closes its side of the stream, but keeps reading.
    for side in &mut sides {
        side.stream.half_close();
        side.step(&Step::Put("b", 5)).await?;
    }
    for real in &sides[1..] {
        settled(&sides[0], real, 0).await?;
    }
    Ok(())
}

/// 3.4 creates such a watcher.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_negative_start_revision_is_refused_as_by_stock_etcd() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(reference::kind(), 1, &[]).await?;
    let (mut ours, mut real) = (Side::new(&ours).await?, Side::new(&real).await?);
    for side in [&mut ours, &mut real] {
        for start_revision in [-1, -9, i64::MIN] {
            side.watch(WatchCreateRequest { start_revision, ..on("a", "") }).await?;
        }
        side.step(&Step::Put("a", 1)).await?;
    }
    assert_eq!(reported(&ours.stream.replies())[&-1].len(), 3);
    settled(&ours, &real, 0).await
}

/// A revision too large for one message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_revision_comes_in_the_same_fragments() -> Result<()> {
    let mut shapes = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &["--max-request-bytes=100000"]).await?;
        let mut api = cluster.nodes[0].api()?;
        let stream = Watching::open(&api, false);
        for fragment in [false, true] {
            stream.create(WatchCreateRequest { fragment, prev_kv: true, ..on("k", "l") }).await?;
        }
        stream.until("both are created", |replies| replies.len() == 2).await?;
        for value in ["1", "2"] {
            let put = |at: u8| PutRequest {
                key: format!("k{at}").into(),
                value: value.repeat(8_000).into(),
                ..Default::default()
            };
            let ops = (0..10).map(|at| RequestOp { request: Some(Request::RequestPut(put(at))) });
            let txn = TxnRequest { success: ops.collect(), ..Default::default() };
            api.kv.txn(txn).await?;
        }
        // Deleting them all makes one revision whose previous values are far more than a request may hold.
        for at in 10..120_u8 {
            let value = "v".repeat(8_000);
            api.put(&format!("k{at:03}"), &value).await?;
        }
        let both_know = |replies: &[WatchResponse], kind: EventType, count: usize| {
            (0..2).all(|id| {
                let mine = replies.iter().filter(|reply| reply.watch_id == id);
                let events = mine.flat_map(|reply| &reply.events);
                events.filter(|event| event.r#type() == kind).count() == count
            })
        };
        // A lagging watcher may get several revisions in one message.
        stream.until("all puts arrive", |replies| both_know(replies, EventType::Put, 130)).await?;
        let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        api.kv.delete_range(delete).await?;
        let all_deleted = |replies: &[WatchResponse]| both_know(replies, EventType::Delete, 120);
        let replies = stream.until("all deletes arrive", all_deleted).await?;
        let deletes = replies.iter().filter(|reply| reply.events.iter().any(|e| e.r#type == 1));
        let mut shape: Vec<_> =
            deletes.map(|reply| (reply.watch_id, reply.events.len(), reply.fragment)).collect();
        shape.sort_by_key(|(id, ..)| *id);
        shapes.push(shape);
    }
    ensure!(shapes[0].iter().any(|(_, _, fragment)| *fragment), "{:?}", shapes[0]);
    assert_eq!(shapes[0], shapes[1]);
    Ok(())
}
