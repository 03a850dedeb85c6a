//! Workload definitions: the request type, the number of clients and the number of connections.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::{
    calls::{Call, Caller, KEYS},
    servers::{self, Servers},
    watch,
};

/// Connections of a load, at most. A fixed rate needs only one per member.
const CONNECTIONS_MAX: usize = 100;
const STEADY_CONNECTIONS: usize = 3;

/// One workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    what: What,
    /// The number of clients, or of puts per second for [`What::Steady`].
    clients: usize,
    connections: usize,
    /// Whether all connections go to the leader. Otherwise they are spread over the members.
    leader_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    /// Each client sends its next request when it gets a response.
    Calls(Call),
    /// Puts of new keys start at even intervals, whether or not earlier ones have finished.
    Steady,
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
    /// Parses `CALL-N`, where N is the number of clients, or the rate of `steady`. The suffix
    /// `-leader` sends all requests to the leader. See docs/etcd-node/performance.md.
    pub(crate) fn named(name: &str) -> Result<Self> {
        let (base, leader_only) = match name.strip_suffix("-leader") {
            Some(base) => (base, true),
            None => (name, false),
        };
        let (what, clients) =
            base.rsplit_once('-').context("a load has the form KIND-N, such as put-100")?;
        let what = match what {
            "put" => What::Calls(Call::Put),
            "steady" => What::Steady,
            "txn" => What::Calls(Call::Txn),
            "get" => What::Calls(Call::Get),
            "sget" => What::Calls(Call::SerializableGet),
            "range" => What::Calls(Call::RangeThousand),
            "grant" => What::Calls(Call::Grant),
            "keepalive" => What::Calls(Call::KeepAlive),
            "watch" => What::Watchers,
            "bystanders" => What::Bystanders,
            other => bail!(
                "unknown load {other:?}: use put, steady, txn, get, sget, range, grant, keepalive, watch or bystanders"
            ),
        };
        let clients: usize = clients.parse().with_context(|| format!("the number in {name:?}"))?;
        ensure!(clients > 0, "the number in {name:?} must be at least 1");
        if what == What::Steady {
            return Ok(Self { what, clients, connections: STEADY_CONNECTIONS, leader_only });
        }
        // A single client matches upstream's "1 client, leader" benchmark.
        let leader_only = leader_only || clients == 1;
        Ok(Self { what, clients, connections: clients.min(CONNECTIONS_MAX), leader_only })
    }

    /// Whether [`crate::floor`] answers this load's requests.
    pub(crate) fn has_floor(self) -> bool {
        match self.what {
            What::Calls(call) => !matches!(call, Call::Txn | Call::RangeThousand),
            What::Steady => true,
            What::Watchers | What::Bystanders => false,
        }
    }

    /// Writes the keys that the load reads. Returns the URLs to send it to.
    pub(crate) async fn prepare(self, servers: &Servers) -> Result<Vec<String>> {
        if let What::Calls(Call::Get | Call::SerializableGet | Call::RangeThousand) = self.what {
            let mut caller =
                Caller::new(servers::connect(&servers.url()).await?, Call::Put).await?;
            for number in 0..KEYS {
                caller.call(number).await?;
            }
        }
        Ok(if self.leader_only { vec![servers.leader().await?] } else { servers.urls() })
    }
}

/// Runs the workload against these members for `length`.
pub(crate) async fn drive(urls: &[String], load: Load, length: Duration) -> Result<Measured> {
    let mut channels = Vec::new();
    for at in 0..load.connections {
        channels.push(servers::connect(&urls[at % urls.len()]).await?);
    }
    match load.what {
        What::Calls(call) => drive_calls(&channels, call, load, length).await,
        What::Steady => drive_steadily(&channels, load.clients.try_into()?, length).await,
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
        callers.push(Caller::new(channel, call).await?);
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

/// Starts `rate` puts per second. A put's latency counts from the time at which it was due.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn drive_steadily(channels: &[Channel], rate: u32, length: Duration) -> Result<Measured> {
    let (start, interval) = (Instant::now(), Duration::from_secs(1) / rate);
    let mut puts = JoinSet::new();
    // Tokio's timers have a resolution of 1 ms, which would start the puts in bursts.
    tokio::task::block_in_place(|| {
        let numbers = (0..u32::MAX).take_while(|number| interval * *number < length);
        for (number, channel) in numbers.zip(channels.iter().cycle().cloned()) {
            let due = start + interval * number;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            puts.spawn(async move {
                Caller::new(channel, Call::Put).await?.call(number.into()).await?;
                anyhow::Ok(due.elapsed())
            });
        }
    });
    let mut latency_us = Histogram::new(3)?;
    while let Some(latency) = puts.join_next().await {
        latency_us.record(u64::try_from(latency??.as_micros())?.max(1))?;
    }
    Ok(Measured { operations: latency_us.len(), elapsed: start.elapsed().max(length), latency_us })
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
