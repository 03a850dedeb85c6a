//! Checks etcd's watch guarantees. A writer adds several new keys per revision, so the final keys
//! give the true history. Watchers move between the members, and resume as the Go client does.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_stream::StreamExt;
use wire::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, request_op::Request, watch_request::RequestUnion,
};

use super::Verdict;
use crate::harness::{api::Api, cluster::READY, wait};

const WATCHERS: u64 = 3;
const PAUSE: Duration = Duration::from_millis(100);
const CALL_LIMIT: Duration = Duration::from_millis(1500);

/// The keys of each revision, in the order in which they were written.
type Truth = BTreeMap<i64, Vec<Bytes>>;

/// What one watch stream received.
#[derive(Debug, Clone)]
struct Stream {
    member: usize,
    start: i64,
    responses: Vec<Response>,
}

#[derive(Debug, Clone)]
struct Response {
    /// The revision of the last event, or that of a progress notification.
    through: i64,
    events: Vec<(i64, Bytes)>,
}

impl Stream {
    /// Each response must hold exactly the events between the previous response and its own
    /// revision. That makes them ordered, unique, reliable and atomic, and progress a bookmark.
    fn check(&self, truth: &Truth) -> Verdict {
        let (mut next, subject) =
            (self.start, format!("a watch from {} on member {}", self.start, self.member));
        for Response { through, events } in &self.responses {
            if through + 1 < next {
                return Err(format!(
                    "{subject} is not resumable: it went back from {next} to {through}"
                ));
            }
            let revisions = truth.range(next..).take_while(|(revision, _)| *revision <= through);
            let expected: Vec<_> = revisions
                .flat_map(|(at, keys)| keys.iter().map(|key| (*at, key.clone())))
                .collect();
            if *events != expected {
                return Err(format!(
                    "{subject} got {events:?} for {next} to {through}, not {expected:?}"
                ));
            }
            next = through + 1;
        }
        Ok(())
    }
}

/// The running writer and watchers. Dropping this stops them.
#[derive(Debug)]
pub(crate) struct Watches {
    api: Api,
    streams: Arc<Mutex<Vec<Stream>>>,
    tasks: JoinSet<()>,
}

impl Watches {
    pub(crate) fn start(urls: &[String], seed: u64) -> Result<Self> {
        let apis: Vec<Api> =
            urls.iter().map(|url| Api::with_timeout(url, CALL_LIMIT)).collect::<Result<_>>()?;
        let (streams, mut tasks) = (Arc::default(), JoinSet::new());
        for number in 0..WATCHERS {
            tasks.spawn(watch(
                apis.clone(),
                StdRng::seed_from_u64(seed ^ number),
                Arc::clone(&streams),
            ));
        }
        tasks.spawn(write(apis));
        Ok(Self { api: Api::lazy(&urls[0])?, streams, tasks })
    }

    /// Stops the clients and checks their history.
    ///
    /// # Errors
    /// If the keys cannot be read, or the history has no events or no progress notifications.
    pub(crate) async fn end(mut self) -> Result<Verdict> {
        self.tasks.shutdown().await;
        let all = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..Default::default() };
        let read = wait::until(READY, "the watched keys", async || {
            self.api.kv.clone().range(all.clone()).await
        });
        let mut truth = Truth::new();
        for pair in read.await?.into_inner().kvs {
            truth.entry(pair.mod_revision).or_default().push(pair.key);
        }
        let streams = self.streams.lock();
        let responses = || streams.iter().flat_map(|stream| &stream.responses);
        ensure!(
            responses().any(|it| it.events.is_empty()),
            "no watcher got a progress notification"
        );
        ensure!(responses().any(|it| !it.events.is_empty()), "no watcher got an event");
        Ok(streams.iter().try_for_each(|stream| stream.check(&truth)))
    }
}

async fn write(apis: Vec<Api>) {
    for (number, mut api) in apis.into_iter().cycle().enumerate() {
        let put =
            |part| PutRequest { key: format!("w/{number}/{part}").into(), ..Default::default() };
        let success = (0..3)
            .map(|part| RequestOp { request: Some(Request::RequestPut(put(part))) })
            .collect();
        drop(api.kv.txn(TxnRequest { success, ..Default::default() }).await);
        sleep(PAUSE).await;
    }
}

async fn watch(mut apis: Vec<Api>, mut random: StdRng, streams: Arc<Mutex<Vec<Stream>>>) {
    let mut next: i64 = 1;
    loop {
        // Some watches start in the past, and some in the future.
        let offset = if random.random() { 0 } else { random.random_range(-60..60) };
        let member = random.random_range(0..apis.len());
        let mut stream = Stream { member, start: (next + offset).max(1), responses: Vec::new() };
        let length = Duration::from_millis(random.random_range(200..4000));
        next = match timeout(length, receive(&mut apis[member], &mut stream)).await {
            Ok(Ok(compacted)) => compacted + 1,
            _ => stream.responses.last().map_or(next, |last| last.through + 1),
        };
        streams.lock().push(stream);
        sleep(PAUSE).await;
    }
}

/// Records responses until the stream fails, or returns the compaction revision that canceled it.
async fn receive(api: &mut Api, stream: &mut Stream) -> Result<i64> {
    let (key, range_end) = ("w/".into(), "w0".into());
    let create =
        WatchCreateRequest { key, range_end, start_revision: stream.start, ..Default::default() };
    let progress = std::iter::repeat(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let requests = tokio_stream::once(RequestUnion::CreateRequest(create))
        .chain(tokio_stream::iter(progress).throttle(PAUSE))
        .map(|request| WatchRequest { request_union: Some(request) });
    let mut responses = api.watch.watch(requests).await?.into_inner();
    loop {
        let response = responses.message().await?.context("the stream ended")?;
        if response.canceled {
            return Ok(response.compact_revision);
        }
        let pairs = response.events.into_iter().filter_map(|event| event.kv);
        let events: Vec<_> = pairs.map(|pair| (pair.mod_revision, pair.key)).collect();
        let through =
            events.last().map_or(response.header.context("no header")?.revision, |last| last.0);
        stream.responses.extend((!response.created).then_some(Response { through, events }));
    }
}

#[test]
fn each_broken_guarantee_is_found() {
    let [a, b, c] = [(3, "a"), (3, "b"), (5, "c")].map(|(at, key)| (at, Bytes::from(key)));
    let truth = Truth::from([(3, vec![a.1.clone(), b.1.clone()]), (5, vec![c.1.clone()])]);
    for (broken, responses) in [
        ("", vec![(2, vec![]), (3, vec![&a, &b]), (4, vec![]), (5, vec![&c])]),
        ("ordered", vec![(3, vec![&c, &a, &b])]),
        ("unique", vec![(3, vec![&a, &b]), (3, vec![&a, &b])]),
        ("reliable", vec![(5, vec![&c])]),
        ("atomic", vec![(3, vec![&a]), (3, vec![&b])]),
        ("resumable", vec![(1, vec![])]),
        ("bookmarkable", vec![(3, vec![])]),
    ] {
        let responses = responses.into_iter().map(|(through, events)| Response {
            through,
            events: events.into_iter().cloned().collect(),
        });
        let verdict = Stream { member: 0, start: 3, responses: responses.collect() }.check(&truth);
        assert_eq!(verdict.is_ok(), broken.is_empty(), "{broken}: {verdict:?}");
    }
}
