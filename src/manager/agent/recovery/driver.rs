//! The leader agent's part of a recovery. Each turn acts on the committed phase, so a new leader
//! can continue (docs/internals/decisions/0025-recovery-is-driven-by-the-control-group.md).
//!
//! 1. `monitor`, or an operator, commits the start.
//! 2. `gather` fences the voters and chooses the seed: the member whose log is kept.
//! 3. `build` has the hosts accept that choice and builds new data directories from the seed.
//! 4. `open` installs them and starts the nodes. `users` decides when clients are admitted.
//!
//! Until the end of step 3 the attempt can be aborted, which lets the old nodes run again.

mod build;
mod gather;
pub(crate) mod monitor;
mod open;
mod power_off;
mod users;

use std::{collections::BTreeMap, sync::Arc};

use base::MemberId;
use control::{
    ControlError, Entry, Task,
    recovery::{Phase, Recovery, RecoveryEntry},
};
use parking_lot::Mutex;
use spec::ClusterSpec;
use tokio::time::{Duration, Instant};

use crate::{
    cluster::AgentContext,
    execute::{RESTORE_SILENCE_MAX, RESUMED_MAX, Step, error::TaskError},
    hosts,
    progress::ProgressSender,
    recovery::driver::monitor::Monitor,
};

/// Delay after a turn that made progress.
const AT_ONCE: Duration = Duration::from_millis(5);
/// Delay while waiting for nodes that were just started.
const SOON: Duration = Duration::from_millis(100);
/// Delay for any other wait.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The leader's in-memory state for the current recovery. A new leader starts it afresh.
#[derive(Debug)]
pub(crate) struct RecoveryProgress {
    id: u64,
    /// The current phase, and when this leader first saw it.
    phase: (Phase, Instant),
    /// The number of failures of each step.
    failures: BTreeMap<String, u32>,
    /// Since when the installed members have been without a healthy majority.
    unhealthy_since: Option<Instant>,
}

/// When to take the next turn.
pub(crate) enum Next {
    /// Immediately: the committed state has changed.
    Again,
    /// After [`SOON`].
    Soon,
    /// After [`POLL_INTERVAL`].
    Wait,
    /// In the next round, after the reconcile loop has done its other work.
    Round,
}

/// Watches for a loss of quorum and advances the current recovery. The reconcile loop calls it while
/// this agent leads.
#[derive(Debug)]
pub(crate) struct RecoveryDriver {
    cluster: Arc<AgentContext>,
    course: Option<RecoveryProgress>,
    monitor: Monitor,
    /// When each host last answered, or finished a task.
    heard: Mutex<BTreeMap<String, Instant>>,
}

impl RecoveryDriver {
    pub(crate) fn new(cluster: Arc<AgentContext>) -> Self {
        Self { cluster, course: None, monitor: Monitor::default(), heard: Mutex::default() }
    }

    /// Drops all in-memory state when this agent stops leading.
    pub(crate) fn reset(&mut self) {
        self.course = None;
        self.monitor = Monitor::default();
        self.heard.lock().clear();
    }

    /// Shortens the reconcile loop's pause while a loss of quorum is suspected.
    pub(crate) fn shorten(&self, pause: Option<Duration>) -> Option<Duration> {
        self.monitor.sooner(pause)
    }

    /// Takes one turn of the current recovery. Returns the delay before the next, or `None` if the
    /// loop may do other work.
    pub(crate) async fn advance(&mut self) -> Result<Option<Duration>, ControlError> {
        let state = self.cluster.control.state();
        let Some(recovery) = &state.recovery else {
            self.course = None;
            self.heard.lock().clear();
            return Ok(None);
        };
        let Ok(Some(spec)) = self.cluster.spec() else { return Ok(Some(POLL_INTERVAL)) };
        self.follow(recovery);
        let next = match recovery.phase {
            Phase::Gathering => self.gather(recovery, &spec).await?,
            Phase::Chosen => self.build(recovery, &spec).await?,
            Phase::Opened => self.put_in_place(recovery, &spec).await?,
            Phase::Closed | Phase::Failed | Phase::Aborted => Next::Round,
        };
        Ok(match next {
            Next::Again => Some(AT_ONCE),
            Next::Soon => Some(SOON),
            Next::Wait => Some(POLL_INTERVAL),
            Next::Round => None,
        })
    }

    fn follow(&mut self, recovery: &Recovery) {
        let (id, phase) = (recovery.id, recovery.phase);
        let known = self.course.take().filter(|course| course.id == id);
        let started = || RecoveryProgress {
            id,
            phase: (phase, Instant::now()),
            failures: BTreeMap::new(),
            unhealthy_since: None,
        };
        let course = self.course.insert(known.unwrap_or_else(started));
        if course.phase.0 != phase {
            course.phase = (phase, Instant::now());
        }
    }

