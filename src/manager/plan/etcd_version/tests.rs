//! Plans for edits of `etcd-version`, and for switches of binary at each version.

use base::versions::NodeVersion::{self, V3_5, V3_6, V3_7};
use spec::Binary;

use crate::{
    Compatibility, DataDir, DataFormat, Fact, NoteKind, Process, V2Data,
    fixture::{self, PlanFixture, steps},
    program_not_asked,
};

const ROLLING: [&str; 4] =
    ["restart n2", "restart n3", "move leadership from n1 to n2", "restart n1"];

/// Three members of `etcd-node` that run `running`, with the key set to `desired`.
fn fixture(running: NodeVersion, desired: Option<NodeVersion>) -> PlanFixture {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec = fixture::spec(3, "[backup]\nto = \"/backups\"");
    for name in fixture.names() {
        runs(&mut fixture, &name, running);
    }
    wants(&mut fixture, desired);
    fixture
}

fn runs(fixture: &mut PlanFixture, name: &str, version: NodeVersion) {
    fixture.spec.etcd_version = Some(version);
    fixture.run(name);
    version.full().clone_into(&mut fixture.status(name).version);
    fixture.observed_mut(name).last_version = Some(version.full().to_owned());
    let facts = facts(fixture, name);
    facts.format = Some(DataFormat::EtcdNode);
    facts.storage_version = Some(format!("{version}.0"));
}

/// Sets the key. As on a host, only a binary that must be started is asked, and it answers 3.5.
fn wants(fixture: &mut PlanFixture, version: Option<NodeVersion>) {
    fixture.spec.etcd_version = version;
    for observed in &mut fixture.observation.nodes {
        let is_asked = !matches!(observed.process.known(),
            Some(Process::Running(run)) if run.launch.etcd_version() == version);
        observed.program =
            if is_asked { Fact::Known(V3_5.full().to_owned()) } else { program_not_asked() };
        observed.is_program_ours = is_asked;
    }
}

fn wants_stock(fixture: &mut PlanFixture, version: &str) {
    for observed in &mut fixture.observation.nodes {
        observed.program = Fact::Known(version.to_owned());
        observed.is_program_ours = false;
    }
    fixture.spec.nodes.iter_mut().for_each(|node| node.binary = Binary::Path("/opt/etcd".into()));
}

/// Three stock members, with a spec that asks for `etcd-node`.
fn stock_to_ours(running: NodeVersion, desired: Option<NodeVersion>) -> PlanFixture {
    let mut fixture = fixture(running, desired);
    for name in fixture.names() {
        facts(&mut fixture, &name).format = Some(DataFormat::Stock);
        let observed = fixture.observed_mut(&name);
        if let Fact::Known(Process::Running(run)) = &mut observed.process {
            run.launch.binary = "/opt/etcd".into();
        }
        observed.program = Fact::Known(V3_5.full().to_owned());
        observed.is_program_ours = true;
    }
    fixture
}

fn facts<'a>(fixture: &'a mut PlanFixture, name: &str) -> &'a mut Compatibility {
    fixture.observed_mut(name).compatibility.as_mut().expect("a current agent")
}

fn enable_downgrade(fixture: &mut PlanFixture, to: NodeVersion) {
    for name in fixture.names() {
        let facts = facts(fixture, &name);
        facts.downgrade_to = Some(format!("{to}.0"));
        facts.storage_version = Some(format!("{to}.0"));
    }
}

#[track_caller]
fn planned(fixture: &PlanFixture) -> Vec<String> {
    let plan = fixture.converge();
    assert!(!plan.is_refused(), "{}", plan.notes_of(NoteKind::Refused));
    steps(&plan)
}

#[track_caller]
fn assert_refused(fixture: &PlanFixture, words: &str) {
    let refusals = fixture.converge().notes_of(NoteKind::Refused);
    assert!(refusals.contains(words), "{refusals}");
}

#[test]
fn v2_data_is_examined_only_for_an_upgrade_from_3_5() {
    for (from, to, expected) in [(V3_5, V3_6, true), (V3_6, V3_7, false), (V3_6, V3_5, false)] {
        let mut fixture = fixture(from, Some(to));
        assert_eq!(
            fixture.observed_mut("n1").leaves_v2(Some(to.release())),
            expected,
            "{from} to {to}"
        );
    }
}

#[test]
fn v2_data_stops_an_upgrade_to_3_6_unless_it_is_waived() {
    let keys = V2Data { keys: 1, examples: vec!["/k".to_owned()], ..V2Data::default() };
    let users = V2Data { accounts: vec!["users/app".to_owned()], ..V2Data::default() };
    for found in [keys, users] {
        let mut fixture = fixture(V3_5, Some(V3_6));
        facts(&mut fixture, "n2").v2 = Some(Fact::Known(found));
        assert_refused(&fixture, "`v2-deprecation = \"write-only-skip-check\"`");
        fixture.edit("v2-deprecation", "write-only-skip-check");
        assert_eq!(planned(&fixture), ROLLING);
    }
}

