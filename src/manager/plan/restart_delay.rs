//! Decides whether a planned restart waits for voters that are healthy only for the moment (R11).

use spec::Goal;

use crate::{
    action::{Action, Plan},
    instability::Instability,
    observation::Observation,
};

impl Plan {
    /// The reason why the next step must wait. Repairs and possible fixes never do (R19).
    #[must_use]
    pub fn awaited_instability<'a>(
        &self,
        goal: &Goal,
        observation: &'a Observation,
    ) -> Option<&'a Instability> {
        let is_apply = match goal {
            Goal::Converge(options) if options.only.is_empty() => true,
            Goal::Restart { .. } => false,
            _ => return None,
        };
        let actions = || self.steps.iter().map(|step| &step.action);
        let next = actions().find(|action| !matches!(action, Action::MoveLeader { .. }))?;
        let node = next.restarted().filter(|_| next.is_disruptive(observation))?;
        let may_fix = |it: &Instability| {
            it.involves(node) && (is_apply || matches!(it, Instability::Crashing(_)))
        };
        if observation.instabilities.iter().any(may_fix) {
            return None;
        }
        let is_fixed_later = |it: &Instability| {
            actions().any(|action| match action {
                Action::RemoveMember { node, .. } | Action::UpdateMember { node, .. } => {
                    it.involves(node)
                }
                _ => false,
            })
        };
        observation.instabilities.iter().find(|it| !it.involves(node) && !is_fixed_later(it))
    }
}

#[cfg(test)]
mod tests {
    use spec::ApplyOptions;

    use super::*;
    use crate::fixture::PlanFixture;

    fn waits(fixture: &PlanFixture, goal: &Goal) -> bool {
        fixture.plan(goal).awaited_instability(goal, &fixture.observation).is_some()
    }

    #[test]
    fn a_restart_waits_only_for_the_remaining_voters_r11() {
        let restart = |node: &str, pid| Goal::Restart { node: node.to_owned(), pid: Some(pid) };
        for found in
            [Instability::Crashing("n2".into()), Instability::Severed("n2".into(), "n3".into())]
        {
            let mut fixture = PlanFixture::healthy(3);
            fixture.observation.instabilities = vec![found];
            assert!(waits(&fixture, &restart("n1", 100)));
            assert!(!waits(&fixture, &restart("n2", 101)));
            fixture.make_unhealthy("n1", "timed out");
            assert!(!waits(&fixture, &restart("n1", 100)));
        }
    }

    #[test]
    fn a_change_reaches_the_crashing_member_first_r19() {
        for node in ["n1", "n2", "n3"] {
            let mut fixture = PlanFixture::healthy(3);
            fixture.observation.instabilities = vec![Instability::Crashing(node.into())];
            fixture.edit("max-txn-ops", "256");
            let plan = fixture.converge();
            assert_eq!(plan.steps.iter().find_map(|step| step.action.restarted()), Some(node));
            assert!(
                !plan.is_refused() && !waits(&fixture, &Goal::Converge(ApplyOptions::default()))
            );
        }
    }
}
