//! Runs one step with its hooks and journal entries. Also takes the backup before a risky step, and
//! resumes unconfirmed restarts.

use std::collections::BTreeMap;

use base::ErrorChain;
use control::{ControlError, Entry, GoalOutcome, RestartOutcome};
use plan::{Action, NodeObservation, NoteKind, Observation, Plan, render};
use spec::{Goal, LaunchChange};
use tokio::time::Instant;

use crate::{
    backups::{self, Need},
    execute::{
        Step,
        error::{StepError, result_text},
        execute,
    },
    reconcile::{Reconciler, StepOutcome, active::Active, switch::is_switched},
};

/// The final line of `destroy`.
pub(crate) const DESTROYED: &str =
    "destroyed; all data is archived (see `etcd-manager archives list --all-hosts`)";
const LOST_ONLY: &str = "every named node is on a host that was declared lost";

/// Commits the intent, runs the step between its hooks, and commits the outcome. The inner result
/// is the step's.
pub(crate) async fn carry_out(
    step: &Step<'_>,
    action: &Action,
    description: &str,
    reason: &str,
) -> Result<Result<String, StepError>, ControlError> {
    let cluster = step.cluster;
    step.progress.step(format!("{description}: {reason}")).await;
    let intent = Entry::Intent {
        step: description.to_owned(),
        reason: reason.to_owned(),
        direct: action.is_direct(),
    };
    cluster.commit_as_leader(intent).await?;
    let host = step.hook_host(action);
    let permitted = step.before(action, description, reason).await;
    let is_forbidden = permitted.is_err();
    let result = match permitted {
        // The interrupt arrived while the hook was running.
        Ok(()) if step.is_interrupted() && !action.completes_url_change() => {
            Err(StepError::Interrupted)
        }
        Ok(()) => execute(step, action).await,
        Err(error) => Err(error),
    };
    let (has_worked, text) = (result.is_ok(), result_text(&result));
    cluster.commit_as_leader(Entry::Outcome { done: has_worked, text: text.clone() }).await?;
    let verb = match action {
        _ if has_worked => "",
        // The request continues without the transfer (R11).
        Action::MoveLeader { .. } if !is_forbidden => "not done: ",
        _ => host::STEP_FAILED,
    };
    step.progress.step_done(format!("{description}: {verb}{text}")).await;
    if !is_forbidden
        && let Err(error) = step.after(action, description, reason, host, &result).await
    {
        let text = format!("the `after` hook failed for {description}: {}", ErrorChain(&error));
        step.progress.note(text.clone()).await;
        let (node, restarts, ended_run) = (String::new(), 0, None);
        cluster.commit_as_leader(Entry::Event { node, text, restarts, ended_run }).await?;
    }
    Ok(result)
}

/// `lost` holds the nodes on lost hosts, which the final line names.
pub(crate) fn without_steps(
    goal: &Goal,
    plan: &Plan,
    lost: &BTreeMap<String, String>,
    late: bool,
) -> StepOutcome {
    if plan.is_converged() {
        let is_skipped = |node: &String| {
            lost.contains_key(node) && plan.notes.iter().any(|it| it.node.as_ref() == Some(node))
        };
        let has_done_nothing = match goal {
            Goal::Stop { nodes } | Goal::Start { nodes } => {
                !nodes.is_empty() && nodes.iter().all(is_skipped)
            }
            Goal::Restart { node, .. } => is_skipped(node),
            Goal::Converge(_) | Goal::Destroy { .. } => false,
        };
        if has_done_nothing {
            return StepOutcome::Over(GoalOutcome::Failed, LOST_ONLY.to_owned());
        }
        let reached = match goal {
            Goal::Converge(_) => "converged",
            Goal::Stop { .. } => "stopped; membership and data are unchanged",
            Goal::Start { .. } => "started",
            Goal::Restart { .. } => "restarted",
            Goal::Destroy { .. } => DESTROYED,
        };
        // The notes have already given the next step for these nodes.
        let stranded = Vec::from_iter(lost.keys().filter(|it| is_skipped(it)).cloned()).join(", ");
        let text = if stranded.is_empty() {
            reached.to_owned()
        } else {
            format!("{reached}; except on lost hosts: {stranded}")
        };
        return StepOutcome::Over(GoalOutcome::Reached, text);
    }
    if plan.has(NoteKind::Blocked) {
        return StepOutcome::Over(GoalOutcome::Failed, render::obstacles(plan, NoteKind::Blocked));
    }
    if late {
        let waiting = render::obstacles(plan, NoteKind::Wait);
        return StepOutcome::TimedOut(format!("timed out: {waiting}"));
    }
    StepOutcome::Wait(render::waits(plan))
}

