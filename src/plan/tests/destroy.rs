//! Plans and refusals of `destroy`.

use spec::Goal;

use crate::{
    action::{Action, NoteKind},
    fixture::{Scene, steps},
    observation::{DataDir, Fact, Process},
    tests::model::Model,
};

fn destroy() -> Goal {
    Goal::Destroy { cluster: "c".to_owned() }
}

fn down(count: usize) -> Scene {
    let mut scene = Scene::healthy(count);
    scene.observation.members = Fact::Unknown("nobody answers".to_owned());
    for name in scene.names() {
        scene.down(&name, "stopped");
        scene.history.stopped.insert(name);
    }
    scene
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn all_nodes_stop_before_any_is_archived() {
    let mut scene = Scene::healthy(3);
    scene.lead("n2");
    let plan = scene.plan(&destroy());
    assert_eq!(steps(&plan), ["stop n1", "stop n3", "stop n2"]);
    assert!(!plan.is_refused(), "{plan:?}");
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn the_generation_ends_after_all_nodes_are_archived() {
    let mut scene = down(3);
    let plan = scene.plan(&destroy());
    let put_away = |name: &str| format!("archive the data of {name} permanently");
    let mut wanted: Vec<String> = scene.names().iter().map(|name| put_away(name)).collect();
    wanted.push("record that the cluster is destroyed".to_owned());
    assert_eq!(steps(&plan), wanted);
    assert!(!plan.is_refused(), "{plan:?}");
    scene.history.nodes.remove("n1");
    assert_eq!(steps(&scene.plan(&destroy())), wanted[1..], "finished steps are not repeated");
    scene.history.lineage = Fact::Known(None);
    assert!(scene.plan(&destroy()).is_converged(), "nothing to destroy");
}

#[test]
fn unknown_state_waits_and_foreign_data_blocks() {
    let mut scene = down(3);
    scene.see("n3").process = Fact::Unknown("its agent does not answer".to_owned());
    let plan = scene.plan(&destroy());
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
    for dir in [DataDir::Foreign, DataDir::Fenced] {
        let mut scene = down(3);
        scene.see("n1").data_dir = Fact::Known(dir);
        let plan = scene.plan(&destroy());
        assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "{plan:?}");
    }
    let mut scene = down(3);
    scene.see("n1").data_dir = Fact::Unknown("input/output error".to_owned());
    assert!(scene.plan(&destroy()).steps.is_empty());
    scene = down(3);
    scene.observation.members = Fact::Known(scene.member_list());
    let plan = scene.plan(&destroy());
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "a member outside answers");
}

#[test]
fn a_damaged_or_lost_disk_does_not_keep_a_cluster_alive() {
    for dir in [DataDir::Damaged, DataDir::Stale, DataDir::Emptied, DataDir::Empty] {
        let mut scene = down(3);
        scene.see("n2").data_dir = Fact::Known(dir);
        assert_eq!(scene.plan(&destroy()).steps.len(), 4);
    }
}

/// Replans after every step, as an agent does after a crash.
#[test]
fn a_new_cluster_can_follow_a_destroyed_one() {
    let mut model = Model::new(Scene::healthy(3), [].into());
    let mut steps = 0;
    loop {
        let plan = model.scene.plan(&destroy());
        assert!(!plan.is_refused(), "{plan:?}");
        let Some(step) = plan.steps.first() else { break };
        model.apply(&step.action).unwrap();
        steps += 1;
    }
    assert_eq!(steps, 7);
    let plan = model.scene.converge();
    assert!(matches!(plan.steps[0].action, Action::Bootstrap { .. }), "{plan:?}");
    assert!(!plan.is_refused(), "{plan:?}");
    let runs = |process: &Process| process.is_alive();
    assert!(
        !model.scene.observation.nodes.iter().any(|node| node.process.known().is_some_and(runs))
    );
}
