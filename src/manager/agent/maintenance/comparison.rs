//! The leader agent compares the members' data, records a member that the majority outvotes, takes it out of service and clears
//! the CORRUPT alarm. The reconcile loop replaces it. docs/operations/corruption.md

pub(crate) mod confirm;
mod decide;
pub(crate) mod examine;
mod input;
pub(crate) mod poll;
mod schedule;

use std::sync::{Arc, atomic::Ordering};

use base::ErrorChain;
use client::Scope;
use client::{Alarm, Client, ClientError};
use control::{
    ControlError, ControlState, Divergence, DivergenceEntry, Entry, Finding, NodeRecord, Task,
};
use host::ComparisonReport;
use spec::{ClusterSpec, Launch, RecoveryMode};
use tokio::time::{Duration, Instant};
use verdict::{HashResponse, HashVerdict};
use wire::etcdserverpb::AlarmType;

use self::{
    decide::{ComparisonInput, DecisionInput, Mandate, Round, Step, VoterProcess},
    poll::Voters,
    schedule::{Coverage, Schedule},
};
use crate::{
    admission::Operation,
    background::{self, BULK_LIMIT, Periodic},
    cluster::AgentContext,
    execute, hosts,
    progress::ProgressSender,
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// R16: an alarm that returns although all hashes agree is left to the operator.
const UNEXPLAINED_PAUSE: Duration = Duration::from_secs(60 * 60);
/// Between two starts without the initial check, which bypass the supervisor's back-off.
const UNCHECKED_PAUSE: Duration = Duration::from_secs(10);
const GUIDE: &str = "docs/operations/corruption.md";

/// Why a step had no effect.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("cannot record the result")]
    Record(#[from] ControlError),
    #[error("cannot clear the CORRUPT alarm")]
    Disarm(#[from] ClientError),
    #[error("cannot connect to the members: {0}")]
    Connect(host::ConnectError),
    #[error("{node}: {reason}")]
    Task { node: String, reason: String },
}

/// The leader agent's state. A new leader starts from scratch.
#[derive(Debug)]
struct Comparer {
    schedule: Schedule,
    previous: Option<Round>,
    latest: Option<Round>,
    compared_ms: Option<u64>,
    disarmed_unexplained: Option<Instant>,
    started_unchecked: Option<Instant>,
}

/// One pass of the loop.
struct Pass<'a> {
    cluster: &'a AgentContext,
    spec: &'a ClusterSpec,
    state: &'a ControlState,
    voters: &'a Voters<'a>,
}

/// Compares the members while this agent is the leader.
#[derive(Default)]
pub(crate) struct ComparisonTask(Option<Comparer>);

impl Periodic for ComparisonTask {
    const NAME: &'static str = "comparison";
    const PERIOD: Duration = POLL_INTERVAL;
    const LIMIT: Duration = BULK_LIMIT;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> background::Round {
        let state = cluster.control.state();
        let is_in_charge = cluster.leader_term().is_some()
            && state
                .serving_lineage()
                .is_some_and(|it| it.voters() > 1 || !state.divergent.is_empty());
        let Some(spec) = cluster.spec().ok().flatten().filter(|_| is_in_charge) else {
            self.suspend(cluster);
            return background::Round::Done;
        };
        let comparer = self.0.get_or_insert_with(Comparer::new);
        let report = Box::pin(comparer.pass(cluster, &spec)).await;
        let before = cluster.comparison.report.lock().replace(report.clone()).unwrap_or_default();
        let is_failing = report.warning.is_some();
        let is_news = before.warning.is_none() || report.disputed && !before.disputed;
        if let Some(warning) = report.warning.filter(|_| is_news) {
            tracing::warn!("{warning}");
            note(cluster, warning).await;
        }
        background::Round::Reported { is_failing }
    }

    fn suspend(&mut self, cluster: &AgentContext) {
        (self.0, *cluster.comparison.report.lock()) = (None, None);
    }
}

impl Comparer {
    fn new() -> Self {
        Self {
            schedule: Schedule::new(Instant::now()),
            previous: None,
            latest: None,
            compared_ms: None,
            disarmed_unexplained: None,
            started_unchecked: None,
        }
    }

    async fn pass(&mut self, cluster: &AgentContext, spec: &ClusterSpec) -> ComparisonReport {
        let answers = hosts::routine_poll(cluster, spec).await;
        let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
        let reports: Vec<_> = answers.iter().flat_map(hosts::HostAnswer::reports).collect();
        let state = cluster.control.state();
        let voters = Voters::of(&observation, &state);
        let input = input::input(&voters, &observation, &reports, &state);
        let pass = Pass { cluster, spec, state: &state, voters: &voters };
        let observed = Instant::now();
        let is_requested = cluster.comparison.is_requested.swap(false, Ordering::Relaxed);
        if is_requested || self.is_due(&input, &state) {
            self.compare(&pass, &input).await;
        }
        let records = &input::records(&voters, &state);
        let mandate = match (&state.paused, spec.recovery.mode) {
            (Some(_), _) => Mandate::Paused,
            (None, RecoveryMode::Auto) => Mandate::Auto,
            (None, RecoveryMode::Ask | RecoveryMode::Off) => Mandate::Report,
        };
        let (previous, latest) = (self.previous.as_ref(), self.latest.as_ref());
        let case = DecisionInput { input: &input, previous, latest, records, mandate };
        let (mut steps, is_repeated) = (case.steps(), case.repeated().is_some());
        // After a slow comparison, leave stopping and starting nodes to the next pass, which has a
        // fresh observation.
        if observed.elapsed() > POLL_INTERVAL {
            steps.retain(|step| !matches!(step, Step::TakeOut(_) | Step::StartUnchecked(_)));
        }
        let may_skip_checks =
            self.started_unchecked.is_none_or(|at| at.elapsed() > UNCHECKED_PAUSE);
        steps.retain(|step| may_skip_checks || !matches!(step, Step::StartUnchecked(_)));
        let mut failure = None;
        for step in steps {
            failure = self.carry_out(&pass, step).await.err().or(failure);
        }
        self.report(&input, &cluster.control.state(), is_repeated, failure.as_ref())
    }

    /// Restarts during a request are compared once, after it, unless something is wrong already.
    fn is_due(&self, input: &ComparisonInput, state: &ControlState) -> bool {
        let is_urgent =
            input.reports_alarm || input.barred().next().is_some() || !state.divergent.is_empty();
        let has_changed = self.latest.as_ref().is_none_or(|it| it.input != *input);
        self.schedule.is_due(Instant::now()) || has_changed && (is_urgent || state.goal.is_none())
    }

    async fn compare(&mut self, pass: &Pass<'_>, input: &ComparisonInput) {
        let started = Instant::now();
        let comparison = pass.voters.poll(pass.cluster).compare(Scope::All).await;
        let took = started.elapsed();
        // Listing alarms adds an entry to the log. Only etcd 3.3 needs it, because its status lacks them.
        let is_old = |it: &&plan::NodeObservation| {
            it.status.known().is_some_and(|it| it.version.starts_with("3.3."))
        };
        let alarm = if input.reports_alarm || pass.voters.nodes.iter().any(is_old) {
            pass.corrupt_alarms().await.ok().map(|(_, alarms)| !alarms.is_empty())
        } else {
            Some(false)
        };
        let round = Round { input: input.clone(), comparison, alarm };
        let coverage = coverage(&round, pass.state);
        self.schedule.attempted(coverage, took, Instant::now());
        if coverage == Coverage::Complete {
            self.compared_ms = Some(pass.cluster.now_ms());
        }
        let is_notable = round.comparison.verdict.has_disagreement()
            || alarm == Some(true)
            || !pass.state.divergent.is_empty();
        if is_notable && !self.latest.as_ref().is_some_and(|last| round.repeats(last)) {
            self.schedule.repeat(Instant::now());
        }
        self.previous = self.latest.replace(round);
    }

    async fn carry_out(&mut self, pass: &Pass<'_>, step: Step) -> Result<(), StepError> {
        let cluster = pass.cluster;
        let is_recent = |at: Instant| at.elapsed() < UNEXPLAINED_PAUSE;
        match step {
            Step::Record { node, finding } => {
                let latest = self.latest.as_ref();
                let Some(found) = latest.and_then(|it| divergence(it, pass.state, &node, finding))
                else {
                    return Ok(());
                };
                let entry = DivergenceEntry::Found(found);
                cluster.commit_as_leader(Entry::Divergence { node, entry }).await?;
            }
            Step::Resolve(node) => {
                let entry = DivergenceEntry::Resolved;
                cluster.commit_as_leader(Entry::Divergence { node, entry }).await?;
            }
            // R11: no other member may be stopping. On SIGTERM a leader hands over first.
            Step::TakeOut(_)
                if cluster.control.state().goal.is_some() || cluster.defragmenting().is_some() => {}
            Step::TakeOut(node) => {
                pass.run_task(&node, Task::Stop { for_good: false }).await?;
                note(
                    cluster,
                    format!("{node} is taken out of service: its data differs from the majority's"),
                )
                .await;
            }
            Step::StartUnchecked(node) => {
                self.started_unchecked = Some(Instant::now());
                let result = pass.run_task(&node, Task::StartUnchecked).await?;
                note(cluster, format!("{node} {result}")).await;
            }
            Step::DisarmUnexplained if self.disarmed_unexplained.is_some_and(is_recent) => {}
            Step::Disarm | Step::DisarmUnexplained => {
                let (client, alarms) = pass.corrupt_alarms().await?;
                for alarm in alarms {
                    client.disarm(alarm).await?;
                }
                if step == Step::DisarmUnexplained {
                    self.disarmed_unexplained = Some(Instant::now());
                }
                (self.previous, self.latest) = (None, None);
                note(
                    cluster,
                    "the CORRUPT alarm is cleared: all members in service have the same data"
                        .to_owned(),
                )
                .await;
            }
        }
        Ok(())
    }

    fn report(
        &self,
        input: &ComparisonInput,
        state: &ControlState,
        is_repeated: bool,
        failure: Option<&StepError>,
    ) -> ComparisonReport {
        let mut report =
            ComparisonReport { compared_ms: self.compared_ms, ..ComparisonReport::default() };
        let Some(latest) = &self.latest else { return report };
        let comparison = &latest.comparison;
        report.revision = Some(comparison.revision).filter(|it| *it > 0);
        report.answers = comparison.lines();
        let evidence = format!("revision {}: {}", comparison.revision, report.answers.join("; "));
        let outvoted = latest.majority().into_iter().flat_map(|it| &it.outvoted);
        let is_unrecorded = outvoted.into_iter().any(|node| state.divergence(node).is_none());
        let was_disputed =
            self.previous.as_ref().is_some_and(|it| it.comparison.verdict == HashVerdict::Disputed);
        report.disputed = was_disputed && comparison.verdict == HashVerdict::Disputed
            || is_repeated && is_unrecorded;
        let barred: Vec<&str> = input
            .barred()
            .filter(|it| state.divergence(it).is_none())
            .map(String::as_str)
            .collect();
        let is_unexplained =
            is_repeated && latest.alarm == Some(true) && state.divergent.is_empty();
        report.warning = if let Some(failure) = failure {
            Some(format!(
                "cannot act on the comparison of the members' data ({evidence}): {}",
                ErrorChain(failure)
            ))
        } else if report.disputed {
            Some(format!(
                "members hold different data and no hash has a majority of all voters ({evidence}). Nothing is replaced. Start every voter, or decide which data is right: {GUIDE}"
            ))
        } else if !barred.is_empty() && latest.majority().is_none() {
            Some(format!(
                "the initial corruption check of {} found a peer with different data, and there is no majority to determine which data is correct. Start every voter: {GUIDE}",
                barred.join(", ")
            ))
        } else if is_unexplained {
            Some(format!(
                "the CORRUPT alarm blocks writes, but no member is outvoted ({evidence}). Once every voter is listed with the same hash, run `etcd-manager ctl alarm disarm`"
            ))
        } else if self.schedule.is_overdue(Instant::now()) {
            Some(format!(
                "the comparison of the members' data is overdue, so corruption would go unnoticed ({evidence}): {GUIDE}"
            ))
        } else {
            None
        };
        report
    }
}

impl Pass<'_> {
    async fn corrupt_alarms(&self) -> Result<(Client, Vec<Alarm>), StepError> {
        let members: Vec<Launch> =
            self.voters.nodes.iter().filter_map(|it| poll::answering(it).cloned()).collect();
        let client = poll::client(self.cluster, &members).map_err(StepError::Connect)?;
        let mut alarms = client.alarms().await?;
        alarms.retain(|alarm| alarm.kind == AlarmType::Corrupt);
        Ok((client, alarms))
    }

    async fn run_task(&self, node: &str, task: Task) -> Result<String, StepError> {
        let Self { cluster, spec, .. } = *self;
        let progress = &ProgressSender::to_log();
        let deadline = Instant::now() + spec.supervise.stop_timeout;
        let step = execute::Step { cluster, spec, progress, deadline, is_superseded: &|| false };
        let done = step.run_task(node, task).await;
        done.map_err(|error| StepError::Task {
            node: node.to_owned(),
            reason: ErrorChain(&error).to_string(),
        })
    }
}

