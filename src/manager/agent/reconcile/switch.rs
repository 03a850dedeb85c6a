//! Compares the members' hashes during a switch between stock etcd and `etcd-node`: before and after
//! each member is converted or replaced.

use std::collections::BTreeSet;

use base::MemberId;
use client::Scope;
use control::{ControlState, GoalOutcome};
use plan::{Action, NodeObservation, Observation, Plan};
use spec::Goal;
use tokio::time::{Duration, Instant};
use verdict::{Comparison, Digest, HashResponse};

use crate::{
    maintenance::comparison::poll::Voters,
    reconcile::{Reconciler, StepOutcome, active::Active},
};

/// How long an inconclusive comparison is repeated. A compaction causes one, for example.
const INCONCLUSIVE_MAX: Duration = Duration::from_secs(60);

/// The leader's memory of a switch. A leader that lacks it compares more often, never less.
#[derive(Debug, Default)]
pub(crate) struct SwitchChecks {
    /// The state in which the voters were last found to agree, and their hash.
    agreed: Option<(Stage, Hash)>,
    /// The hash from before all voters were converted at once, and that conversion's spec revision.
    /// No other member can vouch for the result.
    original: Option<(u64, Hash)>,
    /// The nodes that this leader has removed for other reasons than a switch.
    unrelated: BTreeSet<String>,
    /// Whether a member has been promoted that may have been switched, and was not compared yet.
    is_due: bool,
    inconclusive_since: Option<Instant>,
}

/// How far a switch has come. Any change calls for a new comparison.
#[derive(Debug, PartialEq, Eq)]
struct Stage {
    goal: u64,
    members: BTreeSet<MemberId>,
    /// The sequence number of the latest conversion task.
    conversion: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Hash {
    revision: i64,
    digest: Digest,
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
            Action::Convert { .. } | Action::ConvertStopped { .. } => {
                let agreed = self.agreed.as_ref().filter(|(stage, _)| {
                    stage.goal == state.goal_number
                        && stage.members.len() == action.converted().len()
                });
                if let Some((_, hash)) = agreed {
                    self.original = Some((state.spec_revision(), *hash));
                }
            }
            _ => {}
        }
    }
}

/// Whether data was converted for a spec that has not been applied completely. The control state
/// records this, so the last comparison of a switch survives a change of leader.
fn has_converted(state: &ControlState) -> bool {
    let revision = state.spec_revision();
    let mut conversions = state.nodes.values().filter_map(|node| node.conversion);
    state.reached_revision < revision && conversions.any(|it| it.revision == revision)
}

pub(crate) fn is_switched(observation: &Observation, node: &str) -> bool {
    observation.node(node).is_some_and(NodeObservation::changes_format)
}

/// The members that the plan is about to convert or remove for a switch, if all are healthy.
fn next_to_switch<'a>(plan: &'a Plan, observation: &Observation) -> &'a [String] {
    let mut actions = plan.steps.iter().map(|step| &step.action);
    let nodes: &[String] = match actions.find(|it| !matches!(it, Action::MoveLeader { .. })) {
        Some(Action::RemoveMember { node, .. }) => std::slice::from_ref(node),
        Some(action) => action.converted(),
        None => &[],
    };
    let is_ready = |node: &String| {
        observation.node(node).is_some_and(|it| it.is_healthy() && it.changes_format())
    };
    if nodes.iter().all(is_ready) { nodes } else { &[] }
}

