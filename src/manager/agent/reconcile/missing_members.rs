//! Adds members without an apply, while the cluster has a quorum. This covers nodes that a recovery
//! left out, once their hosts are back. With `[recovery] mode = "auto"`, it also replaces members
//! that lost their data.

use std::collections::BTreeSet;

use control::{ControlError, ControlState, Entry, Finding, GoalOutcome, Settled};
use plan::{Action, DataDir, Observation};
use spec::{ApplyOptions, ClusterSpec, Goal, RecoveryMode};
use tokio::time::{Duration, Instant};

use crate::{
    admission::{Condition, Operation},
    hosts, pending,
    progress::ProgressSender,
    quorum_loss::{lost_alongside_a_quorum, may_replace},
    reconcile::{Reconciler, active::Active, allowance},
    recovery::driver::monitor::OBSERVATION_GAP_MAX,
};

/// Poll interval while no data is lost.
const IDLE: Duration = Duration::from_secs(5);
/// Poll interval while a member's data is lost.
const SOON: Duration = Duration::from_secs(1);
/// Initial delay between attempts. It doubles each time.
const PAUSE: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

/// The leader's in-memory state about missing members.
#[derive(Debug, Default)]
pub(crate) struct MissingMembers {
    inspected: Option<Instant>,
    /// The nodes whose data is lost, and since when.
    lost: Option<(Instant, BTreeSet<String>)>,
    /// The time of the last attempt, and the delay before the next.
    tried: Option<(Instant, Duration)>,
}

impl Reconciler {
    /// Checks for missing members if a check is due, and starts a goal to add them.
    pub(crate) async fn complete_members(&mut self) -> Result<(), ControlError> {
        let state = self.cluster.control.state();
        let Ok(Some(spec)) = self.cluster.spec() else { return Ok(()) };
        let inspected = self.missing.inspected.map(|inspected| inspected.elapsed());
        let pause = if self.missing.lost.is_some() { SOON } else { IDLE };
        let is_auto = spec.recovery.mode == RecoveryMode::Auto;
        let unfinished = unfinished(&state, &spec);
        let is_due = inspected.is_none_or(|inspected| inspected >= pause);
        let blocked = self.cluster.admit(Operation::AutoReplacement).err().map(|it| it.condition);
        // An interrupted apply does not resume by itself, so a loss must still be reported.
        let is_interrupted = blocked == Some(Condition::SuspendedApply) && state.deferred.is_none();
        let is_admitted = blocked.is_none() || is_interrupted && is_auto;
        if !is_due || !is_admitted || unfinished.is_empty() && !is_auto {
            return Ok(());
        }
        // After a gap in the checks, the loss is not known to have lasted.
        if inspected.is_none_or(|inspected| inspected > OBSERVATION_GAP_MAX) {
            self.missing.lost = None;
        }
        // The shared poll only starts the timer. `take_in` plans from an observation of its own.
        let observation = if unfinished.is_empty() && self.missing.lost.is_none() {
            hosts::observe_routinely(&self.cluster, &spec).await
        } else {
            hosts::observe(&self.cluster, &spec).await
        };
        self.missing.inspected = Some(Instant::now());
        self.record_promotions(&observation).await?;
        let mut lost = lost_alongside_a_quorum(&observation);
        lost.extend(confirmed_divergent(&state, &observation));
        lost.retain(|node| is_auto && !unfinished.contains(node) && state.is_desired(node));
        if lost.is_empty() {
            self.missing.lost = None;
        } else if self.missing.lost.as_ref().is_none_or(|(_, known)| *known != lost) {
            self.missing.lost = Some((Instant::now(), lost.clone()));
        }
        let is_young = |(since, _): &(Instant, _)| since.elapsed() < spec.recovery.after;
        if self.missing.lost.as_ref().is_some_and(is_young) {
            lost.clear();
        }
        if is_interrupted || !can_repair(&state, &spec) {
            let Some(node) = lost.first() else { return Ok(()) };
            let text = format!(
                "{node} has lost its data, but is not replaced automatically while the last change of the spec is unfinished. Run `etcd-manager apply`, with that spec or the previous one"
            );
            return self.recovery.warn(text).await;
        }
        let now = base::unix_ms(self.cluster.host.settings.clock.wall());
        for node in lost.clone() {
            if let Err(why_not) = may_replace(&spec.recovery, &state.replaced, &node, now) {
                self.recovery.warn(why_not.to_string()).await?;
                lost.remove(&node);
            }
        }
        let only: BTreeSet<String> = unfinished.union(&lost).cloned().collect();
        if only.is_empty() {
            self.missing.tried = None;
            return Ok(());
        }
        let replaced =
            lost.into_iter().map(|node| (why(&state, &observation, &node), node)).collect();
        self.take_in(&spec, only, replaced).await
    }

