//! Accepts a request by committing it as the goal, or refuses it. Also decides when a step may
//! start: before the apply's deadline and, if it is disruptive, inside a maintenance window.

use std::{sync::Arc, time::Duration};

use control::{ControlError, ControlState, Entry, GoalOutcome};
use plan::{Action, NoteKind, Observation, Plan};
use spec::{ApplyOptions, ClusterSpec, Goal, Loaded, closed_until};
use tokio::time::Instant;
use wire::agentpb::progress::Outcome;

use crate::{
    accounts::{self, read::Purpose},
    admission::Operation,
    cluster::AgentContext,
    drain::decide::delays,
    hosts,
    progress::{AWAITS_RESTORE, commit_failure, superseded_by, waits_for_window},
    reconcile::{Reconciler, StepOutcome, active::Active, run_step::only_fatal},
    requests::{GoalRequest, requester},
};

/// How long a new spec waits for the hosts to examine their API v2 data, and the poll interval.
const V2_SCAN_MAX: Duration = Duration::from_secs(20);
const V2_SCAN_PAUSE: Duration = Duration::from_millis(100);

/// The step that a turn is about to run, with its plan and observation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prospect<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) observation: &'a Observation,
    pub(crate) chosen: &'a Action,
}

impl Reconciler {
    /// Commits a request as the goal, or sends its client the refusal.
    pub(crate) async fn accept(&mut self, request: GoalRequest) -> Result<(), ControlError> {
        if self.cluster.leader_term().is_none() {
            let text = "this agent is no longer the leader; try again".to_owned();
            request.progress.redirect(text).await;
            return Ok(());
        }
        let refused = match self.refusal(&request) {
            Some(reason) => Some(reason),
            // Planning takes time, and the commit is based on the revision that is current after it.
            None => self.refused_plan(&request).await.or_else(|| self.refusal(&request)),
        };
        if let Some(reason) = refused {
            request.progress.end(Outcome::Refused, reason).await;
            return Ok(());
        }
        let goal = request.goal.clone();
        let recorded =
            self.put_on_record(request.goal, request.spec, request.for_restore, &request.requester);
        let state = match recorded.await {
            Ok(state) => state,
            Err(error) if error.is_not_leader() => {
                let text = base::ErrorChain(&error).to_string();
                request.progress.redirect(text).await;
                return Ok(());
            }
            Err(error) => {
                let (outcome, text) = commit_failure(&error);
                request.progress.end(outcome, text).await;
                return only_fatal(error);
            }
        };
        if let Some(before) = self.active.take() {
            before.progress.end(Outcome::Held, superseded(&goal, &state)).await;
        }
        request.progress.is_goal(state.goal_number);
        if state.awaits_restore
            && !request.for_restore
            && matches!(goal, Goal::Converge(_) | Goal::Start { .. })
        {
            request.progress.note(AWAITS_RESTORE.to_owned()).await;
        }
        self.follow_committed().await;
        self.moves_tried = 0;
        let deadline = Instant::now() + request.timeout;
        let active = self.active.insert(Active::new(request.progress, deadline));
        active.step_timeout = request.per_step.then_some(request.timeout);
        Ok(())
    }

    /// The reason to refuse a request before planning it.
    fn refusal(&self, request: &GoalRequest) -> Option<String> {
        let is_apply = matches!(request.goal, Goal::Converge(_));
        let operation = if is_apply { Operation::Apply } else { Operation::NodeRequest };
        if let Err(blocked) = self.cluster.admit(operation) {
            return Some(blocked.to_string());
        }
        let state = self.cluster.control.state();
        if let Some(expected) = request.expect
            && expected != state.spec_revision()
            && !is_record_of(request, &state, expected)
        {
            return Some(format!(
                "the spec is at revision {}, not {expected}, because of another apply. Review it \
                 with `etcd-manager spec`, then apply again",
                state.spec_revision()
            ));
        }
        None
    }

    /// The reason why the planner refuses a new spec. Once committed, such a spec would stay
    /// current and obstruct other edits.
    async fn refused_plan(&self, request: &GoalRequest) -> Option<String> {
        let loaded = request.spec.as_ref()?;
        let state = self.cluster.control.state();
        let is_known = state.spec.as_ref().is_some_and(|known| known.digest == loaded.digest);
        // A spec that cannot be applied now is checked when it is applied.
        let is_later =
            self.handover.is_some() || state.paused.is_some() || state.recovery.is_some();
        if is_known || is_later {
            return None;
        }
        let (plan, _) = plan_draft(&self.cluster, &request.goal, loaded, true).await;
        plan.is_refused().then(|| plan.notes_of(NoteKind::Refused))
    }

