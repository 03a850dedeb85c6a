//! The live state of a cluster, for `top`, `status --watch` and `dashboard`.
//!
//! A [`Collector`] polls one agent from a thread of its own (`poll`), and switches to another agent
//! if that one fails (`failover`). Readers never wait for the network. An [`Overview`] is built
//! when it is read, so its data becomes stale even if the thread has stopped.

pub(crate) mod answers;
pub(crate) mod clients;
mod failover;
mod operation;
mod poll;
pub(crate) mod text;

#[cfg(test)]
pub(crate) mod tests;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{
    Advice, StatusReport,
    history::{History, Sample},
};
use base::Clock;
use control::{Event, recovery::Recovery};
use host::MemberReport;
use ops::{connect::options::AgentOptions, environment::Environment, outcome::Failure};
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

pub(crate) use self::{
    answers::{Answers, Level, Problem},
    operation::Operation,
};
use crate::{ui::status_table::StatusView, ui::text::view_for};

/// A handle to the polling thread, which stops when the last handle is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Collector {
    collected: watch::Receiver<Collected>,
    clock: Arc<dyn Clock>,
}

/// The state of the cluster at one moment.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Overview {
    /// This machine's clock, in milliseconds since 1970.
    pub(crate) now_ms: u64,
    /// Why no agent is in use.
    pub(crate) connection_error: Option<String>,
    pub(crate) status: Part<StatusReport>,
    /// Oldest first.
    pub(crate) events: Part<Vec<Event>>,
    /// By node. Nodes without a recent sample are absent.
    pub(crate) rates: Part<BTreeMap<String, Rates>>,
    /// The operation in progress, according to `status` and `events`.
    pub(crate) operation: Option<Operation>,
    /// The most serious first.
    pub(crate) problems: Vec<Problem>,
    /// The next step that `status` prints.
    pub(crate) next_step: Option<Advice>,
    pub(crate) answers: Answers,
}

/// Data from one call to the agent.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Part<T> {
    /// Absent until the call has succeeded once.
    pub(crate) value: Option<T>,
    pub(crate) age_ms: Option<u64>,
    /// Whether the value is missing or overdue, or its agent has stopped answering.
    pub(crate) is_stale: bool,
}

/// The load of one member.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Rates {
    pub(crate) requests_per_s: Option<f64>,
    /// The mean duration of a WAL sync; absent while there are no writes.
    pub(crate) fsync_ms: Option<f64>,
    /// `requests_per_s` in each recent interval, oldest first; absent where there is no sample.
    pub(crate) recent_requests: Vec<Option<f64>>,
}

/// The responses that `poll` has received.
#[derive(Debug, Default)]
struct Collected {
    /// Directs suggested commands at the same cluster.
    view: StatusView,
    /// The agent in use; absent during a failover.
    agent: Option<AgentClient<Channel>>,
    connection_error: Option<String>,
    status: Option<Fetched<StatusReport>>,
    /// The epoch of the cluster generation, from the same response as `status`.
    epoch: Option<u64>,
    events: Option<Fetched<Vec<Event>>>,
    history: Option<Fetched<History>>,
    /// The newest recovery or restore.
    recovery: Option<Recovery>,
}

#[derive(Debug)]
struct Fetched<T> {
    value: T,
    at: Moment,
    /// The age at which the next response is overdue.
    fresh_for: Duration,
}

/// A reading of both clocks. The monotonic clock stops while a laptop sleeps, and the wall clock
/// can be set back.
#[derive(Debug, Clone, Copy)]
struct Moment {
    monotonic: Instant,
    wall_ms: u64,
}

