//! Plans and refusals of `destroy`.

use spec::Goal;

use crate::{
    action::{Action, NoteKind},
    fixture::{PlanFixture, steps},
    observation::{DataDir, Fact, Process},
    tests::model::Model,
};

fn destroy() -> Goal {
    Goal::Destroy { cluster: "c".to_owned() }
}

fn down(count: usize) -> PlanFixture {
    let mut fixture = PlanFixture::healthy(count);
    fixture.observation.members = Fact::Unknown("nobody answers".to_owned());
    for name in fixture.names() {
        fixture.down(&name, "stopped");
        fixture.history.stopped.insert(name);
    }
    fixture
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn all_nodes_stop_before_any_is_archived() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.lead("n2");
    let plan = fixture.plan(&destroy());
    assert_eq!(steps(&plan), ["stop n1", "stop n3", "stop n2"]);
    assert!(!plan.is_refused(), "{plan:?}");
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn the_generation_ends_after_all_nodes_are_archived() {
    let mut fixture = down(3);
    let plan = fixture.plan(&destroy());
    let archived = |name: &str| format!("archive the data of {name} permanently");
    let mut desired: Vec<String> = fixture.names().iter().map(|name| archived(name)).collect();
    desired.push("record that the cluster is destroyed".to_owned());
    assert_eq!(steps(&plan), desired);
    assert!(!plan.is_refused(), "{plan:?}");
    fixture.history.nodes.remove("n1");
    assert_eq!(steps(&fixture.plan(&destroy())), desired[1..], "finished steps are not repeated");
    fixture.history.lineage = Fact::Known(None);
    assert!(fixture.plan(&destroy()).is_converged(), "nothing to destroy");
}

#[test]
fn unknown_state_waits_and_foreign_data_blocks() {
    let mut fixture = down(3);
    fixture.observed_mut("n3").process = Fact::Unknown("its agent does not answer".to_owned());
    let plan = fixture.plan(&destroy());
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
    for dir in [DataDir::Foreign, DataDir::Fenced] {
        let mut fixture = down(3);
        fixture.observed_mut("n1").data_dir = Fact::Known(dir);
        let plan = fixture.plan(&destroy());
        assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "{plan:?}");
    }
    let mut fixture = down(3);
    fixture.observed_mut("n1").data_dir = Fact::Unknown("input/output error".to_owned());
    assert!(fixture.plan(&destroy()).steps.is_empty());
    fixture = down(3);
    fixture.observation.members = Fact::Known(fixture.member_list());
    let plan = fixture.plan(&destroy());
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "a member outside answers");
}

#[test]
fn a_damaged_or_lost_disk_does_not_keep_a_cluster_alive() {
    for dir in [DataDir::Damaged, DataDir::Stale, DataDir::Emptied, DataDir::Empty] {
        let mut fixture = down(3);
        fixture.observed_mut("n2").data_dir = Fact::Known(dir);
        assert_eq!(fixture.plan(&destroy()).steps.len(), 4);
    }
}

/// Replans after every step, as an agent does after a crash.
#[test]
fn a_new_cluster_can_follow_a_destroyed_one() {
    let mut model = Model::new(PlanFixture::healthy(3), [].into());
    let mut steps = 0;
    loop {
        let plan = model.fixture.plan(&destroy());
        assert!(!plan.is_refused(), "{plan:?}");
        let Some(step) = plan.steps.first() else { break };
        model.apply(&step.action).unwrap();
        steps += 1;
    }
    assert_eq!(steps, 7);
    let plan = model.fixture.converge();
    assert!(matches!(plan.steps[0].action, Action::Bootstrap { .. }), "{plan:?}");
    assert!(!plan.is_refused(), "{plan:?}");
    let runs = |process: &Process| process.is_alive();
    assert!(
        !model.fixture.observation.nodes.iter().any(|node| node.process.known().is_some_and(runs))
    );
}
