//! The plans for a divergent member.

use spec::Goal;

use crate::fixture::{PlanFixture, steps};

fn diverge(fixture: &mut PlanFixture, node: &str) {
    fixture.history.divergent.insert(node.to_owned());
    fixture.make_unhealthy(node, "its data differs");
}

fn removals(fixture: &PlanFixture) -> usize {
    let plan = fixture.converge();
    assert!(!plan.is_refused(), "{plan:?}");
    let is_removal =
        |step: &&crate::action::Step| matches!(step.action, crate::Action::RemoveMember { .. });
    plan.steps.iter().filter(is_removal).count()
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn divergent_members_are_replaced_only_with_a_healthy_majority() {
    let mut fixture = PlanFixture::healthy(5);
    diverge(&mut fixture, "n1");
    assert_eq!(steps(&fixture.converge())[0], "move leadership from n1 to n2");
    assert_eq!(removals(&fixture), 1);
    fixture.make_unhealthy("n4", "alarm:CORRUPT");
    assert_eq!(removals(&fixture), 0, "n4 is not known to agree with the majority");
    diverge(&mut fixture, "n4");
    assert_eq!(removals(&fixture), 2, "two divergent members do not block each other");
}

#[test]
fn a_divergent_member_is_not_started_while_the_others_have_a_quorum() {
    let mut fixture = PlanFixture::healthy(3);
    diverge(&mut fixture, "n3");
    fixture.down("n3", "stopped");
    let plan = fixture.plan(&Goal::Start { nodes: ["n3".to_owned()].into() });
    assert!(plan.steps.is_empty() && !plan.is_converged(), "{plan:?}");
}
