//! Changes of binary that need more than a restart: downgrades, switches between stock etcd and
//! `etcd-node`, and upgrades that affect API v2 data.

mod conversions;

use std::path::Path;

use spec::{Binary, Goal};

use crate::{
    Compatibility, DataFormat, Fact, Health, NoteKind, Process, V2Data,
    fixture::{self, PlanFixture, steps},
    program_not_asked,
};

const OURS: &str = "etcd-node";

/// Nodes that run `running`, with a spec that asks for `desired`. Either may be [`OURS`].
fn fixture(count: usize, running: &str, desired: &str) -> PlanFixture {
    let mut fixture = PlanFixture::healthy(count);
    fixture.spec = fixture::spec(count, "[backup]\nto = \"/backups\"");
    for name in fixture.names() {
        runs(&mut fixture, &name, running);
    }
    wants(&mut fixture, desired);
    fixture
}

fn version(program: &str) -> String {
    if program == OURS { "3.5.21" } else { program }.to_owned()
}

fn runs(fixture: &mut PlanFixture, name: &str, program: &str) {
    fixture.status(name).version = version(program);
    fixture.observed_mut(name).last_version = Some(version(program));
    let facts = facts(fixture, name);
    facts.format = Some(if program == OURS { DataFormat::EtcdNode } else { DataFormat::Stock });
    facts.storage_version = Some(version(program)).filter(|it| it.as_str() >= "3.6");
    if let Fact::Known(Process::Running(run)) = &mut fixture.observed_mut(name).process {
        run.launch.binary = Path::new("/opt").join(program);
    }
}

fn wants(fixture: &mut PlanFixture, program: &str) {
    let path = Path::new("/opt").join(program);
    for observed in &mut fixture.observation.nodes {
        let is_running = matches!(&observed.process, Fact::Known(Process::Running(run)) if run.launch.binary == path);
        observed.program =
            if is_running { program_not_asked() } else { Fact::Known(version(program)) };
        observed.is_program_ours = !is_running && program == OURS;
    }
    fixture.spec.nodes.iter_mut().for_each(|node| node.binary = Binary::Path(path.clone()));
}

fn facts<'a>(fixture: &'a mut PlanFixture, name: &str) -> &'a mut Compatibility {
    fixture.observed_mut(name).compatibility.as_mut().expect("a current agent")
}

fn enable(fixture: &mut PlanFixture, to: &str) {
    for name in fixture.names() {
        let facts = facts(fixture, &name);
        (facts.downgrade_to, facts.storage_version) = (Some(to.to_owned()), Some(to.to_owned()));
    }
}

