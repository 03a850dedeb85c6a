//! Plans for edits of `etcd-version`, and for switches of binary at each version.

use base::versions::NodeVersion::{self, V3_5, V3_6, V3_7};
use spec::Binary;

use crate::{
    Compatibility, DataDir, DataFormat, Fact, NoteKind, Process, V2Data,
    fixture::{self, Scene, steps},
    program_not_asked,
};

const ROLLING: [&str; 4] =
    ["restart n2", "restart n3", "move leadership from n1 to n2", "restart n1"];

/// Three members of `etcd-node` that run `running`, with the key set to `wanted`.
fn scene(running: NodeVersion, wanted: Option<NodeVersion>) -> Scene {
    let mut scene = Scene::healthy(3);
    scene.spec = fixture::spec(3, "[backup]\nto = \"/backups\"");
    for name in scene.names() {
        runs(&mut scene, &name, running);
    }
    wants(&mut scene, wanted);
    scene
}

fn runs(scene: &mut Scene, name: &str, version: NodeVersion) {
    scene.spec.etcd_version = Some(version);
    scene.run(name);
    version.full().clone_into(&mut scene.status(name).version);
    scene.see(name).last_version = Some(version.full().to_owned());
    let facts = facts(scene, name);
    facts.format = Some(DataFormat::EtcdNode);
    facts.storage_version = Some(format!("{version}.0"));
}

/// Sets the key. As on a host, only a binary that must be started is asked, and it answers 3.5.
fn wants(scene: &mut Scene, version: Option<NodeVersion>) {
    scene.spec.etcd_version = version;
    for seen in &mut scene.observation.nodes {
        let is_asked = !matches!(seen.process.known(),
            Some(Process::Running(run)) if run.launch.etcd_version() == version);
        seen.program =
            if is_asked { Fact::Known(V3_5.full().to_owned()) } else { program_not_asked() };
        (seen.is_program_ours, seen.has_version_setting) = (is_asked, is_asked);
    }
}

fn wants_stock(scene: &mut Scene, version: &str) {
    for seen in &mut scene.observation.nodes {
        seen.program = Fact::Known(version.to_owned());
        (seen.is_program_ours, seen.has_version_setting) = (false, false);
    }
    scene.spec.nodes.iter_mut().for_each(|node| node.binary = Binary::Path("/opt/etcd".into()));
}

/// Three stock members, with a spec that asks for `etcd-node`.
fn stock_to_ours(running: NodeVersion, wanted: Option<NodeVersion>) -> Scene {
    let mut scene = scene(running, wanted);
    for name in scene.names() {
        facts(&mut scene, &name).format = Some(DataFormat::Stock);
        let seen = scene.see(&name);
        if let Fact::Known(Process::Running(run)) = &mut seen.process {
            run.launch.binary = "/opt/etcd".into();
        }
        seen.program = Fact::Known(V3_5.full().to_owned());
        (seen.is_program_ours, seen.has_version_setting) = (true, true);
    }
    scene
}

fn facts<'a>(scene: &'a mut Scene, name: &str) -> &'a mut Compatibility {
    scene.see(name).compatibility.as_mut().expect("a current agent")
}

