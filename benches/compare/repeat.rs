//! Runs clients that each send their next request when they get a response.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

/// A watcher that takes longer to start or to catch up has failed.
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A benchmark client.
pub(crate) trait Repeated: Send + 'static {
    /// Performs one operation and checks the response. No two calls get the same number.
    fn call(&mut self, number: u64) -> impl Future<Output = Result<()>> + Send;
}

/// The results of one run.
#[derive(Debug)]
pub(crate) struct Measured {
    /// Calls that succeeded.
    pub(crate) operations: u64,
    /// Wall time.
    pub(crate) elapsed: Duration,
    /// Latencies in microseconds.
    pub(crate) latency_us: Histogram<u64>,
}

impl Measured {
    /// Adds the time until the watchers have received every event.
    pub(crate) async fn after_watchers(mut self, watchers: JoinSet<Result<()>>) -> Result<Self> {
        let start = Instant::now();
        let ended = tokio::time::timeout(WATCH_TIMEOUT, watchers.join_all()).await;
        ended.context("a watcher missed the last event")?.into_iter().collect::<Result<()>>()?;
        self.elapsed += start.elapsed();
        Ok(self)
    }
}

/// Runs the clients for `length`.
pub(crate) async fn run(callers: Vec<impl Repeated>, length: Duration) -> Result<Measured> {
    let stop = Arc::new(AtomicBool::new(false));
    let next = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let clients: Vec<_> = callers
        .into_iter()
        .map(|caller| tokio::spawn(client(caller, Arc::clone(&stop), Arc::clone(&next))))
        .collect();
    tokio::time::sleep(length).await;
    stop.store(true, Ordering::Relaxed);
    let mut latency_us = Histogram::new(3)?;
    for client in clients {
        latency_us.add(client.await??)?;
    }
    Ok(Measured { operations: latency_us.len(), elapsed: start.elapsed(), latency_us })
}

async fn client(
    mut caller: impl Repeated,
    stop: Arc<AtomicBool>,
    next: Arc<AtomicU64>,
) -> Result<Histogram<u64>> {
    let mut latency_us = Histogram::new(3)?;
    while !stop.load(Ordering::Relaxed) {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let start = Instant::now();
        caller.call(number).await?;
        latency_us.record(u64::try_from(start.elapsed().as_micros())?.max(1))?;
    }
    Ok(latency_us)
}