fn with_v2(fixture: &mut PlanFixture, keys: usize, requests: usize) {
    for name in fixture.names() {
        let examples = vec!["/k".to_owned(); keys];
        let found = V2Data { keys, examples, accounts: Vec::new(), requests, entries: 40 };
        facts(fixture, &name).v2 = Some(Fact::Known(found));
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
fn a_downgrade_is_enabled_before_any_restart() {
    for (from, to, release) in [("3.7.1", "3.6.14", "3.6"), ("3.6.14", "3.5.33", "3.5")] {
        let steps = planned(&fixture(3, from, to));
        assert_eq!(steps[0], format!("enable the downgrade to {release}"));
        assert_eq!(steps[1..3], ["restart n2", "restart n3"]);
        assert_eq!(steps[4], "restart n1", "R11: the leader is last");
    }
}

#[test]
fn an_interrupted_downgrade_resumes_where_etcd_is() {
    let mut fixture = fixture(3, "3.6.14", "3.5.33");
    enable(&mut fixture, "3.5.0");
    assert_eq!(planned(&fixture)[0], "restart n2");
    facts(&mut fixture, "n3").storage_version = Some("3.6.0".to_owned());
    assert_eq!(planned(&fixture)[0], "enable the downgrade to 3.5", "n3 is awaited");
    runs(&mut fixture, "n2", "3.5.33");
    wants(&mut fixture, "3.5.33");
    assert!(planned(&fixture).is_empty() && fixture.converge().has(NoteKind::Wait));
    facts(&mut fixture, "n3").storage_version = Some("3.5.0".to_owned());
    assert_eq!(planned(&fixture)[0], "restart n3");
}

#[test]
fn a_member_that_is_lost_during_a_downgrade_rejoins_on_the_current_release() {
    let mut fixture = fixture(3, "3.6.14", "3.5.33");
    enable(&mut fixture, "3.5.0");
    fixture.down("n3", "its disk failed");
    fixture.observed_mut("n3").data_dir = Fact::Known(crate::DataDir::Emptied);
    let steps = planned(&fixture);
    assert_eq!(steps[..2], ["cancel the downgrade", "remove member n3"]);
    assert!(steps.last().unwrap().starts_with("promote n3"), "{steps:?}");
    let spec = crate::spec_for_learner(&fixture.spec, &fixture.observation, "n3").unwrap();
    assert_eq!(spec.nodes[2].binary, Binary::Path("/opt/3.6.14".into()));
}

#[test]
fn a_learner_that_starts_on_the_current_release_has_not_lost_its_data() {
    let mut fixture = fixture(3, "3.6.14", "3.5.33");
    fixture.make_unhealthy("n3", "it is starting");
    fixture.history.nodes.get_mut("n3").unwrap().formed = None;
    let observed = fixture.observed_mut("n3");
    observed.data_dir = Fact::Known(crate::DataDir::Empty);
    if let Some(Process::Running(run)) = observed.process.known().cloned() {
        observed.process = Fact::Known(Process::Starting(run));
    }
    let plan = fixture.converge();
    assert!(!plan.notes_of(NoteKind::Blocked).contains("removed or emptied"), "{plan:?}");
}

#[test]
fn editing_back_cancels_a_downgrade() {
    let mut fixture = fixture(3, "3.6.14", "3.6.14");
    enable(&mut fixture, "3.5.0");
    assert_eq!(planned(&fixture), ["cancel the downgrade"]);
    runs(&mut fixture, "n2", "3.5.33");
    wants(&mut fixture, "3.6.14");
    assert_eq!(planned(&fixture), ["cancel the downgrade", "restart n2"]);
}

#[test]
fn a_downgrade_needs_a_protocol_a_backup_and_every_member() {
    assert_refused(&fixture(3, "3.5.33", "3.4.23"), "3.5 has no downgrade protocol");
    assert_refused(&fixture(3, "3.7.1", "3.5.33"), "downgrade to 3.6 first");
    assert_refused(&fixture(3, "3.6.14", "3.4.23"), "no downgrade protocol leads to 3.4");
    let good = fixture(3, "3.6.14", "3.5.33");
    let changed = |change: &dyn Fn(&mut PlanFixture)| {
        let mut fixture = good.clone();
        change(&mut fixture);
        fixture
    };
    assert_refused(&changed(&|it| it.spec.backup = None), "`[backup]`"); // R12
    assert_refused(
        &changed(&|it| it.observed_mut("n2").compatibility = None),
        "upgrade etcd-manager",
    );
    assert_refused(
        &changed(&|it| it.observed_mut("n2").program = program_not_asked()),
        "whole cluster",
    );
    assert_refused(&changed(&|it| it.spec.nodes[2].incarnation += 1), "members differ");
    assert!(planned(&changed(&|it| it.make_unhealthy("n3", "it hangs"))).is_empty());
    let restart = good.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) });
    assert!(restart.is_refused(), "`restart` does not bypass the protocol");
}

#[test]
fn a_switch_replaces_one_member_at_a_time_and_the_leader_last() {
    for (from, to) in [("3.5.33", OURS), (OURS, "3.5.33"), ("3.4.23", OURS)] {
        let plan = fixture(3, from, to).converge();
        assert!(
            matches!(&plan.notes[..], [mix] if mix.text.contains("can diverge")),
            "{:?}",
            plan.notes
        );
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
    let mut fixture = fixture(3, "3.4.23", OURS);
    runs(&mut fixture, "n2", OURS);
    wants(&mut fixture, "3.4.23");
    let steps = planned(&fixture);
    assert!(steps.len() == 6 && steps.iter().all(|step| step.contains("n2")), "{steps:?}");
}

#[test]
fn no_second_member_leaves_while_the_first_is_out() {
    let mut fixture = fixture(3, "3.5.33", OURS);
    let members = fixture.member_list().into_iter().filter(|member| member.name != "n2");
    fixture.observation.members = Fact::Known(members.collect());
    fixture.down("n2", "removed");
    assert_eq!(planned(&fixture)[0], "archive the data of n2");
    fixture.observed_mut("n2").process = Fact::Unknown("it is stopping".to_owned());
    assert_eq!(planned(&fixture), Vec::<String>::new());
    fixture.observed_mut("n2").process = Fact::Known(Process::Removed);
    fixture.observation.members = Fact::Unknown("no answer yet".to_owned());
    assert!(!fixture.converge().has(NoteKind::Blocked), "a late member list fails no switch");
}

#[test]
fn an_impossible_switch_is_refused_with_a_route() {
    assert_refused(&fixture(1, "3.5.33", OURS), "add a second [[node]]");
    assert_refused(&fixture(3, "3.3.15", OURS), "upgrade to stock etcd 3.4 first");
    assert_refused(&fixture(3, OURS, "3.6.14"), "switch to stock etcd 3.5 first");
    assert_refused(&fixture(3, OURS, "3.4.23"), "no downgrade protocol");
    let mut full = fixture(3, "3.5.33", OURS);
    full.observed_mut("n1").storage =
        Some(crate::Storage { free_bytes: Some(1), ..Default::default() });
    assert_refused(&full, "disk space");
}

#[test]
fn no_binary_is_started_on_the_data_of_the_other() {
    let mut fixture = fixture(3, OURS, "3.5.33");
    assert!(fixture.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) }).is_refused());
    fixture.observation.members = Fact::Unknown("no quorum".to_owned());
    assert!(planned(&fixture).is_empty());
    fixture.names().iter().for_each(|name| fixture.down(name, "stopped"));
    assert_refused(&fixture, "stopped cluster");
    let start = fixture.plan(&Goal::Start { nodes: fixture.names().into_iter().collect() });
    let blocked = start.notes_of(NoteKind::Blocked);
    assert!(start.steps.is_empty() && blocked.contains("`binary` back"), "{blocked}");
}

