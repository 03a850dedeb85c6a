//! The reconcile loop: observe, plan, execute one step, and repeat until the plan is empty. It is
//! the only task that executes plans, and it pursues one goal at a time.

mod account_steps;
mod active;
mod cluster_version;
mod disaster;
mod drain;
mod exits;
mod leadership;
mod maintain;
mod missing_members;
pub(crate) mod requests;
pub(crate) mod run_step;
mod switch;
mod url_change;

use std::sync::Arc;

use control::{ControlError, Entry, GoalOutcome};
use plan::{Action, NoteKind, Observation, Plan};
use spec::{ClusterSpec, Goal};
use tokio::{
    sync::mpsc,
    time::{Duration, Instant},
};

use crate::{
    accounts::{self, read::Purpose},
    cluster::AgentContext,
    execute::{RESUMED_MAX, Step, error::StepError},
    group_membership::catch_up,
    hosts,
    maintenance::space,
    progress::{NO_SPEC, outcome_of},
    reconcile::{
        active::Active,
        requests::Prospect,
        run_step::{carry_out, without_steps},
    },
    recovery::driver::RecoveryDriver,
    requests::GoalRequest,
};

/// Capacity of the queue of requests.
pub(crate) const REQUESTS_MAX: usize = 4;
/// Poll interval while idle, for a follower or an embedded agent.
const TICK: Duration = Duration::from_secs(10);
/// Poll interval while a goal is waiting for something.
const TICK_WAITING: Duration = Duration::from_millis(500);
/// Poll interval for an idle leader in a group. Changes on other hosts are seen only by polling.
const TICK_MANY: Duration = Duration::from_secs(2);
/// Poll interval while waiting for newly granted etcd permissions, or for the retry of a node.
const PAUSE_FACTS: Duration = Duration::from_millis(100);
/// Delay after a failed commit.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(300);

/// The time limit for a goal without a client. A goal that adds members also gets `learner-limit`.
fn allowance(goal: &Goal, spec: Option<&ClusterSpec>) -> Duration {
    match (goal, spec) {
        (Goal::Converge(options), Some(spec)) if !options.only.is_empty() => {
            RESUMED_MAX + spec.update.learner_limit
        }
        _ => RESUMED_MAX,
    }
}

/// The state of the reconcile loop.
#[derive(Debug)]
pub(crate) struct Reconciler {
    cluster: Arc<AgentContext>,
    requests: mpsc::Receiver<GoalRequest>,
    /// A request that was received but not handled yet.
    waiting: Option<GoalRequest>,
    /// No step starts before this wait ends, because a membership change of the previous leader may
    /// still be in flight (R5).
    handover: Option<leadership::HandoverWait>,
    /// The latest goal for which the supervisors' back-off was reset.
    followed_goal: u64,
    active: Option<Active>,
    recovery: RecoveryDriver,
    drain: drain::DrainProgress,
    missing: missing_members::MissingMembers,
    /// When the last automatic start failed, and the delay before the next one.
    start_failed: Option<(Instant, Duration)>,
    restarts: maintain::Restarts,
    switch: switch::SwitchChecks,
    /// Consecutive leadership transfers. The next one is skipped: R11 requires an attempt, not
    /// success.
    moves_tried: u32,
}

/// The result of one turn towards a goal.
pub(crate) enum StepOutcome {
    Again,
    Wait(String),
    /// The time limit has passed. Unless the goal is deferred, it fails with this reason.
    TimedOut(String),
    Over(GoalOutcome, String),
}

impl Reconciler {
    pub(crate) fn new(cluster: Arc<AgentContext>, requests: mpsc::Receiver<GoalRequest>) -> Self {
        let followed_goal = cluster.control.state().goal_number;
        Self {
            recovery: RecoveryDriver::new(cluster.clone()),
            cluster,
            requests,
            waiting: None,
            handover: None,
            followed_goal,
            active: None,
            drain: drain::DrainProgress::default(),
            missing: missing_members::MissingMembers::default(),
            start_failed: None,
            restarts: maintain::Restarts::default(),
            switch: switch::SwitchChecks::default(),
            moves_tried: 0,
        }
    }