#[test]
fn every_member_takes_a_snapshot_after_its_v2_keys_were_deleted() {
    let mut fixture = fixture(V3_5, Some(V3_6));
    for name in fixture.names() {
        let found = V2Data { requests: 2, entries: 40, ..V2Data::default() };
        facts(&mut fixture, &name).v2 = Some(Fact::Known(found));
    }
    let steps = planned(&fixture);
    assert_eq!(steps[..2], ["restart n2 to take a raft snapshot", "restart n2"]);
    assert_eq!(steps.iter().filter(|step| step.ends_with("raft snapshot")).count(), 3);
}

#[test]
fn the_plan_names_an_upgrade_and_a_missing_backup() {
    let mut fixture = fixture(V3_6, Some(V3_7));
    let reason = |fixture: &PlanFixture| fixture.converge().steps[0].reason.clone();
    assert!(reason(&fixture).ends_with("(upgrade from 3.6 to 3.7)"), "{}", reason(&fixture));
    fixture.spec.backup = None;
    assert!(reason(&fixture).ends_with("3.7, without a backup)"), "{}", reason(&fixture));
}

#[test]
fn an_upgrade_is_a_rolling_restart_by_one_minor_version() {
    assert_eq!(planned(&fixture(V3_5, Some(V3_6))), ROLLING);
    assert_eq!(planned(&fixture(V3_6, Some(V3_7))), ROLLING);
    assert!(fixture(V3_7, Some(V3_7)).converge().is_converged());
    assert_refused(&fixture(V3_5, Some(V3_7)), "upgrade to 3.6 first");
}

#[test]
fn an_upgrade_is_rolled_back_without_the_protocol_while_a_member_is_left() {
    for back in [Some(V3_6), None] {
        let mut fixture = fixture(V3_6, None);
        runs(&mut fixture, "n2", V3_7);
        facts(&mut fixture, "n2").storage_version = Some("3.6.0".to_owned());
        wants(&mut fixture, back);
        assert_eq!(planned(&fixture)[0], "restart n2");
    }
}

#[test]
fn a_downgrade_uses_the_protocol_and_needs_a_backup() {
    for (from, to) in [(V3_7, V3_6), (V3_6, V3_5)] {
        let mut fixture = fixture(from, Some(to));
        let steps = planned(&fixture);
        assert_eq!(steps[0], format!("enable the downgrade to {to}"));
        assert_eq!(steps[1..], ROLLING);
        fixture.spec.backup = None;
        assert_refused(&fixture, "`[backup]`"); // R12
    }
    assert_refused(&fixture(V3_7, Some(V3_5)), "downgrade to 3.6 first");
}

#[test]
fn an_interrupted_downgrade_is_resumed_or_cancelled() {
    let mut fixture = fixture(V3_7, None);
    runs(&mut fixture, "n2", V3_6);
    enable_downgrade(&mut fixture, V3_6);
    wants(&mut fixture, Some(V3_6));
    assert_eq!(planned(&fixture)[0], "restart n3");
    wants(&mut fixture, Some(V3_7));
    assert_eq!(planned(&fixture), ["cancel the downgrade", "restart n2"]);
    wants(&mut fixture, None);
    assert_eq!(planned(&fixture), ROLLING, "the cluster version is already 3.6");
}

#[test]
fn removing_the_key_keeps_the_version() {
    for version in NodeVersion::ALL {
        let mut fixture = fixture(version, None);
        assert_eq!(planned(&fixture), ROLLING);
        fixture.down("n2", "stopped");
        assert_eq!(planned(&fixture)[0], "start n2");
    }
}

#[test]
fn a_further_change_waits_until_the_cluster_version_has_risen() {
    for desired in [None, Some(V3_7)] {
        let mut fixture = fixture(V3_6, desired);
        facts(&mut fixture, "n3").storage_version = Some("3.5.0".to_owned());
        assert!(planned(&fixture).is_empty() && fixture.converge().has(NoteKind::Wait));
    }
    let mut skips = fixture(V3_7, Some(V3_5));
    facts(&mut skips, "n3").storage_version = Some("3.6.0".to_owned());
    assert_refused(&skips, "downgrade to 3.6 first");
}