#[test]
fn the_spec_must_decide_about_v2_keys_when_leaving_3_3() {
    let mut fixture = fixture(3, "3.3.15", "3.4.23");
    with_v2(&mut fixture, 0, 9);
    assert_eq!(planned(&fixture).len(), 4);
    with_v2(&mut fixture, 1, 9);
    assert_refused(&fixture, "`enable-v2 = true`");
    fixture.edit("enable-v2", "true");
    assert_eq!(planned(&fixture).len(), 4);
}

#[test]
fn v2_keys_block_programs_without_that_api() {
    for to in ["3.6.14", OURS] {
        let mut fixture = fixture(3, "3.5.33", to);
        with_v2(&mut fixture, 1, 0);
        assert_refused(&fixture, "\"/k\"");
        with_v2(&mut fixture, 0, 0);
        facts(&mut fixture, "n3").v2 = Some(Fact::Unknown("being read".to_owned()));
        assert!(planned(&fixture).is_empty());
    }
}

#[test]
fn a_switch_keeps_v2_keys_if_etcd_node_will_serve_them() {
    let switch = |change: fn(&mut PlanFixture)| {
        let mut fixture = fixture(3, "3.5.33", OURS);
        with_v2(&mut fixture, 1, 3);
        fixture.edit("enable-v2", "true");
        change(&mut fixture);
        fixture
    };
    let plan = switch(|_| {}).converge();
    assert!(!plan.is_refused() && !plan.steps.is_empty(), "{:?}", plan.notes);
    assert_refused(&switch(|it| it.edit("enable-v2", "false")), "`enable-v2 = true` in the spec");
    assert_refused(&switch(|it| it.observed_mut("n2").has_auth = true), "with authentication");
}

#[test]
fn v2_requests_are_put_behind_a_snapshot_before_3_6() {
    let mut fixture = fixture(3, "3.5.33", "3.6.14");
    with_v2(&mut fixture, 0, 2);
    assert_eq!(planned(&fixture)[..2], ["restart n2 to take a raft snapshot", "restart n2"]);
    fixture.down("n2", "stopped");
    assert_refused(&fixture, "would panic");
}

#[test]
fn no_snapshot_is_planned_if_the_old_binary_was_replaced() {
    let mut fixture = fixture(3, "3.5.33", "3.6.14");
    with_v2(&mut fixture, 0, 2);
    let Fact::Known(Process::Running(run)) = &mut fixture.observed_mut("n3").process else {
        unreachable!("it runs")
    };
    run.is_binary_replaced = true;
    assert_refused(&fixture, "reinstall etcd 3.5.33 at /opt/3.5.33");
    with_v2(&mut fixture, 0, 0);
    assert_eq!(planned(&fixture).len(), 4);
}

#[test]
fn v2_users_block_only_stock_3_6() {
    for (to, is_refused) in [("3.6.14", true), (OURS, false)] {
        let mut fixture = fixture(3, "3.5.33", to);
        let found = V2Data { accounts: vec!["users/app".to_owned()], ..V2Data::default() };
        facts(&mut fixture, "n2").v2 = Some(Fact::Known(found));
        let refusals = fixture.converge().notes_of(NoteKind::Refused);
        assert_eq!(refusals.contains("users/app"), is_refused, "{refusals}");
    }
}

