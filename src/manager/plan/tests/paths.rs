//! Data directory moves: one node at a time, the leader last, and always completed once started.

use std::path::PathBuf;

use golden::assert_golden;
use spec::{DataPaths, Goal, Relocation};

use crate::{
    action::{Action, NoteKind},
    fixture::{PlanFixture, steps},
    observation::{DataDir, Fact, Health, MoveTarget},
    render,
    tests::model::Model,
};

/// Changes every data directory in the spec to an unused path.
fn moved(mut fixture: PlanFixture) -> PlanFixture {
    for node in &mut fixture.spec.nodes {
        node.data_dir = PathBuf::from(format!("/new/{}", node.name));
    }
    for name in fixture.names() {
        fixture.observed_mut(&name).target = Some(Fact::Known(MoveTarget::Free));
    }
    fixture
}

fn relocation(node: &str) -> Relocation {
    let paths = |root| DataPaths { data_dir: format!("{root}/{node}").into(), wal_dir: None };
    Relocation { from: paths("/srv"), to: paths("/new") }
}

/// A move interrupted by a crash: the node is stopped, and neither directory is complete.
fn in_the_middle(node: &str) -> PlanFixture {
    let mut fixture = moved(PlanFixture::healthy(3));
    fixture.down(node, "stopped");
    fixture.history.nodes.get_mut(node).expect("a record").moving = Some(relocation(node));
    let observed = fixture.observed_mut(node);
    observed.data_dir = Fact::Known(DataDir::Emptied);
    observed.target = None;
    fixture
}

fn begins_with(fixture: &PlanFixture, node: &str) -> bool {
    let plan = fixture.converge();
    let first = plan.steps.first().map(|step| &step.action);
    !plan.is_refused()
        && matches!(first, Some(Action::MoveData { node: moved, relocation: it, .. })
            if moved == node && *it == relocation(node))
}

/// Covers safety rules R5 and R11 (docs/internals/invariants.md).
#[test]
fn data_moves_one_node_at_a_time_and_the_leaders_last() {
    let fixture = moved(PlanFixture::healthy(3));
    let text = render::text(&fixture.converge());
    assert_golden("expect/data_dir_changed.txt", &text);
    let mut model = Model::new(fixture, [].into());
    for _ in 0..4 {
        let plan = model.fixture.converge();
        let Some(step) = plan.steps.first() else { break };
        let before = model.tolerance();
        model.apply(&step.action).expect("it comes up");
        assert!(model.tolerance() >= before.min(0));
    }
    assert!(model.fixture.converge().is_converged(), "{:?}", model.fixture.converge());
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn no_healthy_node_moves_while_another_is_unhealthy() {
    let mut fixture = moved(PlanFixture::healthy(3));
    fixture.make_unhealthy("n2", "deadline exceeded");
    let plan = fixture.converge();
    assert_eq!(steps(&plan)[0], "move the data of n2 from /srv/n2 to /new/n2", "the ill one");
    assert!(plan.steps.iter().all(|step| step.tolerance.after >= 0));
    fixture.observed_mut("n2").process = Fact::Unknown("its shim does not answer".to_owned());
    fixture.observed_mut("n2").health = Fact::Known(Health::Unhealthy("no answer".to_owned()));
    assert!(fixture.converge().steps.is_empty(), "{:?}", fixture.converge());
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn an_occupied_destination_is_refused_and_an_unknown_one_waits() {
    let mut fixture = moved(PlanFixture::healthy(3));
    let why = "/new/n2 is there already".to_owned();
    fixture.observed_mut("n2").target = Some(Fact::Known(MoveTarget::Taken(why)));
    let plan = fixture.converge();
    assert_golden("expect/data_dir_taken.txt", &render::text(&plan));
    assert!(plan.is_refused());
    for target in [None, Some(Fact::Unknown("Permission denied".to_owned()))] {
        fixture.observed_mut("n2").target = target;
        let plan = fixture.converge();
        assert!(plan.has(NoteKind::Wait) && !plan.is_refused(), "{plan:?}");
        let moves =
            |action: &Action| matches!(action, Action::MoveData { node, .. } if node == "n2");
        assert!(!plan.steps.iter().any(|step| moves(&step.action)));
    }
}

/// R17: a half-moved directory is not a lost disk.
#[test]
fn an_unfinished_move_is_completed_first() {
    let fixture = in_the_middle("n3");
    assert!(begins_with(&fixture, "n3"), "{:?}", fixture.converge());
    let goal = Goal::Start { nodes: ["n3".to_owned()].into() };
    assert_eq!(steps(&fixture.plan(&goal)), ["move the data of n3 from /srv/n3 to /new/n3"]);
    // If the spec changes again, the unfinished move is still completed first.
    let mut fixture = in_the_middle("n3");
    fixture.spec.nodes[2].data_dir = PathBuf::from("/third/n3");
    assert!(begins_with(&fixture, "n3"), "{:?}", fixture.converge());
    // R3, R13: but not if the directory is fenced or unreadable.
    for dir in [Fact::Known(DataDir::Fenced), Fact::Unknown("EIO".to_owned())] {
        let mut fixture = in_the_middle("n3");
        fixture.observed_mut("n3").data_dir = dir;
        assert!(!begins_with(&fixture, "n3"), "{:?}", fixture.converge());
    }
}

#[test]
fn a_stopped_node_is_started_where_an_operator_moved_its_data() {
    let mut fixture = moved(PlanFixture::healthy(3));
    fixture.down("n3", "stopped");
    assert!(steps(&fixture.converge())[0].starts_with("move the data of n3"));
    fixture.observed_mut("n3").target = None;
    assert_eq!(steps(&fixture.converge())[0], "start n3");
}