impl Collector {
    /// Connects to the cluster as `status` does, and returns once the first status has arrived.
    pub(crate) async fn start(
        file: &Path,
        agent_options: &AgentOptions,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let clock = environment.clock.clone();
        let view = view_for(file, agent_options);
        let (sender, collected) = watch::channel(Collected { view, ..Collected::default() });
        let (started_in, started) = oneshot::channel();
        let selection =
            failover::Selection { file: file.to_owned(), agent_options: agent_options.clone() };
        let poller = poll::Poller { selection, collected: sender, clock: clock.clone() };
        // Finding an agent reads files and resolves names, which would block the caller's runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("overview".to_owned()).spawn(move || {
            runtime.block_on(Box::pin(poller.run(started_in)));
            runtime.shutdown_background();
        })?;
        started.await.map_err(|_closed| Failure::failed("the polling thread has stopped"))??;
        Ok(Self { collected, clock })
    }

    pub(crate) fn overview(&self) -> Overview {
        self.collected.borrow().overview(Moment::now(&*self.clock))
    }

    /// The agent in use, for further calls. Those need time limits of their own.
    pub(crate) fn agent(&self) -> Option<AgentClient<Channel>> {
        self.collected.borrow().agent.clone()
    }

    /// Waits for a response or a failure. Data also becomes stale without either.
    pub(crate) async fn changed(&mut self) {
        if self.collected.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Overview {
    /// The member's load, if it is known to be current.
    pub(crate) fn rates_of(&self, member: &MemberReport) -> Option<&Rates> {
        let is_current = !self.rates.is_stale && !self.status.is_stale && member.role.is_some();
        self.rates.value.as_ref().filter(|_| is_current)?.get(&member.name)
    }
}

impl Collected {
    fn overview(&self, now: Moment) -> Overview {
        let status = self.part(self.status.as_ref(), now, Clone::clone);
        let events = self.part(self.events.as_ref(), now, Clone::clone);
        let known_events = events.value.as_deref().unwrap_or_default();
        let report = status.value.as_ref();
        let operation =
            report.and_then(|it| Operation::of(it, known_events, self.recovery.as_ref()));
        let answers = match &self.status {
            Some(Fetched { value, at, .. }) if !status.is_stale => Answers {
                health: answers::health(value, operation.as_ref()),
                activity: answers::activity(value, operation.as_ref(), now.wall_ms),
                loss: answers::loss(value, self.epoch, at.wall_ms),
            },
            _ => Answers::unknown(status.age_ms, self.connection_error.is_none()),
        };
        Overview {
            now_ms: now.wall_ms,
            connection_error: self.connection_error.clone(),
            rates: self.part(self.history.as_ref(), now, rates),
            problems: report.map_or_default(answers::problems),
            next_step: report.and_then(|it| self.view.next_step(it)),
            status,
            events,
            operation,
            answers,
        }
    }

    fn part<T, U>(
        &self,
        fetched: Option<&Fetched<T>>,
        now: Moment,
        convert: impl FnOnce(&T) -> U,
    ) -> Part<U> {
        // Events are polled most often, so they are the first sign that the agent has stopped.
        let is_agent_late = self.events.as_ref().is_some_and(|it| it.is_overdue(now));
        let is_overdue = is_agent_late || fetched.is_none_or(|it| it.is_overdue(now));
        Part {
            value: fetched.map(|it| convert(&it.value)),
            age_ms: fetched.map(|it| base::millis(now.since(it.at))),
            is_stale: is_overdue || self.connection_error.is_some(),
        }
    }
}

impl<T> Fetched<T> {
    fn is_overdue(&self, now: Moment) -> bool {
        now.since(self.at) > self.fresh_for
    }
}

impl Moment {
    fn now(clock: &dyn Clock) -> Self {
        Self { monotonic: clock.now(), wall_ms: base::unix_ms(clock.wall()) }
    }

    fn since(self, earlier: Self) -> Duration {
        let wall = Duration::from_millis(self.wall_ms.saturating_sub(earlier.wall_ms));
        self.monotonic.saturating_duration_since(earlier.monotonic).max(wall)
    }
}

/// The newest sample of each node. Samples are compared with each other, because this machine's
/// clock may differ from the hosts'.
fn rates(history: &History) -> BTreeMap<String, Rates> {
    let newest_ms = history.nodes.values().filter_map(|it| Some(it.last()?.at_ms)).max();
    let oldest_ms = newest_ms.unwrap_or(0).saturating_sub(history.interval_ms.saturating_mul(3));
    let nodes = history.nodes.iter().filter_map(|(node, samples)| {
        let last = samples.last().filter(|sample| sample.at_ms >= oldest_ms)?;
        let rates = Rates {
            requests_per_s: last.requests_per_s,
            fsync_ms: last.fsync_ms,
            recent_requests: request_series(samples, history.interval_ms),
        };
        Some((node.clone(), rates))
    });
    nodes.collect()
}

fn request_series(samples: &[Sample], interval_ms: u64) -> Vec<Option<f64>> {
    /// Bounds a gap that a change of the host's clock has caused.
    const GAP_MAX: u64 = 30;
    let (mut series, mut previous_ms) = (Vec::new(), u64::MAX);
    for sample in samples {
        let apart_ms = sample.at_ms.saturating_sub(previous_ms).saturating_add(interval_ms / 2);
        let intervals = apart_ms.checked_div(interval_ms).unwrap_or(0);
        series.extend((1..intervals.min(GAP_MAX)).map(|_| None));
        series.push(sample.requests_per_s);
        previous_ms = sample.at_ms;
    }
    series
}