pub(crate) fn timed_out(next: &Action, plan: &Plan, goal: &Goal, observed: &Observation) -> String {
    let cause = plan.awaited_instability(goal, observed).map(|it| format!(", because {it}"));
    format!("timed out before this step: {next}{}", cause.unwrap_or_default())
}

/// The reason as one line, for the control log. A deferred goal needs none of the indented next steps.
pub(crate) fn recorded(outcome: GoalOutcome, reason: &str) -> String {
    let is_kept = |line: &&str| outcome != GoalOutcome::Deferred || !line.starts_with(' ');
    Vec::from_iter(reason.lines().filter(is_kept).map(str::trim)).join("; ")
}

/// Ignores all errors except those that make the agent exit.
pub(crate) fn only_fatal(error: ControlError) -> Result<(), ControlError> {
    match error {
        // The client has received the error, and the next round checks leadership again.
        error if !error.is_fatal() => Ok(()),
        fatal => Err(fatal),
    }
}

impl Reconciler {
    /// Takes a backup before a change of binary or a destroy and, if no deltas are recorded, before a
    /// member is removed or moved. Returns `None` if no backup is due. A failed backup blocks only
    /// a change of binary, because the other steps may be repairs.
    pub(crate) async fn back_up_first(
        &self,
        active: &mut Active,
        goal: &Goal,
        action: &Action,
        observation: &Observation,
    ) -> Option<StepOutcome> {
        let ends = matches!(goal, Goal::Destroy { .. });
        let is_upgrade = match action {
            Action::RestartNode { changes, .. } => changes.iter().any(LaunchChange::is_of_program),
            Action::TakeSnapshot { .. } | Action::EnableDowngrade { .. } => true,
            Action::RemoveMember { node, .. } => {
                is_switched(observation, node) && action.is_disruptive(observation)
            }
            // A backup may be impossible until a member that is down has been converted.
            other => other
                .converted()
                .iter()
                .any(|node| observation.node(node).is_some_and(NodeObservation::is_healthy)),
        };
        let is_risky =
            matches!(
                action,
                Action::RemoveMember { .. } | Action::UpdateMember { .. } | Action::MoveData { .. }
            ) && self.cluster.spec().ok()??.backup.as_ref().is_some_and(|it| it.deltas.is_none());
        let is_due = active
            .backed_up
            .map_or(ends || is_upgrade || is_risky, |is_taken| is_upgrade && !is_taken);
        if !is_due {
            return None;
        }
        let started = Instant::now();
        let is_required =
            matches!(action, Action::EnableDowngrade { .. } | Action::ConvertStopped { .. });
        // If the plan has seen a serving cluster, one failed observation must not waive the backup.
        let need = match (is_upgrade && observation.members.known().is_some(), is_required) {
            (true, true) => Need::Verified,
            (true, false) => Need::Stored,
            (false, _) => Need::IfServing,
        };
        let taken = Box::pin(backups::take_first(&self.cluster, need, &active.progress)).await;
        active.backed_up = Some(taken.is_ok());
        if ends && taken.is_ok() {
            Box::pin(backups::upload_last(&self.cluster, &active.progress)).await;
        }
        // The backup does not count against the request's timeout.
        active.deadline += started.elapsed();
        if let Err(why) = taken {
            if is_required {
                let reason = format!(
                    "{action}: not started because the backup failed: {why}. Fix the cause, then apply again. To accept an unverified backup, set `verify = false` under [backup]"
                );
                return Some(StepOutcome::Over(GoalOutcome::Failed, reason));
            }
            if is_upgrade {
                let reason = format!(
                    "{action}: not started because the pre-upgrade backup failed: {why}. Fix the \
                     cause, or set `enabled = false` under [backup]"
                );
                return Some(StepOutcome::Over(GoalOutcome::Failed, reason));
            }
            active.progress.note(format!("no backup was taken before this step: {why}")).await;
        }
        // The backup took time, so plan again.
        Some(StepOutcome::Again)
    }