#[test]
fn a_stopped_cluster_neither_skips_a_version_nor_is_downgraded() {
    let stopped = |running, desired| {
        let mut fixture = fixture(running, None);
        fixture.names().iter().for_each(|name| fixture.down(name, "stopped"));
        fixture.observation.members = Fact::Unknown("no member answers".to_owned());
        wants(&mut fixture, desired);
        fixture
    };
    assert_eq!(planned(&stopped(V3_7, None))[0], "start n1");
    assert_eq!(planned(&stopped(V3_6, Some(V3_7)))[0], "start n1");
    assert_refused(&stopped(V3_5, Some(V3_7)), "upgrade to 3.6 first");
    assert_refused(&stopped(V3_7, Some(V3_6)), "while no member answers");
}

#[test]
fn a_stock_binary_must_have_the_version_of_the_key() {
    let mut new = PlanFixture::unformed(3);
    new.spec.etcd_version = Some(V3_7);
    wants_stock(&mut new, "3.6.18");
    assert_refused(&new, "the node's binary is etcd 3.6.18");
    wants_stock(&mut new, "3.7.5");
    assert!(!planned(&new).is_empty());
}

#[test]
fn a_member_on_an_early_patch_release_delays_the_upgrade() {
    let mut earlier = fixture(V3_5, Some(V3_6));
    earlier.status("n3").version = "3.5.21".to_owned();
    assert_refused(&earlier, "apply with the version left at 3.5");
}

#[test]
fn a_change_is_refused_if_the_binary_cannot_be_asked() {
    let mut fixture = fixture(V3_5, Some(V3_7));
    fixture.observed_mut("n2").program = Fact::Unknown("permission denied".to_owned());
    fixture.observed_mut("n2").is_program_ours = false;
    assert_refused(&fixture, "permission denied");
}

#[test]
fn a_switch_keeps_the_version() {
    for version in NodeVersion::ALL {
        for key in [Some(version), None] {
            assert!(!planned(&stock_to_ours(version, key)).is_empty());
            let mut back = fixture(version, key);
            wants_stock(&mut back, &format!("{version}.40"));
            assert!(!planned(&back).is_empty());
        }
    }
    assert_refused(&stock_to_ours(V3_5, Some(V3_6)), "set `etcd-version = \"3.5\"`");
    assert_refused(&stock_to_ours(V3_7, Some(V3_6)), "set `etcd-version = \"3.7\"`");
    for stock in ["3.5.37", "3.7.5"] {
        let mut fixture = fixture(V3_6, None);
        wants_stock(&mut fixture, stock);
        assert_refused(&fixture, "switch to stock etcd 3.6 first");
    }
}

#[test]
fn a_member_is_replaced_at_the_version_of_the_cluster() {
    for key in [Some(V3_7), None] {
        let mut fixture = fixture(V3_7, None);
        fixture.down("n3", "killed");
        fixture.observed_mut("n3").data_dir = Fact::Known(DataDir::Empty);
        wants(&mut fixture, key);
        assert!(planned(&fixture).contains(&"start n3".to_owned()));
    }
}

#[test]
fn max_learners_is_honoured_from_3_6() {
    for (version, is_refused) in [(V3_5, true), (V3_6, false), (V3_7, false)] {
        let mut fixture = fixture(version, Some(version));
        let lines = format!("etcd-version = '{version}'\n[defaults.flags]\nmax-learners = 2");
        fixture.spec = fixture::spec(3, &lines);
        let plan = fixture.converge();
        assert_eq!((plan.is_refused(), plan.notes.is_empty()), (is_refused, !is_refused));
    }
}

#[test]
fn adding_the_running_version_restarts_nothing() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.etcd_version = Some(V3_5);
    assert!(fixture.converge().is_converged(), "stock etcd");
    wants(&mut fixture, Some(V3_5));
    assert!(fixture.converge().is_converged(), "etcd-node");
    wants(&mut fixture, Some(V3_6));
    assert_eq!(steps(&fixture.converge()), ROLLING);
}

#[test]
fn an_upgrade_stops_if_3_6_lists_other_members_and_can_be_rolled_back() {
    let mut fixture = fixture(V3_5, None);
    runs(&mut fixture, "n2", V3_6);
    let members = fixture.member_list();
    for name in fixture.names() {
        let facts = facts(&mut fixture, &name);
        (facts.members, facts.storage_version) = (Some(members.clone()), None);
    }
    wants(&mut fixture, Some(V3_6));
    assert_eq!(planned(&fixture)[0], "restart n3");
    let former = PlanFixture::healthy(4).member_list().pop();
    facts(&mut fixture, "n2").members.as_mut().unwrap().extend(former);
    assert_refused(&fixture, "n2 has the voter");
    wants(&mut fixture, Some(V3_5));
    assert_eq!(planned(&fixture), ["restart n2"]);
}
