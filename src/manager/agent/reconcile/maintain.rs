//! The leader's work while it has no goal: starting nodes that should be running, and resuming
//! deferred goals.

use std::collections::{BTreeMap, BTreeSet};

use control::{ControlError, Entry, GoalOutcome};
use plan::{Action, Fact, Process};
use spec::{ClusterSpec, Goal};
use supervise::Phase;
use tokio::time::{Duration, Instant};

use crate::{
    execute::{RESUMED_MAX, Step},
    hosts,
    progress::ProgressSender,
    reconcile::{
        Reconciler, StepOutcome, TICK, TICK_MANY, active::Active, allowance, run_step::carry_out,
    },
};

/// Initial delay between starts. It doubles each time.
const PAUSE_AFTER_START: Duration = Duration::from_secs(1);

/// The longest pause between two starts of one node.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Back-off for nodes that start and then exit in a way that their supervisor does not retry.
#[derive(Debug, Default)]
pub(crate) struct Restarts(BTreeMap<String, (Instant, Duration)>);

impl Restarts {
    pub(super) fn must_wait(&self, node: &str, now: Instant) -> bool {
        self.0.get(node).is_some_and(|(started, pause)| now < *started + *pause)
    }

    pub(super) fn started(&mut self, node: &str, now: Instant) {
        self.0.retain(|_, (started, _)| now < *started + 2 * RESTART_PAUSE_MAX);
        let previous = self.0.get(node).map(|(_, pause)| *pause);
        let pause = base::Backoff::new(PAUSE_AFTER_START, RESTART_PAUSE_MAX).after(previous);
        self.0.insert(node.to_owned(), (now, pause));
    }
}

impl Reconciler {
    /// Defers an apply that failed while a host is unreachable or drained. It resumes automatically.
    pub(crate) async fn defer(&self, goal: &Goal, outcome: StepOutcome) -> StepOutcome {
        let (reason, has_timed_out) = match outcome {
            StepOutcome::TimedOut(reason) => (reason, true),
            StepOutcome::Over(GoalOutcome::Failed, reason) => (reason, false),
            other => return other,
        };
        // A rollback has already failed the goal, and a retry would fail again.
        if self.cluster.control.state().goal.is_none() {
            return StepOutcome::Over(GoalOutcome::Failed, reason);
        }
        if let (Some(drain), Goal::Converge(_)) = (&self.cluster.control.state().drain, goal)
            && has_timed_out
        {
            let text = format!(
                "{reason}\nthe change resumes automatically after the drain of {}. To end the drain, run `etcd-manager {}`",
                drain.holder(),
                drain.undrain()
            );
            return StepOutcome::Over(GoalOutcome::Postponed, text);
        }
        let (Some(_), Goal::Converge(_)) = (&self.cluster.group, goal) else {
            return StepOutcome::Over(GoalOutcome::Failed, reason);
        };
        let Ok(Some(spec)) = self.cluster.spec() else {
            return StepOutcome::Over(GoalOutcome::Failed, reason);
        };
        let answers = hosts::ask_all_hosts(&self.cluster, &spec, None).await;
        let unreachable: Vec<&str> = answers
            .iter()
            .filter(|answer| answer.facts.is_err())
            .map(|answer| answer.host.as_str())
            .collect();
        if unreachable.is_empty() {
            return StepOutcome::Over(GoalOutcome::Failed, reason);
        }
        let unreachable = unreachable.join(", ");
        let text = format!("{reason}\nthe change resumes automatically when {unreachable} answers");
        StepOutcome::Over(GoalOutcome::Deferred, text)
    }