fn coverage(round: &Round, state: &ControlState) -> Coverage {
    let Some(majority) = round.majority() else {
        // A dispute is a result, and has its own warning.
        return if round.comparison.verdict == HashVerdict::Disputed {
            Coverage::AllRunning
        } else {
            Coverage::Partial
        };
    };
    let is_missing = |(node, _): &(&String, &VoterProcess)| {
        !majority.agreeing.contains(node)
            && !majority.outvoted.contains(node)
            && state.divergence(node).is_none()
    };
    let missing: Vec<_> = round.input.nodes.iter().filter(is_missing).collect();
    if round.alarm.is_none()
        || missing.iter().any(|(_, it)| matches!(it, VoterProcess::Answering { .. }))
    {
        Coverage::Partial
    } else if missing.is_empty() {
        Coverage::Complete
    } else {
        Coverage::AllRunning
    }
}

fn divergence(
    round: &Round,
    state: &ControlState,
    node: &str,
    finding: Option<Finding>,
) -> Option<Divergence> {
    let (cluster, member) = state.node(node).and_then(NodeRecord::member)?;
    let majority = round.majority()?;
    let answer = match round.comparison.answers.get(node)? {
        HashResponse::Unavailable(_) => "does not start".to_owned(),
        answer => answer.to_string(),
    };
    Some(Divergence {
        cluster,
        member,
        revision: round.comparison.revision,
        compacted: majority.digest.compacted,
        hash: majority.digest.hash,
        majority: majority.agreeing.clone(),
        answer,
        finding,
    })
}

/// Adds an event.
async fn note(cluster: &AgentContext, text: String) {
    if let Err(error) = cluster.commit_as_leader(Entry::event(text)).await {
        tracing::warn!("cannot record an event: {}", ErrorChain(&error));
    }
}