    /// Records the promotions that an earlier leader agent made but could not commit. A recovery asks
    /// only the recorded voters.
    pub(super) async fn record_promotions(
        &self,
        observation: &Observation,
    ) -> Result<(), ControlError> {
        let state = self.cluster.control.state();
        let Some((lineage, members)) = state.formed_lineage().zip(observation.members.known())
        else {
            return Ok(());
        };
        for (node, joined) in lineage.joined.iter().filter(|(_, joined)| !joined.votes) {
            if members.iter().any(|it| it.id.get() == joined.member && !it.learner) {
                self.cluster.commit_as_leader(Entry::Promoted { node: node.clone() }).await?;
            }
        }
        Ok(())
    }

    /// Starts a goal to add the nodes in `only`, if the plan has steps for it.
    async fn take_in(
        &mut self,
        spec: &ClusterSpec,
        only: BTreeSet<String>,
        replaced: Vec<(String, String)>,
    ) -> Result<(), ControlError> {
        if self.missing.tried.is_some_and(|(tried, pause)| tried.elapsed() < pause) {
            return Ok(());
        }
        let state = self.cluster.control.state();
        let (revision, keeps_settings) = (state.spec_revision(), state.has_pending_spec());
        let goal = Goal::Converge(ApplyOptions {
            revision,
            only,
            keeps_settings,
            ..ApplyOptions::default()
        });
        let plan = self.plan_again(spec, &goal).await;
        // A node in a crash loop is starting now and then. Waiting for it would use up an attempt.
        let only_waits =
            plan.steps.iter().all(|it| matches!(it.action, Action::AwaitHealthy { .. }));
        if only_waits || plan.is_refused() {
            return Ok(());
        }
        let pause =
            base::Backoff::new(PAUSE, PAUSE_MAX).after(self.missing.tried.map(|(_, pause)| pause));
        self.missing.tried = Some((Instant::now(), pause));
        let deadline = Instant::now() + allowance(&goal, Some(spec));
        self.cluster.commit_as_leader(Entry::Goal(goal)).await?;
        self.active = Some(Active::new(ProgressSender::to_log(), deadline));
        for (why, node) in replaced {
            tracing::warn!("replacing {node}: {why}");
            self.cluster.commit_as_leader(Entry::AutoReplaced { node, why }).await?;
        }
        Ok(())
    }
}

/// Nodes that should be voters but are not: left out by a recovery, still learners, or part of an
/// unfinished attempt.
fn unfinished(state: &ControlState, spec: &ClusterSpec) -> BTreeSet<String> {
    let Some(lineage) = state.lineage() else { return BTreeSet::new() };
    let started = match &state.settled {
        Some(Settled { goal: Goal::Converge(last), outcome, .. })
            if *outcome != GoalOutcome::Reached =>
        {
            last.only.clone()
        }
        _ => BTreeSet::new(),
    };
    let is_missing = |name: &String| {
        let is_left_out = lineage.incarnation(name).is_none() && !lineage.left.contains(name);
        let has_no_vote = lineage.joined.get(name).is_some_and(|joined| !joined.votes);
        is_left_out || has_no_vote || started.contains(name)
    };
    let stopped = state.stopped();
    let names = spec.nodes.iter().map(|node| &node.name);
    names.filter(|name| is_missing(name) && !stopped.contains(*name)).cloned().collect()
}

/// Whether members can be added without carrying out a pending change of the spec.
fn can_repair(state: &ControlState, spec: &ClusterSpec) -> bool {
    !state.has_pending_spec() || pending::changes_only_settings(state, spec)
}

/// R8: outvoted members whose own hosts have confirmed the fault, while a quorum serves.
fn confirmed_divergent(state: &ControlState, observation: &Observation) -> Vec<String> {
    let confirmed = state.divergences().filter(|(_, it)| it.finding.is_some_and(Finding::confirms));
    let replaceable = confirmed.filter(|_| observation.members.known().is_some());
    replaceable.map(|(node, _)| node.clone()).collect()
}

fn why(state: &ControlState, observation: &Observation, node: &str) -> String {
    if let Some(divergence) = state.divergence(node) {
        return divergence.to_string();
    }
    let dir = observation.node(node).and_then(|node| node.data_dir.known().copied());
    let what = match dir {
        Some(DataDir::Damaged) => "damaged",
        Some(DataDir::Stale) => "older than the writes it acknowledged",
        _ => "lost",
    };
    format!("its data is {what}, and the other members have a quorum")
}