    /// Commits the spec, if it has changed, and then the goal.
    async fn put_on_record(
        &self,
        goal: Goal,
        spec: Option<Loaded>,
        for_restore: bool,
        requester: &str,
    ) -> Result<Arc<ControlState>, ControlError> {
        // Commit this before the spec, which a new leader would apply on its own.
        if for_restore {
            self.cluster.commit_as_leader(Entry::RestoreAwaited).await?;
        }
        if let Some(loaded) = spec {
            let state = self.cluster.control.state();
            let known = state.spec.as_ref();
            let source = loaded.spec.source.to_string_lossy().into_owned();
            if known.is_none_or(|known| known.digest != loaded.digest || known.source != source) {
                let entry = Entry::Spec {
                    base: state.spec_revision(),
                    text: loaded.text,
                    digest: loaded.digest,
                    source,
                    needs: loaded.spec.entry_version,
                };
                requester::commit(&self.cluster, requester, entry).await?;
            }
        }
        let goal = match goal {
            Goal::Converge(options) => {
                let revision = self.cluster.control.state().spec_revision();
                Goal::Converge(ApplyOptions { revision, ..options })
            }
            other => other,
        };
        requester::commit(&self.cluster, requester, Entry::Goal(goal)).await
    }

    /// Ends the goal if changes are paused, this agent is superseded, or the goal's spec revision
    /// was replaced. A goal never switches to a newer revision.
    pub(crate) fn must_stop(&self, state: &ControlState, goal: &Goal) -> Option<StepOutcome> {
        if let Some(why) = self.cluster.superseded() {
            return Some(StepOutcome::Over(GoalOutcome::Interrupted, why));
        }
        if let Goal::Converge(options) = goal
            && options.revision != 0
            && options.revision != state.spec_revision()
        {
            return Some(StepOutcome::Over(
                GoalOutcome::Interrupted,
                superseded_by(state.spec_revision()),
            ));
        }
        let pause = state.paused.as_ref()?;
        Some(match goal {
            Goal::Converge(_) => {
                let revision = state.spec_revision();
                let reason = format!(
                    "revision {revision} is recorded but not applied: {pause}. It is applied \
                     after `etcd-manager resume`"
                );
                StepOutcome::Over(GoalOutcome::Postponed, reason)
            }
            _ => StepOutcome::Over(
                GoalOutcome::Interrupted,
                format!("{pause}; try again after `etcd-manager resume`"),
            ),
        })
    }

    /// The result of the turn if the chosen step must not start now.
    pub(crate) fn not_now(
        &self,
        goal: &Goal,
        spec: &ClusterSpec,
        prospect: Prospect<'_>,
        active: &Active,
    ) -> Option<StepOutcome> {
        // An operator may have started a recovery while this turn was observing the hosts.
        if self.cluster.control.state().recovery.as_ref().is_some_and(|it| !it.phase.has_opened()) {
            return Some(StepOutcome::Again);
        }
        if let Some(drain) = &self.cluster.control.state().drain
            && delays(drain, goal, prospect.plan, prospect.observation)
        {
            return Some(StepOutcome::Wait(format!("{} holds the drain lock", drain.holder())));
        }
        if let Some(found) = prospect.plan.awaited_instability(goal, prospect.observation) {
            return Some(StepOutcome::Wait(found.to_string()));
        }
        let defragmenting = self.cluster.defragmenting();
        // A member looks unhealthy during defragmentation, and might be restarted for that.
        let concerns = |node: &str| prospect.chosen.subject().is_some_and(|(_, it)| it == node);
        if !matches!(goal, Goal::Stop { .. } | Goal::Destroy { .. })
            && let Some(node) = defragmenting
            && (concerns(&node) || prospect.chosen.is_disruptive(prospect.observation))
        {
            return Some(StepOutcome::Wait(format!("{node} is being defragmented")));
        }
        let Goal::Converge(options) = goal else { return None };
        if self.is_past(options) {
            let left = prospect.plan.steps.iter().map(|step| step.action.to_string());
            let left = left.collect::<Vec<_>>().join("; ");
            let reason = format!("the deadline has passed; remaining steps: {left}");
            return Some(StepOutcome::Over(GoalOutcome::Interrupted, reason));
        }
        let now = self.cluster.host.settings.clock.wall();
        let until = closed_until(&spec.running.windows, now)?;
        // A new cluster has no clients to disturb until these restarts open it.
        let is_new = prospect.observation.is_confined(spec);
        if options.at_once || is_new || !prospect.chosen.is_disruptive(prospect.observation) {
            return None;
        }
        let reason = waits_for_window(prospect.chosen, until);
        let left = active.deadline.saturating_duration_since(Instant::now());
        if until.duration_since(now).is_ok_and(|wait| wait < left) {
            return Some(StepOutcome::Wait(reason));
        }
        Some(StepOutcome::Over(GoalOutcome::Postponed, reason))
    }

