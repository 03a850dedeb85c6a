//! Watches: responses and etcdctl output match stock etcd, and no event is lost or duplicated when
//! members crash, lag or stop.

mod calls;
mod ctl;
mod resume;
mod stream;

use std::time::Duration;

use anyhow::{Result, ensure};
use tonic::Code;
use wire::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchResponse, watch_request::RequestUnion,
};

use crate::harness::{cluster::Cluster, http, oracle::Kind, reference, wait};
use stream::Watching;

fn on(key: &str, range_end: &str) -> WatchCreateRequest {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    WatchCreateRequest { key, range_end, ..Default::default() }
}

/// A metric without labels.
fn metric(url: &str, name: &str) -> Result<i64> {
    let page = http::request("GET", url, "/metrics")?.body;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.unwrap_or("-1").parse()?)
}

/// Also compares the status codes and messages with which the streams close.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_streams_that_require_a_leader_close_without_one() -> Result<()> {
    let mut ends = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        let mut cluster = Cluster::start(kind, 3, &[]).await?;
        let api = cluster.nodes[0].api()?;
        let wanting = Watching::open(&api, true);
        let patient = Watching::open(&api, false);
        for stream in [&wanting, &patient] {
            stream.create(on("a", "")).await?;
            stream.until("it is created", |replies| replies.len() == 1).await?;
        }
        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        let end = wanting.ended().await?;
        ensure!(patient.end().is_none(), "the watch must stay open");
        // A new stream is rejected immediately, before its first request.
        let refused = Watching::open(&api, true).ended().await?;
        ends.push([
            (end.code(), end.message().to_owned()),
            (refused.code(), refused.message().to_owned()),
        ]);
        cluster.nodes[1].start()?;
        cluster.ready().await?;
        cluster.nodes[1].api()?.put("a", "1").await?;
        patient.until("the watch resumes", |replies| replies.len() == 2).await?;
    }
    assert_eq!(ends[0], ends[1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_member_closes_its_streams_immediately() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let stream = Watching::open(&cluster.nodes[0].api()?, false);
    stream.create(on("a", "")).await?;
    stream.until("it is created", |replies| replies.len() == 1).await?;
    let stopped = tokio::time::timeout(Duration::from_millis(2500), async {
        tokio::task::block_in_place(|| cluster.nodes[0].stop())
    });
    stopped.await??;
    let end = stream.ended().await?;
    // On this code, the Go client resumes at another member.
    assert_eq!(end.code(), Code::Unavailable, "{end}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_is_sent_on_request_and_periodically() -> Result<()> {
    let flags = ["--experimental-watch-progress-notify-interval=100ms"];
    let cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    let mut api = cluster.nodes[0].api()?;
    let revision = api.put("other", "1").await?;
    let stream = Watching::open(&api, false);
    stream.create(WatchCreateRequest { progress_notify: true, ..on("a", "b") }).await?;
    stream.create(WatchCreateRequest { start_revision: 1, ..on("b", "c") }).await?;
    let notified = |replies: &[WatchResponse], id, revision| {
        replies.iter().any(|reply| {
            let header = reply.header.unwrap_or_default();
            reply.watch_id == id && !reply.created && header.revision == revision
        })
    };
    stream.until("the interval", |replies| notified(replies, 0, revision)).await?;
    let revision = api.put("other", "2").await?;
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await?;
    let replies = stream.until("the answer", |replies| notified(replies, -1, revision)).await?;
    ensure!(!replies.iter().any(|reply| reply.watch_id == 1 && !reply.created), "{replies:?}");
    // Events from before the request are sent before its response.
    let revision = api.put("ax", "3").await?;
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await?;
    let replies = stream.until("the answer", |replies| notified(replies, -1, revision)).await?;
    let at = |desired: &dyn Fn(&WatchResponse) -> bool| replies.iter().position(desired);
    let event = at(&|reply| !reply.events.is_empty());
    let answer = at(&|reply| {
        reply.watch_id == -1 && reply.header.is_some_and(|header| header.revision == revision)
    });
    ensure!(event.is_some() && event < answer, "{replies:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_watchers_streams_and_events() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let (mut api, url) = (cluster.nodes[0].api()?, cluster.nodes[0].url());
    let stream = Watching::open(&api, false);
    stream.create(on("a", "b")).await?;
    stream.create(on("a", "")).await?;
    stream.until("both are created", |replies| replies.len() == 2).await?;
    api.put("a", "1").await?;
    api.put("ab", "1").await?;
    // Both puts may come in one message.
    let is_reported = |replies: &[WatchResponse]| {
        replies.iter().map(|reply| reply.events.len()).sum::<usize>() == 3
    };
    stream.until("three events", is_reported).await?;
    let debugging = |name: &str| metric(&url, &format!("etcd_debugging_mvcc_{name}"));
    assert_eq!(debugging("watcher_total")?, 2);
    assert_eq!(debugging("watch_stream_total")?, 1);
    assert_eq!(debugging("events_total")?, 3);
    assert_eq!(debugging("pending_events_total")?, 0);
    assert_eq!(debugging("slow_watcher_total")?, 0);
    drop(stream);
    wait::until(Duration::from_secs(10), "the stream is forgotten", async || {
        let left = (debugging("watcher_total")?, debugging("watch_stream_total")?);
        ensure!(left == (0, 0), "{left:?}");
        Ok(())
    })
    .await
}