    /// Starts nodes that should be running but are stopped, for example after a reboot. All other
    /// drift waits for an `apply`.
    pub(crate) async fn start_what_is_down(&mut self) -> Result<Option<Duration>, ControlError> {
        let Ok(Some(spec)) = self.cluster.spec() else { return Ok(Some(TICK)) };
        let tick =
            if self.cluster.group.is_some() { self.cluster.cadence.pause(TICK_MANY) } else { TICK };
        let state = self.cluster.control.state();
        match (&state.deferred, &state.paused) {
            // A node started now would use the spec that is paused, not its previous configuration.
            (Some(_), Some(_)) => return Ok(Some(tick)),
            (Some(_), None) => return self.resume(&spec).await,
            (None, _) => {}
        }
        // Each failed start commits an entry, which wakes this loop, so back off explicitly.
        if let Some((failed, pause)) = self.start_failed
            && failed.elapsed() < pause
        {
            return Ok(Some(tick.min(pause)));
        }
        let mut nodes = self.down_and_desired(&spec).await;
        let pause = if nodes.is_empty() { tick } else { TICK_MANY };
        nodes.retain(|node| !self.restarts.must_wait(node, Instant::now()));
        if nodes.is_empty() {
            return Ok(Some(pause));
        }
        let goal = Goal::Start { nodes };
        let plan = self.plan_again(&spec, &goal).await;
        let Some(first) = plan.steps.first().filter(|_| !plan.is_refused()) else {
            return Ok(Some(TICK));
        };
        let starts = matches!(
            first.action,
            Action::StartNode { .. }
                | Action::RestartNode { .. }
                | Action::MoveData { .. }
                | Action::UpdateMember { .. }
        );
        if !starts {
            return Ok(Some(TICK));
        }
        let progress = ProgressSender::to_log();
        let deadline = Instant::now() + RESUMED_MAX;
        let is_superseded = || !self.requests.is_empty();
        let step = Step {
            cluster: &self.cluster,
            spec: &spec,
            progress: &progress,
            deadline,
            is_superseded: &is_superseded,
        };
        let description = first.action.to_string();
        let done = carry_out(&step, &first.action, &description, &first.reason).await?;
        if let (Action::StartNode { node }, Ok(_)) = (&first.action, &done) {
            self.restarts.started(node, Instant::now());
        }
        let pause = base::Backoff::new(PAUSE_AFTER_START, TICK)
            .after(self.start_failed.map(|(_, pause)| pause));
        self.start_failed = done.is_err().then(|| (Instant::now(), pause));
        Ok(self.start_failed.map(|(_, pause)| tick.min(pause)))
    }

    /// Resumes the deferred goal once its plan has steps or has converged.
    async fn resume(&mut self, spec: &ClusterSpec) -> Result<Option<Duration>, ControlError> {
        let Some(goal) = self.cluster.control.state().deferred.clone() else { return Ok(None) };
        let (plan, observation) = self.observe_and_plan(spec, &goal).await;
        if self.is_to_wait(&goal, spec, &plan, &observation) {
            return Ok(Some(TICK_MANY));
        }
        if plan.is_refused() || plan.steps.is_empty() && !plan.is_converged() {
            return Ok(Some(TICK_MANY));
        }
        tracing::info!("resuming the deferred request");
        let deadline = Instant::now() + allowance(&goal, Some(spec));
        self.cluster.commit_as_leader(Entry::Goal(goal)).await?;
        self.active = Some(Active::new(ProgressSender::to_log(), deadline));
        Ok(None)
    }

    /// The stopped nodes that should be running, on reachable hosts.
    async fn down_and_desired(&self, spec: &ClusterSpec) -> BTreeSet<String> {
        let state = self.cluster.control.state();
        let desired = |name: &String| state.is_desired(name) && state.divergence(name).is_none();
        if self.cluster.group.is_none() {
            let nodes = self.cluster.host.nodes().into_iter().filter(|(name, node)| {
                desired(name) && matches!(node.state.borrow().phase, Phase::Stopped)
            });
            return nodes.map(|(name, _)| name).collect();
        }
        let observation = hosts::observe_routinely(&self.cluster, spec).await;
        let is_down =
            |process: &Fact<Process>| matches!(process, Fact::Known(Process::Stopped { .. }));
        let nodes = observation.nodes.into_iter();
        nodes
            .filter(|node| desired(&node.name) && is_down(&node.process))
            .map(|node| node.name)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_keeps_exiting_is_started_less_and_less_often() {
        let (mut restarts, origin) = (Restarts::default(), Instant::now());
        let mut starts = Vec::new();
        for second in 0..100 {
            let now = origin + Duration::from_secs(second);
            if !restarts.must_wait("n1", now) {
                restarts.started("n1", now);
                starts.push(second);
            }
            assert!(!restarts.must_wait("n2", now));
        }
        assert_eq!(starts, [0, 1, 3, 7, 15, 31, 61, 91]);
    }
}
