//! Workload definitions: the request type, the number of clients and the number of connections.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use hdrhistogram::Histogram;
use tonic::transport::Channel;

use crate::{
    calls::{Call, Caller, KEYS, key},
    servers::{self, Servers},
    watch,
};

pub(crate) const VALUE_BYTES: usize = 256;

/// One workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    what: What,
    clients: usize,
    connections: usize,
    /// Whether all connections go to the leader. Otherwise they are spread over the members.
    leader_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    /// Each client sends its next request when it gets a response.
    Calls(Call),
    /// One client puts a key that the others watch. Event delivery is timed.
    Watchers,
    /// One client puts while the others watch unrelated keys. The puts are timed.
    Bystanders,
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

impl Load {
    /// Parses `CALL-N`, where N is the number of clients. The suffix `-leader` sends all requests
    /// to the leader. See docs/performance.md.
    pub(crate) fn named(name: &str) -> Result<Self> {
        let (base, leader_only) = match name.strip_suffix("-leader") {
            Some(base) => (base, true),
            None => (name, false),
        };
        let (what, clients) =
            base.rsplit_once('-').context("a load has the form KIND-N, such as put-100")?;
        let what = match what {
            "put" => What::Calls(Call::Put),
            "txn" => What::Calls(Call::Txn),
            "get" => What::Calls(Call::Get),
            "sget" => What::Calls(Call::SerializableGet),
            "range" => What::Calls(Call::RangeThousand),
            "grant" => What::Calls(Call::Grant),
            "keepalive" => What::Calls(Call::KeepAlive),
            "watch" => What::Watchers,
            "bystanders" => What::Bystanders,
            other => bail!(
                "unknown load {other:?}: use put, txn, get, sget, range, grant, keepalive, watch or bystanders"
            ),
        };
        let clients = clients.parse().context("number of clients")?;
        // A single client matches upstream's "1 client, leader" benchmark.
        let leader_only = leader_only || clients == 1;
        Ok(Self { what, clients, connections: clients.min(100), leader_only })
    }

    /// The keys that must exist first.
    pub(crate) fn keys_to_read(self) -> Option<impl Iterator<Item = Vec<u8>>> {
        let is_read = matches!(
            self.what,
            What::Calls(Call::Get | Call::SerializableGet | Call::RangeThousand)
        );
        is_read.then(|| (0..KEYS).map(key))
    }

    /// A value to write.
    pub(crate) fn value(self) -> Bytes {
        Bytes::from(vec![b'v'; VALUE_BYTES])
    }
}

/// Runs the workload for `length`.
pub(crate) async fn drive(servers: &Servers, load: Load, length: Duration) -> Result<Measured> {
    let urls = if load.leader_only { vec![servers.leader().await?] } else { servers.urls.clone() };
    drive_at(&urls, load, length).await
}

/// Runs the workload against members that are already running.
pub(crate) async fn drive_at(urls: &[String], load: Load, length: Duration) -> Result<Measured> {
    let mut channels = Vec::new();
    for at in 0..load.connections {
        channels.push(servers::connect(&urls[at % urls.len()]).await?);
    }
    match load.what {
        What::Calls(call) => drive_calls(&channels, call, load, length).await,
        What::Watchers => watch::watchers(&channels, load.clients, length).await,
        What::Bystanders => watch::bystanders(&channels, load.clients, length).await,
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn drive_calls(
    channels: &[Channel],
    call: Call,
    load: Load,
    length: Duration,
) -> Result<Measured> {
    let stop = Arc::new(AtomicBool::new(false));
    let next = Arc::new(AtomicU64::new(0));
    let mut callers = Vec::new();
    for at in 0..load.clients {
        let channel = channels[at % channels.len()].clone();
        callers.push(Caller::new(channel, call, load.value()).await?);
    }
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

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn client(
    mut caller: Caller,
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