    /// Whether a deferred goal must still wait for a drain or a maintenance window.
    pub(crate) fn is_to_wait(
        &self,
        goal: &Goal,
        spec: &ClusterSpec,
        plan: &Plan,
        observation: &Observation,
    ) -> bool {
        let state = self.cluster.control.state();
        if state.drain.as_ref().is_some_and(|drain| delays(drain, goal, plan, observation)) {
            return true;
        }
        let (Goal::Converge(options), Some(first)) = (goal, plan.steps.first()) else {
            return false;
        };
        let now = self.cluster.host.settings.clock.wall();
        !options.at_once
            && !self.is_past(options)
            && first.action.is_disruptive(observation)
            && closed_until(&spec.running.windows, now).is_some()
    }

    /// Ends a wait that has outlasted the apply's deadline. Also replaces `Postponed` with
    /// `Deferred` for agents that are too old to know it.
    pub(crate) fn end_if_past_deadline(&self, outcome: StepOutcome) -> StepOutcome {
        let state = self.cluster.control.state();
        match (outcome, &state.goal) {
            (StepOutcome::Wait(reason), Some(Goal::Converge(options))) if self.is_past(options) => {
                StepOutcome::Over(
                    GoalOutcome::Interrupted,
                    format!("the deadline has passed while waiting: {reason}"),
                )
            }
            (outcome, _) => outcome,
        }
    }

    fn is_past(&self, options: &ApplyOptions) -> bool {
        let now = base::unix_ms(self.cluster.host.settings.clock.wall());
        options.deadline_ms.is_some_and(|deadline| now >= deadline)
    }
}

/// Plans a spec that is not committed. Waits a bounded time for the hosts to examine their API v2
/// data, unless the plan is refused anyway.
pub(crate) async fn plan_draft(
    cluster: &AgentContext,
    goal: &Goal,
    loaded: &Loaded,
    asks_programs: bool,
) -> (Plan, Observation) {
    let limit = Instant::now() + V2_SCAN_MAX;
    loop {
        let observation = hosts::observe_draft(cluster, loaded, asks_programs).await;
        let plan = plan_observed(cluster, goal, loaded, &observation, asks_programs).await;
        if observation.pending_v2_scan().is_none() || plan.is_refused() || Instant::now() >= limit {
            return (plan, observation);
        }
        tokio::time::sleep(V2_SCAN_PAUSE).await;
    }
}

/// Plans a spec that is not committed, from one observation of it.
pub(crate) async fn plan_observed(
    cluster: &AgentContext,
    goal: &Goal,
    loaded: &Loaded,
    observation: &Observation,
    asks_programs: bool,
) -> Plan {
    let mut history = host::history_for(&cluster.control.state(), loaded);
    // An apply also starts nodes that an operator has stopped.
    history.stopped.clear();
    let purpose = if asks_programs { Purpose::Change } else { Purpose::Status };
    accounts::plan(cluster, goal, &loaded.spec, observation, &history, purpose).await.0
}

/// Whether the request's own spec is the revision after `expected`. That happens when the previous
/// leader committed it and then failed.
fn is_record_of(request: &GoalRequest, state: &ControlState, expected: u64) -> bool {
    let (Some(loaded), Some(known)) = (&request.spec, &state.spec) else { return false };
    let is_same = known.digest == loaded.digest
        && loaded.spec.source.to_string_lossy() == known.source.as_str();
    is_same && state.spec_revision() == expected + 1
}

/// The final line for the request that `by` replaces.
fn superseded(by: &Goal, state: &ControlState) -> String {
    match by {
        Goal::Converge(_) => superseded_by(state.spec_revision()),
        other => format!("superseded by another request: {}", other.kind()),
    }
}
