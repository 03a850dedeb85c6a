//! A client that resumes after its last revision gets every event exactly once, while members
//! crash, lose leadership and lag.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tokio::task::JoinSet;
use wire::{
    etcdserverpb::{WatchCreateRequest, WatchResponse},
    mvccpb::Event,
};

use super::{on, stream::Watching};
use crate::harness::{
    api::Api,
    cluster::{Cluster, Node},
    oracle::Kind,
    wait,
};

fn events(replies: &[WatchResponse]) -> Vec<Event> {
    replies.iter().flat_map(|reply| reply.events.clone()).collect()
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Watches a prefix and fails over between members, like a client library.
struct Resuming {
    urls: Vec<String>,
    at: usize,
    got: Vec<Event>,
    stream: Option<Watching>,
}

impl Resuming {
    fn new(urls: Vec<String>) -> Self {
        Self { urls, at: 0, got: Vec::new(), stream: None }
    }

    fn next(&self) -> i64 {
        self.got.last().map_or(1, revision) + 1
    }

    /// Collects new events, and moves to the next member if the stream has closed.
    async fn look(&mut self) -> Result<()> {
        if let Some(stream) = &self.stream {
            // Check for the close first, so that no earlier event is missed.
            let ended = stream.end().is_some();
            let came = events(&stream.replies());
            let next = self.next();
            let fresh = came.iter().filter(|event| revision(event) >= next).cloned();
            self.got.extend(fresh.collect::<Vec<_>>());
            if !ended {
                return Ok(());
            }
        }
        self.at = (self.at + 1) % self.urls.len();
        let api = Api::with_timeout(&self.urls[self.at], Duration::from_secs(2))?;
        let stream = Watching::open(&api, true);
        let request = WatchCreateRequest { start_revision: self.next(), ..on("w/", "w0") };
        // If the member is down, the stream closes and the next call notices.
        drop(stream.create(request).await);
        self.stream = Some(stream);
        Ok(())
    }

    async fn until_revision(&mut self, desired: i64) -> Result<()> {
        for _ in 0..1500 {
            self.look().await?;
            if self.next() > desired {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::bail!("revision {desired} never came; last {}", self.next() - 1)
    }
}

/// Retries each write until it is acknowledged. A duplicate write is a separate event.
async fn write(cluster: &Cluster, from: u32, count: u32) -> Result<i64> {
    let mut last = 0;
    for number in from..from + count {
        let key = format!("w/{}", number % 7);
        last = wait::until(Duration::from_secs(20), "a write is acknowledged", async || {
            let mut last = None;
            for node in cluster.nodes.iter().filter(|node| node.process.is_some()) {
                let mut api = Api::with_timeout(&node.url(), Duration::from_secs(1))?;
                match api.put(&key, &number.to_string()).await {
                    Ok(revision) => return Ok(revision),
                    Err(status) => last = Some(status),
                }
            }
            anyhow::bail!("refused: {last:?}")
        })
        .await?;
    }
    Ok(last)
}

/// The full history, as one member sends it to a new watcher.
async fn history(node: &Node, last: i64) -> Result<Vec<Event>> {
    let stream = Watching::open(&node.api()?, false);
    stream.create(WatchCreateRequest { start_revision: 1, ..on("w/", "w0") }).await?;
    let all = |replies: &[WatchResponse]| {
        events(replies).last().is_some_and(|event| revision(event) >= last)
    };
    Ok(events(&stream.until("the whole history", all).await?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_event_is_lost_or_doubled_when_leaders_crash() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let mut client = Resuming::new(cluster.nodes.iter().map(Node::url).collect());
    let mut last = write(&cluster, 0, 50).await?;
    client.until_revision(last).await?;
    for round in 1..4_u32 {
        let leader = cluster.leader().await?;
        write(&cluster, round * 1000, 30).await?;
        client.look().await?;
        cluster.nodes[leader].kill();
        client.look().await?;
        last = write(&cluster, round * 1000 + 500, 30).await?;
        client.until_revision(last).await?;
        cluster.nodes[leader].start()?;
        cluster.ready().await?;
    }
    last = write(&cluster, 9000, 20).await?;
    client.until_revision(last).await?;
    for node in &cluster.nodes {
        let all = history(node, last).await?;
        ensure!(
            all.windows(2).all(|pair| revision(&pair[0]) < revision(&pair[1])),
            "{}",
            node.name
        );
        assert_eq!(client.got, all, "{}", node.name);
    }
    ensure!(client.got.len() >= 250, "{}", client.got.len());
    resume_from_headers(&cluster).await
}

/// The client loses its connection after each message, and resumes after the header's revision.
/// The two events are in different pages of the history.
async fn resume_from_headers(cluster: &Cluster) -> Result<()> {
    let api = cluster.nodes[0].api()?;
    let first = api.clone().put("sparse", "1").await?;
    for _ in 0..11 {
        let puts = std::iter::repeat_n(api.clone(), 100)
            .map(|mut api| async move { api.put("other", "").await });
        for written in puts.collect::<JoinSet<_>>().join_all().await {
            written?;
        }
    }
    let second = api.clone().put("sparse", "2").await?;
    let current = api.clone().put("other", "").await?;
    let (mut seen, mut received) = (first - 1, Vec::new());
    while seen < second {
        let stream = Watching::open(&cluster.nodes[0].api()?, false);
        stream.create(WatchCreateRequest { start_revision: seen + 1, ..on("sparse", "") }).await?;
        let replies = stream.until("a message with events", |replies| replies.len() > 1).await?;
        received.extend(replies[1].events.iter().map(revision));
        seen = replies[1].header.context("no header")?.revision;
    }
    assert_eq!((received, seen), (vec![first, second], current));
    Ok(())
}

/// A snapshot replaces a follower's state while it has watchers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_survive_a_snapshot_on_their_follower() -> Result<()> {
    let flags = ["--snapshot-count=100", "--experimental-snapshot-catchup-entries=10"];
    let cluster = Cluster::start(Kind::Ours, 3, &flags).await?;
    let lagging = (cluster.leader().await? + 1) % 3;
    let writer = &cluster.nodes[(lagging + 1) % 3];
    let mut api = writer.api()?;
    let watching = Watching::open(&cluster.nodes[lagging].api()?, false);
    watching.create(on("w/", "w0")).await?;
    watching.create(WatchCreateRequest { start_revision: 400, ..on("w/", "w0") }).await?;
    watching.until("both are created", |replies| replies.len() == 2).await?;
    api.put("w/first", "1").await?;
    watching.until("the first event", |replies| replies.len() == 3).await?;
    let process = cluster.nodes[lagging].process.as_ref().context("a process")?;
    process.signal(Signal::SIGSTOP)?;
    let mut last = 0;
    for number in 0..600_u32 {
        last = api.put(&format!("w/{}", number % 9), &number.to_string()).await?;
    }
    process.signal(Signal::SIGCONT)?;
    let of = |replies: &[WatchResponse], id: i64| {
        let mine: Vec<_> = replies.iter().filter(|reply| reply.watch_id == id).cloned().collect();
        events(&mine)
    };
    let complete = |replies: &[WatchResponse]| {
        (0..2).all(|id| of(replies, id).last().is_some_and(|event| revision(event) == last))
    };
    let replies = watching.until("all events arrive", complete).await?;
    let received = cluster.nodes[lagging].snapshots_received()?;
    ensure!(received > 0, "the follower caught up without a snapshot");
    let all = history(writer, last).await?;
    assert_eq!(of(&replies, 0), all);
    let later: Vec<Event> = all.into_iter().filter(|event| revision(event) >= 400).collect();
    assert_eq!(of(&replies, 1), later);
    Ok(())
}
