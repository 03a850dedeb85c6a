//! Carries out the drain in the control state: stops the holder's nodes, starts them again, and
//! releases the lock. This runs before any goal, because a goal may be waiting for those nodes.

use base::ErrorChain;
use control::{ControlError, Drain, DrainPhase, Entry, Task};
use plan::{Action, Fact, NoteKind, Observation, Plan, Process};
use spec::{ClusterSpec, Goal};
use tokio::time::{Duration, Instant};

use crate::{
    drain::{boot_id, decide, survey},
    execute::{RESUMED_MAX, Step, error::StepError, execute},
    progress::ProgressSender,
    reconcile::{Reconciler, TICK_MANY, TICK_WAITING},
};

/// A drain is cancelled if its nodes cannot be stopped safely for this long.
const STOP_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time that another voter gets to restart before a drain is suspended.
const FAILURE_GRACE: Duration = Duration::from_secs(10);

/// The leader's in-memory state for one phase of a drain.
#[derive(Debug, Default)]
pub(crate) struct DrainProgress {
    subject: Option<Drain>,
    /// Since when the nodes cannot be stopped or, once stopped, have been needed.
    since: Option<Instant>,
    has_tried_move: bool,
}

impl DrainProgress {
    fn has_lasted(&mut self, limit: Duration) -> bool {
        self.since.get_or_insert_with(Instant::now).elapsed() >= limit
    }

    /// Shortens the reconcile loop's delay while there is a drain to follow.
    pub(crate) fn shorten(&self, pause: Duration) -> Duration {
        match self.subject.as_ref().map(|drain| drain.phase) {
            Some(DrainPhase::Returning) => pause.min(TICK_WAITING),
            Some(_) => pause.min(TICK_MANY),
            None => pause,
        }
    }
}

impl Reconciler {
    /// Takes one turn, and returns the delay before the next if no other work may run first.
    pub(super) async fn advance_drain(&mut self) -> Result<Option<Duration>, ControlError> {
        let state = self.cluster.control.state();
        if self.drain.subject != state.drain {
            self.drain = DrainProgress { subject: state.drain.clone(), ..DrainProgress::default() };
        }
        let (Some(drain), Ok(Some(spec))) = (&state.drain, self.cluster.spec()) else {
            return Ok(None);
        };
        let boot = boot_id(&self.cluster, &spec, &drain.host).await;
        if drain.phase != DrainPhase::Returning && drain.has_rebooted(boot.as_deref()) {
            return self
                .set_phase(drain, Some(DrainPhase::Returning), "the host has rebooted")
                .await;
        }
        let is_stopping = matches!(state.goal, Some(Goal::Stop { .. } | Goal::Destroy { .. }));
        match drain.phase {
            DrainPhase::Draining => self.stop_drained(drain, &spec).await,
            DrainPhase::Drained if boot.is_some() => self.watch_drained(drain, &spec).await,
            DrainPhase::Suspended | DrainPhase::Returning if !is_stopping => {
                self.start_drained(drain, &spec).await
            }
            _ => Ok(None),
        }
    }

    async fn stop_drained(
        &mut self,
        drain: &Drain,
        spec: &ClusterSpec,
    ) -> Result<Option<Duration>, ControlError> {
        let survey = survey(&self.cluster, spec).await;
        let state = self.cluster.control.state();
        let plan =
            self.plan_for(&Goal::Stop { nodes: drain.nodes.clone() }, spec, &survey.observation);
        // R11: check again before each step. A confirmed interruption makes the others unhealthy.
        let obstacle = decide::check(&state, drain, &survey).err().filter(|_| !drain.interrupts);
        let defragmenting =
            || Some(format!("{} is being defragmented", self.cluster.defragmenting()?));
        let obstacle = obstacle.map(|it| it.to_string()).or_else(defragmenting);
        let is_move = |action: &Action| matches!(action, Action::MoveLeader { .. });
        let mut actions = plan.steps.iter().map(|step| &step.action);
        let next = actions.find(|action| !self.drain.has_tried_move || !is_move(action));
        let why = match (obstacle, next) {
            (None, None) if plan.is_converged() => {
                return self.set_phase(drain, Some(DrainPhase::Drained), &drain.reason).await;
            }
            (None, Some(action)) if !plan.is_refused() => {
                self.drain.has_tried_move |= is_move(action);
                self.drain.since = None;
                match self.run_drain_step(drain, spec, action).await {
                    Err(error) if !is_move(action) || matches!(error, StepError::Vetoed(_)) => {
                        format!("{action}: {}", ErrorChain(&error))
                    }
                    _ => return Ok(Some(Duration::ZERO)),
                }
            }
            _ if !self.drain.has_lasted(STOP_WAIT_MAX) => return Ok(Some(TICK_WAITING)),
            (Some(obstacle), _) => obstacle,
            (None, _) => Vec::from_iter(plan.notes.iter().map(ToString::to_string)).join("; "),
        };
        self.set_phase(drain, Some(DrainPhase::Returning), &why).await
    }

