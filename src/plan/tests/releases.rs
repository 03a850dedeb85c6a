//! Changes of binary that need more than a restart: downgrades, switches between stock etcd and
//! `etcd-node`, and upgrades that affect API v2 data.

use std::path::Path;

use spec::{Binary, Goal};

use crate::{
    Compatibility, DataFormat, Fact, NoteKind, Process, V2Data,
    fixture::{self, Scene, steps},
    program_not_asked,
};

const OURS: &str = "etcd-node";

/// Nodes that run `running`, with a spec that asks for `wanted`. Either may be [`OURS`].
fn scene(count: usize, running: &str, wanted: &str) -> Scene {
    let mut scene = Scene::healthy(count);
    scene.spec = fixture::spec(count, "[backup]\nto = \"/backups\"");
    for name in scene.names() {
        runs(&mut scene, &name, running);
    }
    wants(&mut scene, wanted);
    scene
}

fn version(program: &str) -> String {
    if program == OURS { "3.5.21" } else { program }.to_owned()
}

fn runs(scene: &mut Scene, name: &str, program: &str) {
    scene.status(name).version = version(program);
    scene.see(name).last_version = Some(version(program));
    let facts = facts(scene, name);
    facts.format = Some(if program == OURS { DataFormat::EtcdNode } else { DataFormat::Stock });
    facts.storage_version = Some(version(program)).filter(|it| it.as_str() >= "3.6");
    if let Fact::Known(Process::Running(run)) = &mut scene.see(name).process {
        run.launch.binary = Path::new("/opt").join(program);
    }
}

fn wants(scene: &mut Scene, program: &str) {
    let path = Path::new("/opt").join(program);
    for seen in &mut scene.observation.nodes {
        let is_running = matches!(&seen.process, Fact::Known(Process::Running(run)) if run.launch.binary == path);
        seen.program = if is_running { program_not_asked() } else { Fact::Known(version(program)) };
        seen.is_program_ours = !is_running && program == OURS;
    }
    scene.spec.nodes.iter_mut().for_each(|node| node.binary = Binary::Path(path.clone()));
}

fn facts<'a>(scene: &'a mut Scene, name: &str) -> &'a mut Compatibility {
    scene.see(name).compatibility.as_mut().expect("a current agent")
}

fn enable(scene: &mut Scene, to: &str) {
    for name in scene.names() {
        let facts = facts(scene, &name);
        (facts.downgrade_to, facts.storage_version) = (Some(to.to_owned()), Some(to.to_owned()));
    }
}

fn with_v2(scene: &mut Scene, keys: usize, requests: usize) {
    for name in scene.names() {
        let found = V2Data { keys, examples: vec!["/k".to_owned(); keys], requests, entries: 40 };
        facts(scene, &name).v2 = Some(Fact::Known(found));
    }
}

#[track_caller]
fn planned(scene: &Scene) -> Vec<String> {
    let plan = scene.converge();
    assert!(!plan.is_refused(), "{}", plan.notes_of(NoteKind::Refused));
    steps(&plan)
}

#[track_caller]
fn assert_refused(scene: &Scene, words: &str) {
    let refusals = scene.converge().notes_of(NoteKind::Refused);
    assert!(refusals.contains(words), "{refusals}");
}

#[test]
fn a_downgrade_is_enabled_before_any_restart() {
    for (from, to, release) in [("3.7.1", "3.6.14", "3.6"), ("3.6.14", "3.5.33", "3.5")] {
        let steps = planned(&scene(3, from, to));
        assert_eq!(steps[0], format!("enable the downgrade to {release}"));
        assert_eq!(steps[1..3], ["restart n2", "restart n3"]);
        assert_eq!(steps[4], "restart n1", "R11: the leader is last");
    }
}

#[test]
fn an_interrupted_downgrade_resumes_where_etcd_is() {
    let mut scene = scene(3, "3.6.14", "3.5.33");
    enable(&mut scene, "3.5.0");
    assert_eq!(planned(&scene)[0], "restart n2");
    facts(&mut scene, "n3").storage_version = Some("3.6.0".to_owned());
    assert_eq!(planned(&scene)[0], "enable the downgrade to 3.5", "n3 is awaited");
    runs(&mut scene, "n2", "3.5.33");
    wants(&mut scene, "3.5.33");
    assert!(planned(&scene).is_empty() && scene.converge().has(NoteKind::Wait));
    facts(&mut scene, "n3").storage_version = Some("3.5.0".to_owned());
    assert_eq!(planned(&scene)[0], "restart n3");
}

#[test]
fn editing_back_cancels_a_downgrade() {
    let mut scene = scene(3, "3.6.14", "3.6.14");
    enable(&mut scene, "3.5.0");
    assert_eq!(planned(&scene), ["cancel the downgrade"]);
    runs(&mut scene, "n2", "3.5.33");
    wants(&mut scene, "3.6.14");
    assert_eq!(planned(&scene), ["cancel the downgrade", "restart n2"]);
}

