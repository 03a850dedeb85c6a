//! Ends requests that a disaster has overtaken, so that they neither delay a recovery nor outlast
//! their timeout (R19).

use control::{ControlError, ControlState, Entry, GoalOutcome};
use plan::{Action, NoteKind, Observation, Plan};
use spec::Goal;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant, timeout},
};

use crate::{
    execute::error::StepError,
    quorum_loss::lost_majority,
    reconcile::{Reconciler, StepOutcome, TICK_WAITING},
    recovery::driver::RecoveryDriver,
};

impl Reconciler {
    /// Takes one turn of the recovery, and returns the delay before the next if no goal may advance. A
    /// turn can take an hour, so requests are accepted and timed out meanwhile.
    pub(super) async fn advance_recovery(&mut self) -> Result<Option<Duration>, ControlError> {
        self.end_abandoned_step().await?;
        let idle = RecoveryDriver::new(self.cluster.clone());
        let mut driver = std::mem::replace(&mut self.recovery, idle);
        let (running, mut ended) = oneshot::channel::<()>();
        let outcome = async {
            let _running = running;
            driver.advance().await
        };
        let requests = async {
            while timeout(TICK_WAITING, &mut ended).await.is_err() {
                if let Ok(request) = self.requests.try_recv() {
                    self.accept(request).await?;
                }
                self.hold_goal().await?;
            }
            Ok(())
        };
        let (pause, served) = tokio::join!(Box::pin(outcome), Box::pin(requests));
        self.recovery = driver;
        let pause = pause.and_then(|pause| served.map(|()| pause))?;
        if pause.is_some() {
            self.hold_goal().await?;
        }
        Ok(pause)
    }

    /// Ends the step of an earlier leader. While it is on record, the hosts would take the recovery's
    /// starts for part of the waiting goal, and use its untested settings.
    async fn end_abandoned_step(&self) -> Result<(), ControlError> {
        let state = self.cluster.control.state();
        if state.recovery.is_some() && state.intent.is_some() {
            let text = "interrupted by a change of the leader agent".to_owned();
            self.cluster.commit_as_leader(Entry::Outcome { done: false, text }).await?;
        }
        Ok(())
    }

    /// Keeps the goal waiting for the recovery, until its deadline.
    async fn hold_goal(&mut self) -> Result<(), ControlError> {
        let state = self.cluster.control.state();
        if let Some(active) = &mut self.active {
            active.progress.waiting(format!("recovery {} is in progress", state.recovery_number));
            active.exits.before_recovery();
        }
        if let Some(active) = self.active.take_if(|active| Instant::now() >= active.deadline) {
            let (outcome, reason) = timed_out(&state);
            self.end_goal(active, outcome, reason).await?;
        }
        Ok(())
    }
}

/// Fails a goal that would wait for a quorum, or restart the last intact member, after most voters have
/// lost their data.
pub(super) fn without_majority(
    state: &ControlState,
    goal: &Goal,
    plan: &Plan,
    observation: &Observation,
) -> Option<StepOutcome> {
    let needs_quorum = match plan.steps.first().map(|step| &step.action) {
        // A blocked plan fails with its own advice.
        None => !plan.is_converged() && !plan.has(NoteKind::Blocked),
        Some(action) => {
            !action.converted().is_empty()
                || matches!(action, Action::RestartNode { .. } | Action::Relaunch { .. })
        }
    };
    let is_affected = needs_quorum && matches!(goal, Goal::Converge(_) | Goal::Restart { .. });
    let grounds = lost_majority(state, observation).filter(|_| is_affected)?;
    Some(StepOutcome::Over(
        GoalOutcome::Failed,
        StepError::QuorumLost(grounds.to_string()).to_string(),
    ))
}

/// Ends a goal whose time has run out during a recovery. Only an apply resumes afterwards: a late
/// `stop` or `destroy` would take the recovered cluster down.
fn timed_out(state: &ControlState) -> (GoalOutcome, String) {
    let waited = format!("timed out waiting for recovery {}", state.recovery_number);
    if matches!(state.goal, Some(Goal::Converge(_))) {
        (
            GoalOutcome::Deferred,
            format!("{waited}; the spec is recorded, and is applied when the recovery ends"),
        )
    } else {
        (
            GoalOutcome::Failed,
            format!(
                "{waited}; the request is cancelled. Run `etcd-manager recover` to follow the recovery"
            ),
        )
    }
}
