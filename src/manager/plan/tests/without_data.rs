//! Plans for a cluster in which two of three voters run on deleted data directories.

use spec::Goal;

use crate::{
    action::NoteKind,
    fixture::{PlanFixture, steps},
    observation::{DataDir, Fact},
};

/// Only n3 has data, and n1 leads.
fn fixture() -> PlanFixture {
    let mut fixture = PlanFixture::healthy(3);
    for node in ["n1", "n2"] {
        fixture.observed_mut(node).data_dir = Fact::Known(DataDir::Empty);
    }
    fixture
}

#[test]
fn no_voter_is_restarted_while_one_runs_without_data() {
    let mut fixture = fixture();
    for (node, pid) in fixture.names().into_iter().zip(100..) {
        let plan = fixture.plan(&Goal::Restart { node, pid: Some(pid) });
        assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "{plan:?}");
    }
    fixture.edit("snapshot-count", "5000");
    assert_eq!(steps(&fixture.converge()), [""; 0]);
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn the_only_voter_with_data_is_not_replaced_or_removed() {
    let mut fixture = fixture();
    fixture.spec.nodes[2].incarnation += 1;
    assert_eq!(steps(&fixture.converge()), [""; 0]);
    fixture.spec.nodes.pop();
    assert_eq!(steps(&fixture.converge()), [""; 0]);
}

#[test]
fn a_voter_without_data_is_replaced_under_a_leader_with_data() {
    for (at, removal) in ["remove member n1", "remove member n2"].into_iter().enumerate() {
        let mut fixture = fixture();
        fixture.spec.nodes[at].incarnation += 1;
        let plan = fixture.converge();
        assert!(!plan.is_refused(), "{plan:?}");
        assert_eq!(steps(&plan)[..2], ["move leadership from n1 to n3", removal]);
        assert!(plan.steps.iter().all(|step| step.tolerance.after == 0), "{plan:?}");
    }
}