#[test]
fn a_member_that_missed_the_deletion_of_v2_keys_must_catch_up() {
    let mut fixture = fixture(3, "3.5.33", "3.6.14");
    with_v2(&mut fixture, 1, 0);
    fixture.down("n3", "stopped");
    assert_refused(&fixture, "migrate-v2");
    for name in ["n1", "n2"] {
        facts(&mut fixture, name).v2 = Some(Fact::Known(V2Data::default()));
    }
    assert_refused(&fixture, "etcd-manager start n3");
}

#[test]
fn a_skipped_version_is_refused_before_the_v2_data_is_known() {
    let mut fixture = fixture(3, "3.4.23", "3.6.14");
    facts(&mut fixture, "n1").v2 = Some(Fact::Unknown("being read".to_owned()));
    assert_refused(&fixture, "upgrade to 3.5 first");
}

#[test]
fn a_logger_that_is_refused_is_not_also_reported_as_ignored() {
    let mut fixture = fixture(3, "3.4.23", "3.5.33");
    fixture.spec =
        fixture::spec(3, "[defaults]\nbinary = '/opt/3.5.33'\nflags.logger = 'capnslog'");
    let plan = fixture.converge();
    assert!(plan.is_refused() && !plan.has(NoteKind::Drift), "{:?}", plan.notes);
}

/// Makes a running node one that keeps exiting: in a crash loop, or else just started again.
fn crashes(fixture: &mut PlanFixture, name: &str, is_looping: bool) {
    let Fact::Known(Process::Running(run)) = fixture.observed_mut(name).process.clone() else {
        unreachable!("it runs")
    };
    fixture.down(name, "panicked");
    fixture.observed_mut(name).process = Fact::Known(if is_looping {
        Process::CrashLoop { launch: run.launch, ended: "panicked".to_owned() }
    } else {
        Process::Starting(run)
    });
}

#[test]
fn an_older_release_installed_in_place_must_be_replaced_again() {
    let mut fixture = fixture(3, "3.6.14", "3.6.14");
    for name in fixture.names() {
        fixture.observed_mut(&name).program = Fact::Known("3.5.33".to_owned());
    }
    crashes(&mut fixture, "n2", true);
    assert_refused(&fixture, "reinstall etcd 3.6.14 at /opt/3.6.14");
    assert!(!fixture.converge().has(NoteKind::Blocked));
}

/// n1 is in a crash loop, n2 runs without a quorum, and n3 has just been started again.
fn outage() -> PlanFixture {
    let mut fixture = fixture(3, "3.4.23", "3.5.33");
    fixture.observation.members = Fact::Unknown("no quorum".to_owned());
    crashes(&mut fixture, "n1", true);
    fixture.make_unhealthy("n2", "no leader");
    crashes(&mut fixture, "n3", false);
    fixture
}

#[test]
fn crashing_members_all_get_the_new_binary_before_any_is_awaited() {
    let mut fixture = outage();
    let (n2, n3) = ("restart n2 without waiting for it", "restart n3 without waiting for it");
    assert_eq!(planned(&fixture), [n2, n3, "start n1", "wait until healthy: n2, n3, n1"]);
    fixture.observed_mut("n3").health = Fact::Unknown("it has just started".to_owned());
    assert_eq!(planned(&fixture), [n2, "start n1"]);
    fixture.observed_mut("n3").health =
        Fact::Known(Health::Unhealthy("it does not answer".to_owned()));
    fixture.observed_mut("n1").data_dir = Fact::Unknown("it is being inspected".to_owned());
    assert_eq!(planned(&fixture), [n2, n3]);
}

#[test]
fn members_that_only_fail_their_health_checks_are_restarted_one_at_a_time() {
    let mut fixture = fixture(3, "3.4.23", "3.5.33");
    fixture.observation.members = Fact::Unknown("no answer".to_owned());
    fixture.names().iter().for_each(|name| fixture.make_unhealthy(name, "bad certificate"));
    assert_eq!(planned(&fixture), ["restart n2"]);
}

#[test]
fn a_restart_by_the_supervisor_does_not_complete_a_requested_restart() {
    let plan = outage().plan(&Goal::Restart { node: "n3".to_owned(), pid: Some(7) });
    assert_eq!(steps(&plan), ["restart n3"]);
}