    /// Runs until all request senders are dropped.
    ///
    /// # Errors
    /// A fatal [`ControlError`]. The agent must then exit (R13).
    pub(crate) async fn run(mut self) -> Result<(), ControlError> {
        let mut changes = self.cluster.host.changes.subscribe();
        let mut states = self.cluster.control.watch();
        loop {
            self.expect_round();
            changes.borrow_and_update();
            states.borrow_and_update();
            let pause = match self.round().await {
                Ok(None) => continue,
                Ok(Some(pause)) => self.drain.shorten(pause),
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => {
                    tracing::warn!("{}", base::ErrorChain(&error));
                    self.step_down();
                    PAUSE_AFTER_FAILURE
                }
            };
            let is_many = self.cluster.group.is_some();
            let hung_up = async {
                match &self.active {
                    Some(active) => active.progress.hung_up().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                request = self.requests.recv() => match request {
                    Some(request) => self.waiting = Some(request),
                    None => return Ok(()),
                },
                _ = changes.changed() => {}
                _ = states.changed(), if is_many => {}
                () = self.cluster.control.leadership_changed(), if is_many => {}
                () = hung_up => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs one round, and returns the delay before the next, if any.
    async fn round(&mut self) -> Result<Option<Duration>, ControlError> {
        self.follow_committed().await;
        self.follow_election().await?;
        let request = self.waiting.take().or_else(|| self.requests.try_recv().ok());
        if let Some(request) = request {
            self.accept(request).await?;
        }
        let noted = self.note_members().await;
        if self.cluster.leader_term().is_none() {
            // A follower tries again in its next round.
            return match noted {
                Err(error) if error.is_fatal() => Err(error),
                _ => Ok(Some(TICK)),
            };
        }
        noted?;
        if let Some(left) = self.handover_left().await {
            return Ok(Some(left));
        }
        let is_superseded = self.cluster.superseded().is_some();
        if !is_superseded && let Some(pause) = Box::pin(self.advance_recovery()).await? {
            return Ok(Some(pause));
        }
        if !is_superseded && let Some(pause) = Box::pin(self.advance_drain()).await? {
            return Ok(Some(pause));
        }
        if self.active.is_some() {
            return self.advance_goal().await;
        }
        // No repair can succeed while the members have their old addresses.
        let has_moved =
            self.cluster.group.as_ref().is_some_and(|it| it.readdressing.is_unfinished());
        if is_superseded || has_moved {
            return Ok(Some(TICK_MANY));
        }
        self.recovery.watch_quorum().await?;
        if let Some(pause) = self.recovery.due_in() {
            return Ok(Some(pause));
        }
        self.complete_members().await?;
        let pause = self.start_what_is_down().await?;
        Ok(self.recovery.shorten(pause))
    }

    /// Sets the watchdog to the goal's deadline, but to at least [`RESUMED_MAX`].
    fn expect_round(&self) {
        let within = self.active.as_ref().map_or(RESUMED_MAX, |active| {
            active.deadline.saturating_duration_since(Instant::now()).max(RESUMED_MAX)
        });
        self.cluster.expect_round(within);
    }

    /// Takes one turn towards the goal, and returns the delay before the next, if any.
    async fn advance_goal(&mut self) -> Result<Option<Duration>, ControlError> {
        let Some(mut active) = self.active.take() else { return Ok(None) };
        let step_outcome = match self.resume_unconfirmed_restart(&active).await? {
            Some(step_outcome) => step_outcome,
            None => self.run_round(&mut active).await?,
        };
        let step_outcome = self.end_if_past_deadline(step_outcome);
        match step_outcome {
            StepOutcome::Again => {
                self.active = Some(active);
                Ok(None)
            }
            StepOutcome::Wait(reason) => {
                if !std::mem::replace(&mut active.has_reported, true) {
                    active.progress.note(format!("waiting: {reason}")).await;
                    if let Some(drain) = &self.cluster.control.state().drain {
                        let hint =
                            format!("to end the drain, run `etcd-manager {}`", drain.undrain());
                        active.progress.note(hint).await;
                    }
                }
                active.progress.waiting(reason);
                self.active = Some(active);
                Ok(Some(TICK_WAITING))
            }
            StepOutcome::TimedOut(reason) => {
                self.end_goal(active, GoalOutcome::Failed, reason).await.map(|()| None)
            }
            StepOutcome::Over(outcome, reason) => {
                self.end_goal(active, outcome, reason).await?;
                Ok(None)
            }
        }
    }

    async fn end_goal(
        &self,
        active: Active,
        outcome: GoalOutcome,
        reason: String,
    ) -> Result<(), ControlError> {
        // A rollback has already settled the goal.
        if self.cluster.control.state().goal.is_some() {
            let reason = run_step::recorded(outcome, &reason);
            let entry = Entry::Settled { outcome, reason, rolled_back: None };
            self.cluster.commit_as_leader(entry).await?;
        }
        active.progress.end(outcome_of(outcome), reason).await;
        Ok(())
    }

    fn is_interrupted(&self, active: &Active) -> bool {
        active.progress.has_hung_up() || self.cluster.is_interrupted()
    }

    async fn run_round(&mut self, active: &mut Active) -> Result<StepOutcome, ControlError> {
        let state = self.cluster.control.state();
        let Some(goal) = state.goal.clone() else {
            return Ok(StepOutcome::Over(GoalOutcome::Reached, "nothing to do".to_owned()));
        };
        let spec = match self.spec_for(&goal) {
            Ok(spec) => spec,
            Err(over) => return Ok(over),
        };
        if let Some(outcome) = Box::pin(self.end_early(active, &state, &goal, &spec)).await? {
            return Ok(outcome);
        }
        let (plan, observation) = Box::pin(self.plan_and_record(&spec, &goal)).await?;
        self.record_promotions(&observation).await?;
        active.exits.observe(&observation);
        active.first_release = active.first_release.or_else(|| observation.oldest_release());
        active.report_clocks(&self.cluster).await;
        if plan.is_refused() {
            return Ok(StepOutcome::Over(GoalOutcome::Refused, plan.notes_of(NoteKind::Refused)));
        }
        if let Some(over) = disaster::without_majority(&state, &goal, &plan, &observation) {
            return Ok(over);
        }
        if let Some(outcome) = self.compare_for_switch(active, &goal, &plan, &observation).await {
            return Ok(outcome);
        }
        let late = Instant::now() >= active.deadline;
        let Some(first) = plan.steps.first() else {
            return Ok(self
                .end_without_steps(active, &goal, &spec, &plan, &observation, late)
                .await);
        };
        if late {
            let reason = run_step::timed_out(&first.action, &plan, &goal, &observation);
            return Ok(self.defer(&goal, StepOutcome::TimedOut(reason)).await);
        }
        // R11: after one failed transfer, the leader is restarted anyway.
        let skip = matches!(first.action, Action::MoveLeader { .. }) && self.moves_tried > 0;
        let chosen = if skip { plan.steps.get(1).unwrap_or(first) } else { first };
        // Observing an unreachable host takes time, so check that fresh facts lead to the same
        // step.
        let (again, observation) = self.observe_and_plan(&spec, &goal).await;
        let is_same = again.steps.get(usize::from(skip)).is_some_and(|step| step.repeats(chosen));
        if !is_same || again.is_refused() || self.is_interrupted(active) {
            return Ok(StepOutcome::Again);
        }
        let prospect = Prospect { plan: &again, observation: &observation, chosen: &chosen.action };
        if let Some(outcome) = self.not_now(&goal, &spec, prospect, active) {
            return Ok(outcome);
        }
        if let Some(outcome) = self.back_up_first(active, &goal, &chosen.action, &observation).await
        {
            return Ok(outcome);
        }
        if let Err(reason) = active.count(&chosen.action, &observation) {
            return Ok(StepOutcome::Over(
                GoalOutcome::Failed,
                format!("{}: {reason}", chosen.action),
            ));
        }
        active.exits.observe(&observation);
        active.allow_for(&chosen.action, spec.update.learner_limit);
        self.cluster.extend_round(active.deadline.saturating_duration_since(Instant::now()));
        active.exits.before_step(&chosen.action);
        self.switch.note(&chosen.action, &observation, &state);
        active.updated = url_change::node_of(&chosen.action);
        if matches!(first.action, Action::Auth(_)) {
            return Box::pin(self.run_account_steps(active, &goal, &spec, &again)).await;
        }
        self.run_step(active, &goal, &spec, &chosen.action, &chosen.reason).await
    }

    /// The result of the round if the request was interrupted or must stop.
    async fn end_early(
        &mut self,
        active: &mut Active,
        state: &control::ControlState,
        goal: &Goal,
        spec: &ClusterSpec,
    ) -> Result<Option<StepOutcome>, ControlError> {
        if let Some(outcome) = self.complete_url_change(active, goal, spec).await? {
            return Ok(Some(outcome));
        }
        if self.is_interrupted(active) {
            let next = if matches!(goal, Goal::Converge(_)) { "apply again" } else { "repeat it" };
            let reason = format!("interrupted; {next} to continue");
            return Ok(Some(StepOutcome::Over(GoalOutcome::Interrupted, reason)));
        }
        Ok(self.must_stop(state, goal))
    }

    async fn run_step(
        &mut self,
        active: &Active,
        goal: &Goal,
        spec: &ClusterSpec,
        action: &Action,
        reason: &str,
    ) -> Result<StepOutcome, ControlError> {
        let description = action.to_string();
        let is_superseded = || !self.requests.is_empty();
        let step = Step {
            cluster: &self.cluster,
            spec,
            progress: &active.progress,
            deadline: active.deadline,
            is_superseded: &is_superseded,
        };
        let tried_move = matches!(action, Action::MoveLeader { .. });
        let done = carry_out(&step, action, &description, reason).await?;
        self.moves_tried = if tried_move { self.moves_tried + 1 } else { 0 };
        let is_left = !self.requests.is_empty() || self.is_interrupted(active);
        Ok(match done {
            Err(_) if is_left => StepOutcome::Again,
            Err(error) if !tried_move || matches!(error, StepError::Vetoed(_)) => {
                let reason = base::ErrorChain(&error).to_string();
                let outcome =
                    StepOutcome::Over(GoalOutcome::Failed, format!("{description}: {reason}"));
                self.defer(goal, outcome).await
            }
            _ => StepOutcome::Again,
        })
    }

    /// Ends or postpones a goal whose plan has no steps.
    async fn end_without_steps(
        &self,
        active: &Active,
        goal: &Goal,
        spec: &ClusterSpec,
        plan: &Plan,
        observation: &Observation,
        late: bool,
    ) -> StepOutcome {
        if plan.has(NoteKind::Blocked) && !late && active.awaits_fresh_facts(observation) {
            tokio::time::sleep(PAUSE_FACTS).await;
            return StepOutcome::Again;
        }
        if plan.is_converged() {
            for drift in &plan.notes {
                active.progress.note(drift.on_lines()).await;
            }
        }
        let mut lost = self.cluster.control.state().lost.clone();
        lost.retain(|name, host| spec.node(name).is_some_and(|node| node.host == *host));
        let outcome = match without_steps(goal, plan, &lost, late) {
            StepOutcome::Over(GoalOutcome::Reached, line) if matches!(goal, Goal::Converge(_)) => {
                let pending = Box::pin(self.await_cluster_version(active, observation)).await;
                let line = line + pending.as_deref().unwrap_or_default();
                let line = line + space::alarm_warning(&self.cluster, spec).await;
                StepOutcome::Over(GoalOutcome::Reached, active.exits.annotate(line))
            }
            outcome => outcome,
        };
        self.defer(goal, outcome).await
    }

    fn spec_for(&self, goal: &Goal) -> Result<Arc<ClusterSpec>, StepOutcome> {
        match (self.cluster.spec(), goal) {
            (Ok(Some(spec)), _) => Ok(spec),
            // The last step of `destroy` removes the spec.
            (Ok(None), Goal::Destroy { .. }) => {
                Err(StepOutcome::Over(GoalOutcome::Reached, run_step::DESTROYED.to_owned()))
            }
            (Ok(None), _) => Err(StepOutcome::Over(GoalOutcome::Failed, NO_SPEC.to_owned())),
            (Err(error), _) => Err(StepOutcome::Over(GoalOutcome::Failed, error.to_string())),
        }
    }

    async fn plan_again(&self, spec: &ClusterSpec, goal: &Goal) -> Plan {
        self.observe_and_plan(spec, goal).await.0
    }

    async fn observe_and_plan(&self, spec: &ClusterSpec, goal: &Goal) -> (Plan, Observation) {
        let observation = hosts::observe(&self.cluster, spec).await;
        let history = host::history(&self.cluster.control.state());
        let planned =
            accounts::plan(&self.cluster, goal, spec, &observation, &history, Purpose::Change);
        (planned.await.0, observation)
    }

    /// Records which member each local data directory holds.
    async fn note_members(&self) -> Result<(), ControlError> {
        let cluster = &self.cluster;
        let is_new = |name: &str| {
            let state = cluster.control.state();
            let known = state.node(name).and_then(control::NodeRecord::member);
            known.is_none() && cluster.host.keeps(name)
        };
        let is_own = |name: &str, found| {
            let state = cluster.control.state();
            let own = state.lineage().and_then(|lineage| lineage.member(name));
            own.is_none_or(|own| own == found)
        };
        for name in cluster.host.node_names().into_iter().filter(|name| is_new(name)) {
            let Some((id, member)) = cluster.host.running_member(&name) else { continue };
            // Catch up first: a host that was down may run a node's old member, while its
            // replacement is on another host.
            if catch_up::catch_up(cluster).await.is_ok()
                && is_new(&name)
                && is_own(&name, (id, member))
            {
                let entry = Entry::MemberSeen { node: name, cluster: id, member };
                cluster.control.commit(entry).await?;
            }
        }
        Ok(())
    }
}