    /// The time in the current phase under this leader. R15: it is used only to end waits.
    fn lasted(&self) -> Duration {
        self.course.as_ref().map_or(Duration::ZERO, |course| course.phase.1.elapsed())
    }

    /// Counts a failure of a step, and returns the new count.
    fn failed(&mut self, step: &str) -> u32 {
        let Some(course) = &mut self.course else { return 0 };
        let failures = course.failures.entry(step.to_owned()).or_default();
        *failures += 1;
        *failures
    }

    fn failures(&self, step: &str) -> u32 {
        let failures = self.course.as_ref().and_then(|course| course.failures.get(step));
        failures.copied().unwrap_or(0)
    }

    async fn commit_recovery(&self, entry: RecoveryEntry) -> Result<(), ControlError> {
        match self.cluster.commit_as_leader(Entry::Recovery(entry)).await {
            // A rejection means that the recovery has ended or advanced. The next turn sees that.
            Ok(_) | Err(ControlError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn abort(&self, recovery: &Recovery, reason: String) -> Result<Next, ControlError> {
        let attempt = recovery.attempt;
        tracing::warn!("aborting recovery {}: {reason}", recovery.id);
        self.commit_recovery(RecoveryEntry::Abort { attempt, reason }).await?;
        Ok(Next::Again)
    }

    /// Adds a line to the recovery's timeline, unless it is already there.
    async fn notify(&mut self, recovery: &Recovery, text: String) -> Result<(), ControlError> {
        if self.failed(&text) > 1 || recovery.timeline.iter().any(|event| event.text == text) {
            return Ok(());
        }
        self.commit_recovery(RecoveryEntry::TimelineEvent { attempt: recovery.attempt, text }).await
    }

    fn step<'a>(&'a self, spec: &'a ClusterSpec, progress: &'a ProgressSender) -> Step<'a> {
        let (cluster, deadline) = (&self.cluster, Instant::now() + RESUMED_MAX);
        Step { cluster, spec, progress, deadline, is_superseded: &|| false }
    }

    /// Runs a task on a node's host, within the task's own time limit.
    async fn run_task(
        &self,
        spec: &ClusterSpec,
        node: &str,
        task: Task,
    ) -> Result<String, TaskError> {
        let progress = ProgressSender::to_log();
        let output = self.step(spec, &progress).run_task(node, task).await?;
        self.heard.lock().insert(self.cluster.host.host_of(node, Some(spec)), Instant::now());
        Ok(output)
    }

    /// The reason to abort a restore, if the host with its snapshot has been silent for too long.
    fn lost_snapshot(
        &self,
        recovery: &Recovery,
        answering: &BTreeMap<String, Result<(), String>>,
    ) -> Option<String> {
        let host = &recovery.request.snapshot.as_ref().filter(|it| it.restores)?.host;
        let silence = self.heard.lock().get(host).map_or_else(|| self.lasted(), Instant::elapsed);
        (silence > RESTORE_SILENCE_MAX && answering.get(host).is_none_or(Result::is_err)).then(|| {
            format!("host {host}, which has the snapshot, has been unreachable for {RESTORE_SILENCE_MAX:?}, so nothing was restored")
        })
    }

    /// For each host, whether its agent is reachable, or the reason why not.
    async fn answering(&self, spec: &ClusterSpec) -> BTreeMap<String, Result<(), String>> {
        // Skip polling: it would wait for a member list, which times out without a quorum.
        if self.cluster.group.is_none() {
            return [(self.cluster.host.name().unwrap_or_default().to_owned(), Ok(()))].into();
        }
        let answers = hosts::ask_all_hosts(&self.cluster, spec, None).await;
        let answered = answers.iter().filter(|it| it.facts.is_ok());
        self.heard.lock().extend(answered.map(|it| (it.host.clone(), Instant::now())));
        let answer = |answer: hosts::HostAnswer| (answer.host, answer.facts.map(drop));
        answers.into_iter().map(answer).collect()
    }

    /// The member IDs and node names of the `desired` voters on reachable hosts.
    fn reachable<'a>(
        recovery: &'a Recovery,
        answering: &BTreeMap<String, Result<(), String>>,
        desired: impl Fn(MemberId) -> bool,
    ) -> Vec<(MemberId, &'a str)> {
        let voters = recovery.request.voters.iter().filter(|(member, _)| desired(**member));
        let voters =
            voters.filter(|(_, location)| answering.get(&location.host).is_some_and(Result::is_ok));
        voters.map(|(member, location)| (*member, location.node.as_str())).collect()
    }

    /// The latest committed state of the same attempt, or `None` if it has ended.
    fn renewed(&self, recovery: &Recovery) -> Option<Recovery> {
        let state = self.cluster.control.state();
        state.recovery.clone().filter(|it| it.attempt == recovery.attempt)
    }
}
