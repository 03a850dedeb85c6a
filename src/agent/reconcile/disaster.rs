//! Ends requests that a disaster has overtaken, so that they neither delay a recovery nor outlast
//! their timeout (R19).

use control::{ControlState, GoalOutcome};
use plan::{Action, NoteKind, Observation, Plan};
use spec::Goal;

use crate::{execute::error::StepError, quorum_loss::lost_majority, reconcile::Turn};

/// Fails a goal that would wait for a quorum, or restart the last intact member, after most voters have
/// lost their data.
pub(super) fn without_majority(
    state: &ControlState,
    goal: &Goal,
    plan: &Plan,
    observation: &Observation,
) -> Option<Turn> {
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
    Some(Turn::Over(GoalOutcome::Failed, StepError::QuorumLost(grounds.to_string()).to_string()))
}

/// Ends a goal whose time has run out during a recovery. Only an apply resumes afterwards: a late
/// `stop` or `destroy` would take the recovered cluster down.
pub(super) fn timed_out(state: &ControlState) -> (GoalOutcome, String) {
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
