//! Compares the members' hashes during a switch between stock etcd and `etcd-node`: after each new
//! member is promoted, and before the next old one is removed.

use std::collections::BTreeSet;

use base::MemberId;
use control::{ControlState, GoalOutcome};
use plan::{Action, NodeObservation, Observation, Plan};
use spec::Goal;
use tokio::time::{Duration, Instant};

use crate::{
    maintenance::comparison::poll::{Comparison, Scope, Voters},
    reconcile::{Reconciler, Turn, active::Active},
};

/// How long an inconclusive comparison is repeated. A compaction causes one, for example.
const INCONCLUSIVE_MAX: Duration = Duration::from_secs(60);

/// The leader's memory of a switch. A leader that lacks it compares more often, never less.
#[derive(Debug, Default)]
pub(crate) struct SwitchChecks {
    /// The goal, and the voters that were last found to agree during it.
    agreed: Option<(u64, BTreeSet<MemberId>)>,
    /// The nodes that this leader has removed for other reasons than a switch.
    unrelated: BTreeSet<String>,
    /// Whether a member has been promoted that may have been switched, and was not compared yet.
    is_due: bool,
    inconclusive_since: Option<Instant>,
}

impl SwitchChecks {
    /// Notes a step that is about to run.
    pub(crate) fn note(
        &mut self,
        action: &Action,
        observation: &Observation,
        state: &ControlState,
    ) {
        match action {
            Action::RemoveMember { node, .. } if is_switched(observation, node) => {
                self.unrelated.remove(node);
            }
            Action::RemoveMember { node, .. } => {
                self.unrelated.insert(node.clone());
            }
            Action::Promote { node } => {
                let is_replacement = state.lineage().is_some_and(|it| it.left.contains(node));
                self.is_due |= is_replacement && !self.unrelated.contains(node);
            }
            _ => {}
        }
    }
}

pub(crate) fn is_switched(observation: &Observation, node: &str) -> bool {
    observation.node(node).is_some_and(NodeObservation::changes_format)
}

/// The healthy member that the plan is about to remove for a switch.
fn next_to_leave<'a>(plan: &'a Plan, observation: &Observation) -> Option<&'a str> {
    let mut actions = plan.steps.iter().map(|step| &step.action);
    let next = actions.find(|action| !matches!(action, Action::MoveLeader { .. }))?;
    let Action::RemoveMember { node, .. } = next else { return None };
    let is_healthy = observation.node(node).is_some_and(NodeObservation::is_healthy);
    (is_healthy && is_switched(observation, node)).then_some(node)
}

/// Whether all voters agree. The member that leaves next may differ, so that a faulty new member
/// can be switched back.
fn agrees(comparison: &Comparison, leaving: Option<&str>) -> bool {
    comparison.verdict.majority().is_some_and(|majority| {
        let is_fine = |node: &String| majority.agreeing.contains(node) || Some(&**node) == leaving;
        comparison.answers.keys().all(is_fine)
    })
}

impl Reconciler {
    /// Compares the voters' hashes if that is due. Returns `None` if the plan may continue.
    pub(crate) async fn compare_for_switch(
        &mut self,
        active: &mut Active,
        goal: &Goal,
        plan: &Plan,
        observation: &Observation,
    ) -> Option<Turn> {
        let members = observation.members.known().filter(|_| matches!(goal, Goal::Converge(_)))?;
        let state = self.cluster.control.state();
        let now = Some((state.goal_number, members.iter().map(|member| member.id).collect()));
        let voters = Voters::of(observation, &state);
        let leaving = next_to_leave(plan, observation);
        // Repairs come first: an unhealthy member would make the comparison inconclusive.
        let is_due =
            self.switch.is_due && voters.nodes.iter().all(|node| node.status.known().is_some());
        if members.iter().any(|member| member.learner) || !is_due && leaving.is_none() {
            return None;
        }
        if self.switch.agreed == now {
            return None;
        }
        active.progress.waiting("comparing the members' hashes".to_owned());
        let comparison = Box::pin(voters.compare(&self.cluster, Scope::All)).await;
        let (revision, answers) = (comparison.revision, comparison.lines().join(", "));
        let is_agreed = agrees(&comparison, leaving);
        let differs = comparison.verdict.has_disagreement();
        let since = *self.switch.inconclusive_since.get_or_insert_with(Instant::now);
        let may_retry = since.elapsed() < INCONCLUSIVE_MAX && Instant::now() < active.deadline;
        if !is_agreed && !differs && may_retry {
            return Some(Turn::Wait(format!("the members' hashes are not comparable: {answers}")));
        }
        (self.switch.inconclusive_since, self.switch.is_due) = (None, false);
        if is_agreed {
            self.switch.agreed = now;
            active.progress.note(format!("hashes at revision {revision}: {answers}")).await;
            return Some(Turn::Again);
        }
        let reason = if differs {
            format!(
                "the members' data differs at revision {revision} ({answers}), so no further member is replaced. Replace the member that differs with `etcd-manager member replace`"
            )
        } else {
            format!("cannot compare the members' data ({answers}). Fix the cause, then apply again")
        };
        Some(Turn::Over(GoalOutcome::Failed, reason))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use plan::{Answer, Digest, Verdict};

    use super::*;

    fn comparison(hashes: [Option<u32>; 3]) -> Comparison {
        let answer = |hash: Option<u32>| match hash {
            Some(hash) => Answer::Hash(Digest { compacted: 0, hash }),
            None => Answer::Unavailable("unreachable".to_owned()),
        };
        let names = ["n1", "n2", "n3"].map(str::to_owned);
        let answers: BTreeMap<_, _> = names.into_iter().zip(hashes.map(answer)).collect();
        Comparison { revision: 9, verdict: Verdict::of(3, &answers), answers, is_level: true }
    }

    #[test]
    fn every_voter_that_stays_must_have_the_same_hash() {
        assert!(agrees(&comparison([Some(1); 3]), None));
        let outvoted = comparison([Some(2), Some(1), Some(1)]);
        assert!(!agrees(&outvoted, None) && !agrees(&outvoted, Some("n2")));
        assert!(agrees(&outvoted, Some("n1")), "the faulty member may be switched back");
        assert!(!agrees(&comparison([None, Some(1), Some(1)]), Some("n2")));
    }
}
