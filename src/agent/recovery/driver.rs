//! The leader's part of a recovery: each turn does what the committed phase asks for, so that any next leader goes on
//! (docs/decisions/0025-recovery-is-driven-by-the-control-group.md).
//!
//! ```text
//!  leader: suspicion or a person ──> BEGIN ──> FENCE orders ──> decide ──> ACCEPT orders ──> image, stage ──> OPEN ──> install, start
//!  agents:                       promise, attest ─┘              └─ accept, durably                └─ or ABORT: let go
//! ```

mod build;
mod gather;
pub(crate) mod monitor;
mod open;
mod power_off;

use std::{collections::BTreeMap, sync::Arc};

use base::MemberId;
use control::{
    ControlError, Entry, Task,
    recovery::{Phase, Recovery, RecoveryEntry},
};
use spec::ClusterSpec;
use tokio::time::{Duration, Instant};

use crate::{
    cluster::Cluster,
    execute::{RESUMED_MAX, Step, error::TaskError},
    hosts,
    progress::ProgressSender,
    recovery::driver::monitor::Monitor,
};

/// Pause before a turn that went on.
const AT_ONCE: Duration = Duration::from_millis(5);
/// Pause before a turn that waits for nodes that were just started.
const SOON: Duration = Duration::from_millis(100);
/// Pause before a turn that waits for something.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What the leader remembers of the recovery under way; the next one begins it anew.
#[derive(Debug)]
pub(crate) struct RecoveryProgress {
    /// Which.
    id: u64,
    /// In which phase since when.
    phase: (Phase, Instant),
    /// How often each of its steps failed.
    failures: BTreeMap<String, u32>,
}

/// How a turn ended.
pub(crate) enum Next {
    /// The committed state has moved on.
    Again,
    /// Something is expected at any moment.
    Soon,
    /// Something is waited for.
    Wait,
    /// What else there is to do can be done beside it.
    Beside,
}

/// Watches for a loss of quorum and advances the current recovery. The reconcile loop calls it while
/// this agent leads.
#[derive(Debug)]
pub(crate) struct RecoveryDriver {
    cluster: Arc<Cluster>,
    course: Option<RecoveryProgress>,
    monitor: Monitor,
}

impl RecoveryDriver {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, course: None, monitor: Monitor::default() }
    }

    /// Drops all in-memory state when this agent stops leading.
    pub(crate) fn reset(&mut self) {
        self.course = None;
        self.monitor = Monitor::default();
    }

    /// Shortens the reconcile loop's pause while a loss of quorum is suspected.
    pub(crate) fn shorten(&self, pause: Option<Duration>) -> Option<Duration> {
        self.monitor.sooner(pause)
    }

    /// One turn of the recovery under way; returns how long to wait, or nothing if other things may be done now.
    pub(crate) async fn advance(
        &mut self,
        waiting: Option<&ProgressSender>,
    ) -> Result<Option<Duration>, ControlError> {
        let state = self.cluster.control.state();
        let Some(recovery) = &state.recovery else {
            self.course = None;
            return Ok(None);
        };
        let Ok(Some(spec)) = self.cluster.spec() else { return Ok(Some(POLL_INTERVAL)) };
        self.follow(recovery);
        if let Some(progress) = waiting {
            progress.waiting(format!("recovery {} is in progress", recovery.id));
        }
        let next = match recovery.phase {
            Phase::Gathering => self.gather(recovery, &spec).await?,
            Phase::Chosen => self.build(recovery, &spec).await?,
            Phase::Opened => self.put_in_place(recovery, &spec).await?,
            Phase::Closed | Phase::Aborted => Next::Beside,
        };
        Ok(match next {
            Next::Again => Some(AT_ONCE),
            Next::Soon => Some(SOON),
            Next::Wait => Some(POLL_INTERVAL),
            Next::Beside => None,
        })
    }

    fn follow(&mut self, recovery: &Recovery) {
        let (id, phase) = (recovery.id, recovery.phase);
        let known = self.course.take().filter(|course| course.id == id);
        let begun =
            || RecoveryProgress { id, phase: (phase, Instant::now()), failures: BTreeMap::new() };
        let course = self.course.insert(known.unwrap_or_else(begun));
        if course.phase.0 != phase {
            course.phase = (phase, Instant::now());
        }
    }

    /// For how long it has been in this phase under this leader (R15: it only ends waiting).
    fn lasted(&self) -> Duration {
        self.course.as_ref().map_or(Duration::ZERO, |course| course.phase.1.elapsed())
    }

    /// Counts a failure of a step.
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
            // It is over, or further on: the next turn looks.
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

    /// Something worth a line of the report, each once.
    async fn tell(&mut self, recovery: &Recovery, text: String) -> Result<(), ControlError> {
        if self.failed(&text) > 1 || recovery.timeline.iter().any(|told| told.text == text) {
            return Ok(());
        }
        self.commit_recovery(RecoveryEntry::Told { attempt: recovery.attempt, text }).await
    }

    /// One order, bounded as each task is.
    async fn order(&self, spec: &ClusterSpec, node: &str, task: Task) -> Result<String, TaskError> {
        let progress = ProgressSender::to_log();
        let step = Step {
            cluster: &self.cluster,
            spec,
            progress: &progress,
            deadline: Instant::now() + RESUMED_MAX,
            is_superseded: &|| false,
        };
        step.order(node, task).await
    }

    /// Hosts whose agents answer now, and of the others why not.
    async fn answering(&self, spec: &ClusterSpec) -> BTreeMap<String, Result<(), String>> {
        // An observation waits for a member list, which times out without a quorum.
        if self.cluster.group.is_none() {
            return [(self.cluster.host.name().unwrap_or_default().to_owned(), Ok(()))].into();
        }
        let answers = hosts::ask_all_hosts(&self.cluster, spec, None).await;
        let answer = |answer: hosts::HostAnswer| (answer.host, answer.facts.map(drop));
        answers.into_iter().map(answer).collect()
    }

    /// The voters among these whose hosts answer: member and node.
    fn reachable<'a>(
        recovery: &'a Recovery,
        answering: &BTreeMap<String, Result<(), String>>,
        wanted: impl Fn(MemberId) -> bool,
    ) -> Vec<(MemberId, &'a str)> {
        let voters = recovery.question.voters.iter().filter(|(member, _)| wanted(**member));
        let voters =
            voters.filter(|(_, asked)| answering.get(&asked.host).is_some_and(Result::is_ok));
        voters.map(|(member, asked)| (*member, asked.node.as_str())).collect()
    }

    /// The same attempt as it is on record now; nothing if it is over.
    fn renewed(&self, recovery: &Recovery) -> Option<Recovery> {
        let state = self.cluster.control.state();
        state.recovery.clone().filter(|it| it.attempt == recovery.attempt)
    }
}
