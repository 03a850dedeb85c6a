//! Workload definitions: the request type, the number of clients and the number of connections.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::{
    calls::{Call, Caller, KEYS},
    kubernetes, patroni,
    repeat::{self, Measured, Repeated as _},
    target::Target,
    watch,
};

/// Connections of a load, at most. Some loads use only one per member.
const CONNECTIONS_MAX: usize = 100;
const MEMBERS: usize = 3;
/// The clients that write the keys for a load of reads.
const WRITERS: usize = 20;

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
    Patroni,
    Kubernetes,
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
            "bigput" => What::Calls(Call::LargePut),
            "steady" => What::Steady,
            "txn" => What::Calls(Call::Txn),
            "get" => What::Calls(Call::Get),
            "sget" => What::Calls(Call::SerializableGet),
            "range" => What::Calls(Call::RangeThousand),
            "grant" => What::Calls(Call::Grant),
            "keepalive" => What::Calls(Call::KeepAlive),
            "watch" => What::Watchers,
            "bystanders" => What::Bystanders,
            "patroni" => What::Patroni,
            "kubernetes" => What::Kubernetes,
            other => bail!(
                "unknown load {other:?}: use put, bigput, steady, txn, get, sget, range, grant, keepalive, watch, bystanders, patroni or kubernetes"
            ),
        };
        let clients: usize = clients.parse().with_context(|| format!("the number in {name:?}"))?;
        ensure!(clients > 0, "the number in {name:?} must be at least 1");
        if matches!(what, What::Steady | What::Patroni | What::Kubernetes) {
            return Ok(Self { what, clients, connections: MEMBERS, leader_only });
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
            What::Watchers | What::Bystanders | What::Patroni | What::Kubernetes => false,
        }
    }

    /// Writes the keys that the load reads, and opens its connections.
    pub(crate) async fn prepare(self, target: &mut Target) -> Result<Vec<Channel>> {
        if self.leader_only {
            target.urls.truncate(1);
        }
        let mut channels = Vec::new();
        for number in 0..self.connections {
            channels.push(target.channel(number).await?);
        }
        if let What::Calls(Call::Get | Call::SerializableGet | Call::RangeThousand) = self.what {
            // One put at a time would take minutes at a distance.
            let mut writers = JoinSet::new();
            for first in 0..WRITERS {
                let mut caller = Caller::new(channels[0].clone(), Call::Put).await?;
                writers.spawn(async move {
                    for number in (0..KEYS).skip(first).step_by(WRITERS) {
                        caller.call(number).await?;
                    }
                    Ok(())
                });
            }
            writers.join_all().await.into_iter().collect::<Result<()>>()?;
        }
        Ok(channels)
    }

    /// Runs the workload for `length`, on the connections from [`Self::prepare`].
    pub(crate) async fn drive(
        self,
        target: &Target,
        channels: &[Channel],
        length: Duration,
    ) -> Result<Measured> {
        match self.what {
            What::Calls(call) => {
                let mut callers = Vec::new();
                for channel in channels.iter().cycle().take(self.clients) {
                    callers.push(Caller::new(channel.clone(), call).await?);
                }
                repeat::run(callers, length).await
            }
            What::Steady => drive_steadily(channels, self.clients.try_into()?, length).await,
            What::Watchers => watch::watchers(channels, self.clients, length).await,
            What::Bystanders => watch::bystanders(channels, self.clients, length).await,
            What::Patroni => Box::pin(patroni::drive(target, self.clients, length)).await,
            What::Kubernetes => kubernetes::drive(channels, self.clients, length).await,
        }
    }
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