    /// Resumes an unconfirmed restart. Returns `None` if there is none.
    pub(crate) async fn resume_unconfirmed_restart(
        &self,
        active: &Active,
    ) -> Result<Option<StepOutcome>, ControlError> {
        let state = self.cluster.control.state();
        let (Some(goal @ Goal::Converge(_)), Ok(Some(spec))) = (&state.goal, self.cluster.spec())
        else {
            return Ok(None);
        };
        let Some((node, unconfirmed)) = state.unconfirmed_restarts().next() else {
            return Ok(None);
        };
        if unconfirmed.revision != state.spec_revision() || spec.node(node).is_none() {
            let entry =
                Entry::RestartConcluded { node: node.to_owned(), end: RestartOutcome::Void };
            self.cluster.commit_as_leader(entry).await?;
            return Ok(Some(StepOutcome::Again));
        }
        if self.is_interrupted(active) || self.must_stop(&state, goal).is_some() {
            return Ok(None);
        }
        if Instant::now() >= active.deadline {
            let reason = format!("timed out before the restart of {node} was confirmed");
            return Ok(Some(self.defer(goal, StepOutcome::TimedOut(reason)).await));
        }
        let description = format!("resume the restart of {node}");
        let reason = unconfirmed.failure.clone().map_or_else(
            || "its new configuration has not been confirmed yet".to_owned(),
            |failure| format!("rolling back to the previous configuration: {failure}"),
        );
        active.progress.step(format!("{description}: {reason}")).await;
        let intent = Entry::Intent { step: description.clone(), reason, direct: false };
        self.cluster.commit_as_leader(intent).await?;
        let is_superseded = || !self.requests.is_empty();
        let step = Step {
            cluster: &self.cluster,
            spec: &spec,
            progress: &active.progress,
            deadline: active.deadline,
            is_superseded: &is_superseded,
        };
        let result = step.resume_restart(node, unconfirmed).await;
        let (done, text) = (result.is_ok(), result_text(&result));
        self.cluster.commit_as_leader(Entry::Outcome { done, text: text.clone() }).await?;
        active.progress.step_done(format!("{description}: {text}")).await;
        let is_left = !self.requests.is_empty() || self.is_interrupted(active);
        Ok(Some(match result {
            Err(_) if !is_left => {
                let outcome =
                    StepOutcome::Over(GoalOutcome::Failed, format!("{description}: {text}"));
                self.defer(goal, outcome).await
            }
            _ => StepOutcome::Again,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_wait_for_a_host_times_out_and_is_recorded_briefly() {
        let mut fixture = plan::fixture::PlanFixture::healthy(3);
        let node = fixture.observed_mut("n3");
        node.process = plan::Fact::Unknown("no answer".to_owned());
        node.data_dir = plan::Fact::Unknown("no answer".to_owned());
        let goal = Goal::Start { nodes: ["n3".to_owned()].into() };
        let outcome = without_steps(&goal, &fixture.plan(&goal), &BTreeMap::new(), true);
        let StepOutcome::TimedOut(reason) = outcome else { panic!("no timeout") };
        assert_eq!(reason.lines().count(), 2, "{reason}");
        assert_eq!(recorded(GoalOutcome::Deferred, &reason), "timed out: n3: no answer");
        assert!(recorded(GoalOutcome::Failed, &reason).contains("doctor"));
    }
}