/// Whether the answers contradict the hash from before a conversion. `None` if a compaction since
/// then makes them incomparable.
fn has_changed(original: Digest, after: &Comparison) -> Option<bool> {
    after.answers.values().find_map(|answer| match answer {
        HashResponse::Hash(now) if now.compacted == original.compacted => {
            Some(now.hash != original.hash)
        }
        HashResponse::Behind => Some(true),
        HashResponse::Hash(_) | HashResponse::Unavailable(_) => None,
    })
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
    ) -> Option<StepOutcome> {
        let members = observation.members.known().filter(|_| matches!(goal, Goal::Converge(_)))?;
        let state = self.cluster.control.state();
        let now = Stage {
            goal: state.goal_number,
            members: members.iter().map(|member| member.id).collect(),
            conversion: state
                .nodes
                .values()
                .filter_map(|node| Some(node.conversion?.task_number))
                .max(),
        };
        let voters = Voters::of(observation, &state);
        let next = next_to_switch(plan, observation);
        let leaving = next.first().filter(|_| next.len() == 1).map(String::as_str);
        // Repairs come first: an unhealthy member would make the comparison inconclusive.
        let all_answer =
            voters.nodes.iter().all(|it| it.is_healthy() || it.status.known().is_some());
        let is_due = (self.switch.is_due || plan.steps.is_empty() && has_converted(&state))
            && all_answer
            || !next.is_empty() && (all_answer || leaving.is_some());
        let is_compared = self.switch.agreed.as_ref().is_some_and(|(stage, _)| *stage == now);
        if members.iter().any(|member| member.learner) || !is_due || is_compared {
            return None;
        }
        active.progress.waiting("comparing the members' hashes".to_owned());
        let comparison = Box::pin(voters.poll(&self.cluster).compare(Scope::All)).await;
        let (revision, answers) = (comparison.revision, comparison.lines().join(", "));
        let is_agreed = agrees(&comparison, leaving);
        let differs = comparison.verdict.has_disagreement();
        let since = *self.switch.inconclusive_since.get_or_insert_with(Instant::now);
        let may_retry = since.elapsed() < INCONCLUSIVE_MAX && Instant::now() < active.deadline;
        if !is_agreed && !differs && may_retry {
            return Some(StepOutcome::Wait(format!(
                "the members' hashes are not comparable: {answers}"
            )));
        }
        (self.switch.inconclusive_since, self.switch.is_due) = (None, false);
        if let Some(majority) = comparison.verdict.majority().filter(|_| is_agreed) {
            active.progress.note(format!("hashes at revision {revision}: {answers}")).await;
            if next.is_empty()
                && let Some(reason) = Box::pin(self.compare_with_original(active, &voters)).await
            {
                return Some(StepOutcome::Over(GoalOutcome::Failed, reason));
            }
            self.switch.agreed = Some((now, Hash { revision, digest: majority.digest }));
            return Some(StepOutcome::Again);
        }
        let reason = if differs {
            format!(
                "the members' data differs at revision {revision} ({answers}), so the switch stops. Replace the member that differs with `etcd-manager member replace`"
            )
        } else {
            format!("cannot compare the members' data ({answers}). Fix the cause, then apply again")
        };
        Some(StepOutcome::Over(GoalOutcome::Failed, reason))
    }

    /// Compares members that were all converted at once with their hash from before. Returns the
    /// reason if the switch has failed.
    async fn compare_with_original(&self, active: &Active, voters: &Voters<'_>) -> Option<String> {
        let spec_revision = self.cluster.control.state().spec_revision();
        let (_, Hash { revision, digest }) =
            self.switch.original.filter(|(converted_in, _)| *converted_in == spec_revision)?;
        let scope = Scope::Confirm { node: &voters.nodes.first()?.name, revision: Some(revision) };
        let after = voters.poll(&self.cluster).compare(scope).await;
        let (before, answers) = (HashResponse::Hash(digest), after.lines().join(", "));
        let note = match has_changed(digest, &after) {
            Some(true) => {
                return Some(format!(
                    "the conversion changed the data at revision {revision} (before: {before}; {answers}). Set `binary` back and apply, then restore a backup with `etcd-manager restore`"
                ));
            }
            Some(false) => {
                format!("the hash of revision {revision} is the same as before the conversion")
            }
            None => format!(
                "the hash of revision {revision} cannot be compared with the one from before the conversion (before: {before}; {answers})"
            ),
        };
        active.progress.note(note).await;
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn comparison(hashes: [Option<u32>; 3]) -> Comparison {
        let answer = |hash: Option<u32>| match hash {
            Some(hash) => HashResponse::Hash(Digest { compacted: 0, hash }),
            None => HashResponse::Unavailable("unreachable".to_owned()),
        };
        let names = ["n1", "n2", "n3"].map(str::to_owned);
        let answers: BTreeMap<_, _> = names.into_iter().zip(hashes.map(answer)).collect();
        Comparison::new(3, 9, answers)
    }

    #[test]
    fn every_voter_that_stays_must_have_the_same_hash() {
        assert!(agrees(&comparison([Some(1); 3]), None));
        let outvoted = comparison([Some(2), Some(1), Some(1)]);
        assert!(!agrees(&outvoted, None) && !agrees(&outvoted, Some("n2")));
        assert!(agrees(&outvoted, Some("n1")), "the faulty member may be switched back");
        assert!(!agrees(&comparison([None, Some(1), Some(1)]), Some("n2")));
    }

    #[test]
    fn a_conversion_of_all_voters_is_checked_against_the_hash_from_before() {
        let before = |compacted, hash| Digest { compacted, hash };
        let after = comparison([None, Some(1), Some(1)]);
        assert_eq!(has_changed(before(0, 1), &after), Some(false));
        assert_eq!(has_changed(before(0, 2), &after), Some(true));
        assert_eq!(has_changed(before(5, 2), &after), None, "compacted at another revision");
        let mut shorter = comparison([None; 3]);
        shorter.answers.insert("n1".to_owned(), HashResponse::Behind);
        assert_eq!(has_changed(before(0, 1), &shorter), Some(true));
    }
}
