//! Keeps an interrupt or a timeout from separating a change of peer URLs from the node's restart. In
//! between, the node passes health checks, but snapshots and lease renewals cannot reach it.

use std::time::Duration;

use control::ControlError;
use plan::Action;
use spec::{ClusterSpec, Goal, LaunchChange};
use tokio::time::{Instant, sleep};

use super::{Reconciler, StepOutcome, active::Active};

/// The observed member list may lag behind the change.
const POLLS_MAX: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const RESTART_MAX: Duration = Duration::from_secs(60);

/// The node whose peer URLs the action changes in the member list.
pub(super) fn node_of(action: &Action) -> Option<String> {
    let Action::UpdateMember { node, .. } = action else { return None };
    Some(node.clone())
}

/// A new program needs a backup first, so its restart is left to the next request.
fn completes(action: &Action, updated: &str) -> bool {
    action.completes_url_change()
        && matches!(action, Action::RestartNode { node, changes, .. }
            if node == updated && !changes.iter().any(LaunchChange::is_of_program))
}

impl Reconciler {
    /// Runs the outstanding restart of a request that is about to end, if the planner allows it (R5).
    pub(super) async fn complete_url_change(
        &mut self,
        active: &mut Active,
        goal: &Goal,
        spec: &ClusterSpec,
    ) -> Result<Option<StepOutcome>, ControlError> {
        let deadline = active.deadline;
        let is_ending = self.is_interrupted(active) || Instant::now() >= deadline;
        let Some(node) = active.updated.take_if(|_| is_ending) else { return Ok(None) };
        for _ in 0..POLLS_MAX {
            let (plan, _) = self.observe_and_plan(spec, goal).await;
            let state = self.cluster.control.state();
            if plan.is_refused()
                || state.recovery.is_some()
                || self.must_stop(&state, goal).is_some()
            {
                break;
            }
            if let Some(step) = plan.steps.first().filter(|it| completes(&it.action, &node)) {
                active.deadline = deadline.max(Instant::now() + RESTART_MAX);
                active.exits.before_step(&step.action);
                let outcome = self.run_step(active, goal, spec, &step.action, &step.reason).await;
                active.deadline = deadline;
                return outcome.map(Some);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }
}
