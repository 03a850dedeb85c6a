//! The collector's thread. Polls one agent until a call fails, and then asks `failover` for another.
//!
//! Events are cheap, so they are polled often and also show that the agent is alive. A status makes
//! every agent observe its nodes and list its backups, so it is polled at a pace that depends on its
//! cost. A new event, or a host that stops or starts sending samples, brings the next status forward.

use std::{collections::VecDeque, convert::Infallible, sync::Arc, time::Duration};

use agent::StatusReport;
use base::Clock;
use control::Event;
use control::EventKind;
use ops::outcome::Failure;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{sleep, timeout},
};
use tonic::transport::Channel;
use wire::agentpb::{EventsRequest, HistoryRequest, ReportRequest, agent_client::AgentClient};

use super::{
    Collected, Fetched, Moment,
    failover::{PolledAgent, Selection, agent_host, has_majority, parse, within},
};

const EVENTS_PAUSE: Duration = Duration::from_secs(1);
/// How late a call that the agent answers from memory may be before all data is stale.
const LATE_ANSWER: Duration = Duration::from_secs(3);
/// The time limit of such a call. It is longer, because a failover adds load to slow agents.
const ANSWER_MAX: Duration = Duration::from_secs(8);
/// The number of events kept, as in the agents.
const EVENTS_MAX: usize = 500;

/// Events shorten the pause between status calls at most by this factor.
const STATUS_SPEEDUP_MAX: u32 = 3;
const STATUS_PAUSE_MIN: Duration = Duration::from_secs(2);
/// Bounds the time for which a frozen node, which causes no event, is shown as healthy.
const STATUS_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The pause until the cost is known, if the cluster has been degraded from the start.
const STATUS_PAUSE_UNMEASURED: Duration = Duration::from_secs(6);
/// The pause after a status call, as a multiple of its duration. The aim is less than 2% of a
/// core.
const STATUS_PAUSE_FACTOR: u32 = 75;
/// The number of calls whose shortest duration estimates the cost of a status.
const STATUS_CALLS_KEPT: usize = 5;
/// How late the next status may be if the last one was healthy. A delay then suggests that a host
/// has failed.
const LATE_HEALTHY: Duration = Duration::from_secs(4);
/// The same if the agent is known to wait for a host or a member.
const LATE_DEGRADED: Duration = Duration::from_secs(15);

/// The agents take one sample in this time.
const HISTORY_PAUSE: Duration = Duration::from_secs(10);
const HISTORY_MAX: Duration = Duration::from_secs(15);
const HISTORY_WINDOW_MS: u64 = 5 * 60 * 1000;