#[test]
fn a_downgrade_needs_a_protocol_a_backup_and_every_member() {
    assert_refused(&scene(3, "3.5.33", "3.4.23"), "3.5 has no downgrade protocol");
    assert_refused(&scene(3, "3.7.1", "3.5.33"), "downgrade to 3.6 first");
    assert_refused(&scene(3, "3.6.14", "3.4.23"), "no downgrade protocol leads to 3.4");
    let good = scene(3, "3.6.14", "3.5.33");
    let changed = |change: &dyn Fn(&mut Scene)| {
        let mut scene = good.clone();
        change(&mut scene);
        scene
    };
    assert_refused(&changed(&|it| it.spec.backup = None), "`[backup]`"); // R12
    assert_refused(&changed(&|it| it.see("n2").compatibility = None), "upgrade etcd-manager");
    assert_refused(&changed(&|it| it.see("n2").program = program_not_asked()), "whole cluster");
    assert_refused(&changed(&|it| it.spec.nodes[2].incarnation += 1), "members differ");
    assert!(planned(&changed(&|it| it.ill("n3", "it hangs"))).is_empty());
    let restart = good.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) });
    assert!(restart.is_refused(), "`restart` does not bypass the protocol");
}

#[test]
fn a_switch_replaces_one_member_at_a_time_and_the_leader_last() {
    for (from, to) in [("3.5.33", OURS), (OURS, "3.5.33"), ("3.4.23", OURS)] {
        let plan = scene(3, from, to).converge();
        assert!(plan.notes.is_empty(), "{:?}", plan.notes);
        let steps = steps(&plan);
        let of = |word: &str| -> Vec<usize> {
            (0..steps.len()).filter(|at| steps[*at].starts_with(word)).collect()
        };
        assert_eq!((of("remove"), of("promote")), (vec![0, 6, 13], vec![5, 11, 18])); // R5
        assert!(steps[12].starts_with("move leadership from n1"), "R11");
        assert!(plan.steps.iter().all(|step| step.tolerance.during >= 0), "R6");
    }
}

#[test]
fn a_switch_is_rolled_back_by_replacing_only_the_switched_members() {
    let mut scene = scene(3, "3.4.23", OURS);
    runs(&mut scene, "n2", OURS);
    wants(&mut scene, "3.4.23");
    let steps = planned(&scene);
    assert!(steps.len() == 6 && steps.iter().all(|step| step.contains("n2")), "{steps:?}");
}

#[test]
fn no_second_member_leaves_while_the_first_is_out() {
    let mut scene = scene(3, "3.5.33", OURS);
    let members = scene.member_list().into_iter().filter(|member| member.name != "n2");
    scene.observation.members = Fact::Known(members.collect());
    scene.down("n2", "removed");
    assert_eq!(planned(&scene)[0], "archive the data of n2");
    scene.see("n2").process = Fact::Unknown("it is stopping".to_owned());
    assert_eq!(planned(&scene), Vec::<String>::new());
}

#[test]
fn an_impossible_switch_is_refused_with_a_route() {
    assert_refused(&scene(1, "3.5.33", OURS), "add a second [[node]]");
    assert_refused(&scene(3, "3.6.14", OURS), "downgrade to stock etcd 3.5 first");
    assert_refused(&scene(3, "3.3.15", OURS), "upgrade to stock etcd 3.4 first");
    assert_refused(&scene(3, OURS, "3.6.14"), "switch to stock etcd 3.5.32");
    assert_refused(&scene(3, OURS, "3.4.23"), "no downgrade protocol");
    let mut full = scene(3, "3.5.33", OURS);
    full.see("n1").storage = Some(crate::Storage { free_bytes: Some(1), ..Default::default() });
    assert_refused(&full, "disk space");
}

#[test]
fn no_binary_is_started_on_the_data_of_the_other() {
    let mut scene = scene(3, OURS, "3.5.33");
    assert!(scene.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) }).is_refused());
    scene.observation.members = Fact::Unknown("no quorum".to_owned());
    assert!(planned(&scene).is_empty());
    scene.names().iter().for_each(|name| scene.down(name, "stopped"));
    assert_refused(&scene, "stopped cluster");
    let start = scene.plan(&Goal::Start { nodes: scene.names().into_iter().collect() });
    let blocked = start.notes_of(NoteKind::Blocked);
    assert!(start.steps.is_empty() && blocked.contains("`binary` back"), "{blocked}");
}

#[test]
fn the_spec_must_decide_about_v2_keys_when_leaving_3_3() {
    let mut scene = scene(3, "3.3.15", "3.4.23");
    with_v2(&mut scene, 0, 9);
    assert_eq!(planned(&scene).len(), 4);
    with_v2(&mut scene, 1, 9);
    assert_refused(&scene, "`enable-v2 = true`");
    scene.edit("enable-v2", "true");
    assert_eq!(planned(&scene).len(), 4);
}

#[test]
fn v2_keys_block_programs_without_that_api() {
    for to in ["3.6.14", OURS] {
        let mut scene = scene(3, "3.5.33", to);
        with_v2(&mut scene, 1, 0);
        assert_refused(&scene, "\"/k\"");
        facts(&mut scene, "n3").v2 = Some(Fact::Unknown("being read".to_owned()));
        assert!(planned(&scene).is_empty());
    }
}

#[test]
fn v2_requests_are_put_behind_a_snapshot_before_3_6() {
    let mut scene = scene(3, "3.5.33", "3.6.14");
    with_v2(&mut scene, 0, 2);
    assert_eq!(planned(&scene)[..2], ["restart n2 to take a raft snapshot", "restart n2"]);
    scene.down("n2", "stopped");
    assert_refused(&scene, "would panic");
}