fn enable_downgrade(scene: &mut Scene, to: NodeVersion) {
    for name in scene.names() {
        let facts = facts(scene, &name);
        facts.downgrade_to = Some(format!("{to}.0"));
        facts.storage_version = Some(format!("{to}.0"));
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
fn v2_data_is_examined_only_for_an_upgrade_from_3_5() {
    for (from, to, expected) in [(V3_5, V3_6, true), (V3_6, V3_7, false), (V3_6, V3_5, false)] {
        let mut scene = scene(from, Some(to));
        assert_eq!(scene.see("n1").leaves_v2(Some(to.release())), expected, "{from} to {to}");
    }
}

#[test]
fn v2_data_stops_an_upgrade_to_3_6_unless_it_is_waived() {
    let keys = V2Data { keys: 1, examples: vec!["/k".to_owned()], ..V2Data::default() };
    let users = V2Data { accounts: vec!["users/app".to_owned()], ..V2Data::default() };
    for found in [keys, users] {
        let mut scene = scene(V3_5, Some(V3_6));
        facts(&mut scene, "n2").v2 = Some(Fact::Known(found));
        assert_refused(&scene, "`v2-deprecation = \"write-only-skip-check\"`");
        scene.edit("v2-deprecation", "write-only-skip-check");
        assert_eq!(planned(&scene), ROLLING);
    }
}

#[test]
fn every_member_takes_a_snapshot_after_its_v2_keys_were_deleted() {
    let mut scene = scene(V3_5, Some(V3_6));
    for name in scene.names() {
        let found = V2Data { requests: 2, entries: 40, ..V2Data::default() };
        facts(&mut scene, &name).v2 = Some(Fact::Known(found));
    }
    let steps = planned(&scene);
    assert_eq!(steps[..2], ["restart n2 to take a raft snapshot", "restart n2"]);
    assert_eq!(steps.iter().filter(|step| step.ends_with("raft snapshot")).count(), 3);
}

#[test]
fn the_plan_names_an_upgrade_and_a_missing_backup() {
    let mut scene = scene(V3_6, Some(V3_7));
    let reason = |scene: &Scene| scene.converge().steps[0].reason.clone();
    assert!(reason(&scene).ends_with("(upgrade from 3.6 to 3.7)"), "{}", reason(&scene));
    scene.spec.backup = None;
    assert!(reason(&scene).ends_with("3.7, without a backup)"), "{}", reason(&scene));
}

#[test]
fn an_upgrade_is_a_rolling_restart_by_one_minor_version() {
    assert_eq!(planned(&scene(V3_5, Some(V3_6))), ROLLING);
    assert_eq!(planned(&scene(V3_6, Some(V3_7))), ROLLING);
    assert!(scene(V3_7, Some(V3_7)).converge().is_converged());
    assert_refused(&scene(V3_5, Some(V3_7)), "upgrade to 3.6 first");
}

#[test]
fn an_upgrade_is_rolled_back_without_the_protocol_while_a_member_is_left() {
    for back in [Some(V3_6), None] {
        let mut scene = scene(V3_6, None);
        runs(&mut scene, "n2", V3_7);
        facts(&mut scene, "n2").storage_version = Some("3.6.0".to_owned());
        wants(&mut scene, back);
        assert_eq!(planned(&scene)[0], "restart n2");
    }
}

#[test]
fn a_downgrade_uses_the_protocol_and_needs_a_backup() {
    for (from, to) in [(V3_7, V3_6), (V3_6, V3_5)] {
        let mut scene = scene(from, Some(to));
        let steps = planned(&scene);
        assert_eq!(steps[0], format!("enable the downgrade to {to}"));
        assert_eq!(steps[1..], ROLLING);
        scene.spec.backup = None;
        assert_refused(&scene, "`[backup]`"); // R12
    }
    assert_refused(&scene(V3_7, Some(V3_5)), "downgrade to 3.6 first");
}

#[test]
fn an_interrupted_downgrade_is_resumed_or_cancelled() {
    let mut scene = scene(V3_7, None);
    runs(&mut scene, "n2", V3_6);
    enable_downgrade(&mut scene, V3_6);
    wants(&mut scene, Some(V3_6));
    assert_eq!(planned(&scene)[0], "restart n3");
    wants(&mut scene, Some(V3_7));
    assert_eq!(planned(&scene), ["cancel the downgrade", "restart n2"]);
    wants(&mut scene, None);
    assert_eq!(planned(&scene), ROLLING, "the cluster version is already 3.6");
}

#[test]
fn removing_the_key_keeps_the_version() {
    for version in NodeVersion::ALL {
        let mut scene = scene(version, None);
        assert_eq!(planned(&scene), ROLLING);
        scene.down("n2", "stopped");
        assert_eq!(planned(&scene)[0], "start n2");
    }
}

#[test]
fn a_further_change_waits_until_the_cluster_version_has_risen() {
    for wanted in [None, Some(V3_7)] {
        let mut scene = scene(V3_6, wanted);
        facts(&mut scene, "n3").storage_version = Some("3.5.0".to_owned());
        assert!(planned(&scene).is_empty() && scene.converge().has(NoteKind::Wait));
    }
    let mut skips = scene(V3_7, Some(V3_5));
    facts(&mut skips, "n3").storage_version = Some("3.6.0".to_owned());
    assert_refused(&skips, "downgrade to 3.6 first");
}

#[test]
fn a_stopped_cluster_neither_skips_a_version_nor_is_downgraded() {
    let stopped = |running, wanted| {
        let mut scene = scene(running, None);
        scene.names().iter().for_each(|name| scene.down(name, "stopped"));
        scene.observation.members = Fact::Unknown("no member answers".to_owned());
        wants(&mut scene, wanted);
        scene
    };
    assert_eq!(planned(&stopped(V3_7, None))[0], "start n1");
    assert_eq!(planned(&stopped(V3_6, Some(V3_7)))[0], "start n1");
    assert_refused(&stopped(V3_5, Some(V3_7)), "upgrade to 3.6 first");
    assert_refused(&stopped(V3_7, Some(V3_6)), "while no member answers");
}

#[test]
fn a_stock_binary_must_have_the_version_of_the_key() {
    let mut new = Scene::virgin(3);
    new.spec.etcd_version = Some(V3_7);
    wants_stock(&mut new, "3.6.18");
    assert_refused(&new, "the node's binary is etcd 3.6.18");
    wants_stock(&mut new, "3.7.5");
    assert!(!planned(&new).is_empty());
}

#[test]
fn an_etcd_node_without_the_setting_runs_only_3_5() {
    for (running, wanted, is_refused) in
        [(V3_5, Some(V3_6), true), (V3_7, None, true), (V3_5, None, false)]
    {
        let mut scene = scene(running, wanted);
        scene.see("n2").has_version_setting = false;
        let refusals = scene.converge().notes_of(NoteKind::Refused);
        assert_eq!(refusals.contains("on 127.0.0.1 is too old"), is_refused, "{refusals}");
        assert_eq!(refusals.is_empty(), !is_refused, "{refusals}");
    }
    let mut earlier = scene(V3_5, Some(V3_6));
    earlier.status("n3").version = "3.5.21".to_owned();
    assert_refused(&earlier, "apply with the version left at 3.5");
}

#[test]
fn a_change_is_refused_if_the_binary_cannot_be_asked() {
    let mut scene = scene(V3_5, Some(V3_7));
    scene.see("n2").program = Fact::Unknown("permission denied".to_owned());
    scene.see("n2").has_version_setting = false;
    assert_refused(&scene, "permission denied");
}

#[test]
fn a_switch_keeps_the_version() {
    for version in NodeVersion::ALL {
        for key in [Some(version), None] {
            assert!(!planned(&stock_to_ours(version, key)).is_empty());
            let mut back = scene(version, key);
            wants_stock(&mut back, &format!("{version}.40"));
            assert!(!planned(&back).is_empty());
        }
    }
    assert_refused(&stock_to_ours(V3_5, Some(V3_6)), "set `etcd-version = \"3.5\"`");
    assert_refused(&stock_to_ours(V3_7, Some(V3_6)), "set `etcd-version = \"3.7\"`");
    for stock in ["3.5.37", "3.7.5"] {
        let mut scene = scene(V3_6, None);
        wants_stock(&mut scene, stock);
        assert_refused(&scene, "switch to stock etcd 3.6 first");
    }
}

#[test]
fn a_member_is_replaced_at_the_version_of_the_cluster() {
    for key in [Some(V3_7), None] {
        let mut scene = scene(V3_7, None);
        scene.down("n3", "killed");
        scene.see("n3").data_dir = Fact::Known(DataDir::Empty);
        wants(&mut scene, key);
        assert!(planned(&scene).contains(&"start n3".to_owned()));
    }
}

#[test]
fn max_learners_is_honoured_from_3_6() {
    for (version, is_refused) in [(V3_5, true), (V3_6, false), (V3_7, false)] {
        let mut scene = scene(version, Some(version));
        let lines = format!("etcd-version = '{version}'\n[defaults.flags]\nmax-learners = 2");
        scene.spec = fixture::spec(3, &lines);
        let plan = scene.converge();
        assert_eq!((plan.is_refused(), plan.notes.is_empty()), (is_refused, !is_refused));
    }
}