/// The pause between searches while no agent answers. It doubles up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);
/// The pause between searches while the agent in use has no quorum.
const MAJORITY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Poller {
    pub(super) selection: Selection,
    pub(super) collected: watch::Sender<Collected>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Poller {
    /// Reports the result of the first connection to `started`, and polls until no reader is left.
    pub(super) async fn run(self, started: oneshot::Sender<Result<(), Failure>>) {
        let mut agent = match self.selection.connect(None).await {
            Ok(source) => self.publish(source, STATUS_PAUSE_MIN),
            Err(failure) => return drop(started.send(Err(failure))),
        };
        drop(started.send(Ok(())));
        let polling = async {
            loop {
                let source = match Box::pin(self.follow(agent.clone())).await {
                    Ok(better) => better,
                    Err(failure) => Box::pin(self.fail_over(failure)).await,
                };
                agent = self.publish(source, STATUS_PAUSE_MIN);
            }
        };
        tokio::select! {
            () = polling => {}
            () = self.collected.closed() => {}
        }
    }

    /// Polls one agent until it fails, or a better one is found.
    async fn follow(&self, agent: AgentClient<Channel>) -> Result<PolledAgent, Failure> {
        let has_news = Notify::new();
        tokio::select! {
            Err(failure) = self.poll_status(agent.clone(), &has_news) => Err(failure),
            Err(failure) = self.poll_events(agent.clone(), &has_news) => Err(failure),
            never = self.poll_history(agent, &has_news) => match never {},
            better = self.await_majority() => Ok(better),
        }
    }

    async fn fail_over(&self, mut failure: Failure) -> PolledAgent {
        let last = self.last_report();
        failure.text = format!("lost the agent on {}: {}", agent_host(&last), failure.text);
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            self.collected.send_modify(|collected| {
                collected.agent = None;
                collected.connection_error = Some(failure.text);
            });
            // Also limits the rate of searches if an agent fails right after each one.
            sleep(pause).await;
            pause = base::Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX).after(Some(pause));
            match self.selection.replace(&last).await {
                Ok(source) => return source,
                Err(next) => failure = next,
            }
        }
    }

    async fn await_majority(&self) -> PolledAgent {
        loop {
            sleep(MAJORITY_PAUSE).await;
            let last = self.last_report();
            if !has_majority(&last)
                && let Some(source) = self.selection.find_majority(&last).await
            {
                return source;
            }
        }
    }

    async fn poll_status(
        &self,
        agent: AgentClient<Channel>,
        has_news: &Notify,
    ) -> Result<Infallible, Failure> {
        let (mut pause, mut durations) = (STATUS_PAUSE_MIN, VecDeque::new());
        loop {
            let gap = pause / STATUS_SPEEDUP_MAX;
            sleep(gap).await;
            timeout(pause - gap, has_news.notified()).await.unwrap_or_default();
            let requested_at = Moment::now(&*self.clock);
            self.collected.send_modify(|collected| {
                if let Some(last) = &mut collected.status {
                    last.fresh_for =
                        last.fresh_for.min(requested_at.since(last.at) + lateness(&last.value));
                }
            });
            let source =
                self.selection.ask(agent.clone()).await?.of_same_cluster(&self.last_report())?;
            // In a degraded cluster, the duration is mostly time spent waiting.
            if is_healthy(&source.report) {
                durations.truncate(STATUS_CALLS_KEPT - 1);
                durations.push_front(Moment::now(&*self.clock).since(requested_at));
                let cost = durations.iter().min().copied().unwrap_or_default();
                pause = (cost * STATUS_PAUSE_FACTOR).clamp(STATUS_PAUSE_MIN, STATUS_PAUSE_MAX);
            } else if durations.is_empty() {
                pause = STATUS_PAUSE_UNMEASURED;
            }
            self.publish(source, pause);
        }
    }

    /// Starts from the first event, because numbers can differ between control groups.
    async fn poll_events(
        &self,
        mut agent: AgentClient<Channel>,
        has_news: &Notify,
    ) -> Result<Infallible, Failure> {
        let mut events: Vec<Event> = Vec::new();
        let mut needs_report = false;
        loop {
            let after = events.last().map_or(0, |event| event.number);
            let answer = within(ANSWER_MAX, agent.events(EventsRequest { after })).await?;
            let newer: Vec<Event> = parse(&answer.json, "events")?;
            if after > 0 && !newer.is_empty() {
                has_news.notify_one();
            }
            needs_report |=
                after == 0 || newer.iter().any(|event| event.kind == EventKind::Recovery);
            if needs_report {
                // The call fails if there has been no recovery.
                let report = within(ANSWER_MAX, agent.report(ReportRequest { id: 0 })).await;
                let recovery: Option<control::recovery::Recovery> =
                    report.and_then(|it| parse(&it.json, "report")).ok();
                needs_report = recovery.as_ref().is_some_and(|it| it.ended_ms.is_none());
                self.collected.send_modify(|collected| collected.recovery = recovery);
            }
            events.extend(newer);
            events.drain(..events.len().saturating_sub(EVENTS_MAX));
            let fetched = self.fetched(events.clone(), EVENTS_PAUSE + LATE_ANSWER);
            self.collected.send_modify(|collected| collected.events = Some(fetched));
            sleep(EVENTS_PAUSE).await;
        }
    }

    /// A failure only makes the rates stale.
    async fn poll_history(&self, mut agent: AgentClient<Channel>, has_news: &Notify) -> Infallible {
        let mut unreachable = 0;
        loop {
            let request = HistoryRequest { window_ms: HISTORY_WINDOW_MS };
            let answer = within(HISTORY_MAX, agent.history(request)).await;
            if let Ok(answer) = &answer
                && std::mem::replace(&mut unreachable, answer.unreachable.len())
                    != answer.unreachable.len()
            {
                has_news.notify_one();
            }
            if let Ok(history) = answer.and_then(|it| parse(&it.json, "history")) {
                let fetched = self.fetched(history, HISTORY_PAUSE + HISTORY_MAX);
                self.collected.send_modify(|collected| collected.history = Some(fetched));
            }
            sleep(HISTORY_PAUSE).await;
        }
    }

    /// Publishes a status whose successor is requested after `pause`, and returns its agent.
    fn publish(&self, source: PolledAgent, pause: Duration) -> AgentClient<Channel> {
        let PolledAgent { agent, report, epoch } = source;
        let fresh_for = pause + lateness(&report);
        let fetched = self.fetched(report, fresh_for);
        self.collected.send_modify(|collected| {
            (collected.agent, collected.connection_error) = (Some(agent.clone()), None);
            (collected.status, collected.epoch) = (Some(fetched), epoch);
        });
        agent
    }

    fn fetched<T>(&self, value: T, fresh_for: Duration) -> Fetched<T> {
        Fetched { value, at: Moment::now(&*self.clock), fresh_for }
    }

    fn last_report(&self) -> StatusReport {
        let collected = self.collected.borrow();
        collected.status.as_ref().expect("`run` publishes a status first").value.clone()
    }
}

/// How long the call after this report may take before the report is stale.
fn lateness(report: &StatusReport) -> Duration {
    if is_healthy(report) { LATE_HEALTHY } else { LATE_DEGRADED }
}

fn is_healthy(report: &StatusReport) -> bool {
    report.hosts.iter().all(|host| host.answers)
        && report.members.iter().all(host::MemberReport::is_healthy)
}