    async fn watch_drained(
        &mut self,
        drain: &Drain,
        spec: &ClusterSpec,
    ) -> Result<Option<Duration>, ControlError> {
        let observation = survey(&self.cluster, spec).await.observation;
        let mut own = observation.nodes.iter().filter(|node| drain.nodes.contains(&node.name));
        // A host that crashes can lose the latest entries, and then starts its nodes.
        let running = own.find(|node| matches!(node.process, Fact::Known(Process::Running(_))));
        let why = running.map(|node| format!("{} is running again", node.name)).or_else(|| {
            decide::why_needed(
                &self.cluster.control.state(),
                drain,
                spec.recovery.mode,
                &observation,
            )
        });
        match why {
            Some(why) if running.is_some() || self.drain.has_lasted(FAILURE_GRACE) => {
                return self.set_phase(drain, Some(DrainPhase::Suspended), &why).await;
            }
            Some(_) => {}
            None => self.drain.since = None,
        }
        Ok(None)
    }

    async fn start_drained(
        &mut self,
        drain: &Drain,
        spec: &ClusterSpec,
    ) -> Result<Option<Duration>, ControlError> {
        let survey = survey(&self.cluster, spec).await;
        let state = self.cluster.control.state();
        if drain.phase == DrainPhase::Returning
            && decide::check_returned(&state, &drain.nodes, &survey).is_ok()
        {
            return self.set_phase(drain, None, "").await;
        }
        let mut nodes = &drain.nodes - &state.stopped();
        nodes.retain(|node| !self.restarts.must_wait(node, Instant::now()));
        let mut observation = survey.observation;
        // These nodes start their previous program, so the pending one requires no conversion yet.
        for node in &mut observation.nodes {
            if state.keeps_settings() && state.keeps_program(&node.name) {
                node.compatibility = None;
                if let Some(version) = &node.last_version {
                    node.program = Fact::Known(version.clone());
                }
            }
        }
        let plan = self.plan_for(&Goal::Start { nodes }, spec, &observation);
        let first = plan.steps.first().filter(|_| !plan.has(NoteKind::Refused));
        let Some(action @ Action::StartNode { node }) = first.map(|step| &step.action) else {
            return Ok(None);
        };
        if let Err(error) = self.run_drain_step(drain, spec, action).await {
            let text = format!("cannot {action} after its drain: {}", ErrorChain(&error));
            self.recovery.warn(text).await?;
        }
        self.restarts.started(node, Instant::now());
        Ok(Some(Duration::ZERO))
    }

    fn plan_for(&self, goal: &Goal, spec: &ClusterSpec, observation: &Observation) -> Plan {
        plan::plan(goal, spec, observation, &host::history(&self.cluster.control.state()))
    }

    /// Runs a step between its hooks, unless the drain has changed. No intent is recorded: the host
    /// would take a start for part of a waiting apply, and use its untested settings.
    async fn run_drain_step(
        &self,
        drain: &Drain,
        spec: &ClusterSpec,
        action: &Action,
    ) -> Result<(), StepError> {
        if self.cluster.control.state().drain.as_ref() != Some(drain) {
            return Ok(());
        }
        let progress = ProgressSender::to_log();
        let step = Step {
            cluster: &self.cluster,
            spec,
            progress: &progress,
            deadline: Instant::now() + RESUMED_MAX,
            is_superseded: &|| false,
        };
        let (what, reason) = (action.to_string(), format!("drain of {}", drain.holder()));
        progress.step(format!("{what}: {reason}")).await;
        step.before(action, &what, &reason).await?;
        let result = match action {
            // The lock keeps the node down. Its host first checks that it can start again (R14).
            Action::StopNode { node } => {
                step.run_task(node, Task::Stop { for_good: false }).await.map_err(StepError::from)
            }
            _ => Box::pin(execute(&step, action)).await,
        };
        if let Err(error) = step.after(action, &what, &reason, drain.host.clone(), &result).await {
            let text = format!("the `after` hook failed for {what}: {}", ErrorChain(&error));
            self.cluster.commit_as_leader(Entry::event(text)).await?;
        }
        result.map(drop)
    }

    async fn set_phase(
        &self,
        drain: &Drain,
        to: Option<DrainPhase>,
        why: &str,
    ) -> Result<Option<Duration>, ControlError> {
        match self.cluster.commit_as_leader(Entry::Drain(drain.advance(to, why))).await {
            Ok(_) => Ok(Some(Duration::ZERO)),
            // A request has changed the lock during this turn.
            Err(ControlError::Rejected(_)) => Ok(Some(TICK_WAITING)),
            Err(error) => Err(error),
        }
    }
}
