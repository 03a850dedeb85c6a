//! Measures watch latency and throughput, and the cost of unrelated watchers to a writer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};
use wire::etcdserverpb::{
    PutRequest, WatchCreateRequest, WatchRequest, WatchResponse, kv_client::KvClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};

use crate::{calls::VALUE, repeat::Measured};

/// The key that is put.
const KEY: &[u8] = b"/compare/watched";
/// Timeout for all events of one put.
const EVENT_MAX: Duration = Duration::from_secs(10);

/// A watcher with its own stream.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// Dropping this closes the stream.
    _asks: mpsc::Sender<WatchRequest>,
    events: Streaming<WatchResponse>,
}

impl Watcher {
    async fn new(channel: Channel, key: Vec<u8>) -> Result<Self> {
        Self::create(channel, WatchCreateRequest { key: key.into(), ..Default::default() }).await
    }

    /// Reads events until one for `key` arrives.
    pub(crate) async fn until(mut self, key: &str) -> Result<()> {
        loop {
            let response = self.events.message().await?.context("the watch ended")?;
            if response.events.iter().filter_map(|it| it.kv.as_ref()).any(|it| it.key == key) {
                return Ok(());
            }
        }
    }

    pub(crate) async fn create(channel: Channel, create: WatchCreateRequest) -> Result<Self> {
        let (asks, queue) = mpsc::channel(1);
        let request_union = Some(RequestUnion::CreateRequest(create));
        asks.send(WatchRequest { request_union }).await?;
        let mut events = WatchClient::new(channel)
            .max_decoding_message_size(usize::MAX)
            .watch(ReceiverStream::new(queue))
            .await?
            .into_inner();
        let created = events.message().await?.context("an answer")?;
        ensure!(created.created && !created.canceled, "{created:?}");
        Ok(Self { _asks: asks, events })
    }
}

async fn put(kv: &mut KvClient<Channel>) -> Result<()> {
    let request = PutRequest { key: KEY.into(), value: VALUE.into(), ..Default::default() };
    kv.put(request).await?;
    Ok(())
}

/// Runs `count` watchers of one key. Each received event is an operation, timed from just before
/// the put. The next put starts when every watcher has the event.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn watchers(
    channels: &[Channel],
    count: usize,
    length: Duration,
) -> Result<Measured> {
    let started = Instant::now();
    let put_at_us = Arc::new(AtomicU64::new(0));
    let (seen, mut all_seen) = mpsc::channel::<u64>(count);
    let mut tasks = JoinSet::new();
    for at in 0..count {
        let mut watcher = Watcher::new(channels[at % channels.len()].clone(), KEY.to_vec()).await?;
        let (seen, put_at_us) = (seen.clone(), Arc::clone(&put_at_us));
        tasks.spawn(async move {
            while let Ok(Some(answer)) = watcher.events.message().await {
                for _ in &answer.events {
                    let now = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
                    let latency = now.saturating_sub(put_at_us.load(Ordering::Acquire));
                    if seen.send(latency.max(1)).await.is_err() {
                        return;
                    }
                }
            }
        });
    }
    let mut kv = KvClient::new(channels[0].clone());
    let mut latency_us = Histogram::new(3)?;
    let start = Instant::now();
    while start.elapsed() < length {
        put_at_us.store(u64::try_from(started.elapsed().as_micros())?, Ordering::Release);
        put(&mut kv).await?;
        for _ in 0..count {
            let next = tokio::time::timeout(EVENT_MAX, all_seen.recv());
            latency_us.record(next.await.context("an event is missing")?.context("watchers")?)?;
        }
    }
    let elapsed = start.elapsed();
    tasks.shutdown().await;
    Ok(Measured { operations: latency_us.len(), elapsed, latency_us })
}

/// One client puts sequentially while `count` watchers watch other keys.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn bystanders(
    channels: &[Channel],
    count: usize,
    length: Duration,
) -> Result<Measured> {
    let mut others = Vec::with_capacity(count);
    for at in 0..count {
        let key = format!("/elsewhere/{at}").into_bytes();
        others.push(Watcher::new(channels[at % channels.len()].clone(), key).await?);
    }
    let mut kv = KvClient::new(channels[0].clone());
    let mut latency_us = Histogram::new(3)?;
    let start = Instant::now();
    while start.elapsed() < length {
        let before = Instant::now();
        put(&mut kv).await?;
        latency_us.record(u64::try_from(before.elapsed().as_micros())?.max(1))?;
    }
    let elapsed = start.elapsed();
    drop(others);
    Ok(Measured { operations: latency_us.len(), elapsed, latency_us })
}
