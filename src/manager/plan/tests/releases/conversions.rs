//! Switches between stock etcd and `etcd-node` that convert the members' data in place.

use spec::Goal;

use super::{OURS, assert_refused, facts, planned, runs, wants, with_v2};
use crate::{
    Action, DataFormat, Fact, NoteKind, Plan, Storage,
    action::{Step, Tolerance},
    check::check,
    fixture::{PlanFixture, steps},
};

const STOP_ALL: &str = "stop n2, n3, n1 and convert the data to etcd-node";

/// Like [`super::fixture`], on hosts that can convert.
fn fixture(count: usize, running: &str, desired: &str) -> PlanFixture {
    let mut fixture = super::fixture(count, running, desired);
    fixture.names().iter().for_each(|name| facts(&mut fixture, name).converts = true);
    fixture
}

fn changed(fixture: &PlanFixture, change: impl Fn(&mut PlanFixture)) -> PlanFixture {
    let mut fixture = fixture.clone();
    change(&mut fixture);
    fixture
}

fn stop_all(fixture: &mut PlanFixture) {
    fixture.names().iter().for_each(|name| fixture.down(name, "stopped"));
    fixture.observation.members = Fact::Unknown("no member answers".to_owned());
}

fn start(fixture: &PlanFixture, node: &str) -> Plan {
    fixture.plan(&Goal::Start { nodes: [node.to_owned()].into() })
}

#[test]
fn members_are_converted_one_at_a_time_and_the_leader_last_r11() {
    for (from, to, name) in
        [("3.5.33", OURS, OURS), ("3.4.23", OURS, OURS), (OURS, "3.5.33", "etcd 3.5.33")]
    {
        let plan = fixture(3, from, to).converge();
        assert!(
            matches!(&plan.notes[..], [mix] if mix.text.contains("can diverge")),
            "{:?}",
            plan.notes
        );
        let convert = |node| format!("convert {node} to {name}");
        let handover = "move leadership from n1 to n2".to_owned();
        assert_eq!(steps(&plan), [convert("n2"), convert("n3"), handover, convert("n1")]);
        assert!(plan.steps.iter().all(|step| step.tolerance.during >= 0));
    }
}

#[test]
fn a_single_member_is_converted() {
    assert_eq!(planned(&fixture(1, "3.5.33", OURS)), ["convert n1 to etcd-node"]);
    assert_eq!(planned(&fixture(1, OURS, "3.5.33")), ["convert n1 to etcd 3.5.33"]);
}

#[test]
fn editing_back_converts_only_the_switched_members() {
    let mut fixture = fixture(3, "3.4.23", OURS);
    runs(&mut fixture, "n2", OURS);
    wants(&mut fixture, "3.4.23");
    assert_eq!(planned(&fixture), ["convert n2 to etcd 3.4.23"]);
}

#[test]
fn an_interrupted_conversion_continues_from_the_format_of_the_data() {
    let mut fixture = fixture(1, "3.5.33", OURS);
    stop_all(&mut fixture);
    let convert = "stop n1 and convert the data to etcd-node";
    assert_eq!(planned(&fixture), [convert, "start n1", "wait until healthy: n1"]);
    let blocked = start(&fixture, "n1");
    assert!(blocked.steps.is_empty() && blocked.has(NoteKind::Blocked), "only `apply` converts");
    facts(&mut fixture, "n1").format = Some(DataFormat::EtcdNode);
    assert_eq!(planned(&fixture)[0], "start n1");
    wants(&mut fixture, "3.5.33");
    assert_eq!(planned(&fixture)[..2], ["stop n1 and convert the data to etcd 3.5.33", "start n1"]);
}

#[test]
fn a_healthy_member_waits_for_the_others_and_for_the_member_list_r5() {
    let good = fixture(3, "3.5.33", OURS);
    let unreachable = changed(&good, |it| {
        it.down("n3", "killed");
        it.observed_mut("n3").process = Fact::Unknown("no answer".to_owned());
    });
    let unlisted = changed(&good, |it| it.observation.members = Fact::Unknown("slow".to_owned()));
    for fixture in [unreachable, unlisted] {
        assert!(planned(&fixture).is_empty() && fixture.converge().has(NoteKind::Wait));
    }
    let restart = good.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) });
    assert!(restart.is_refused(), "`restart` does not bypass the comparison");
}

#[test]
fn members_that_cannot_be_converted_are_replaced() {
    let good = fixture(3, "3.5.33", OURS);
    for (fixture, cause) in [
        (changed(&good, |it| facts(it, "n2").converts = false), "`etcd-node` is too old"),
        (changed(&good, |it| it.spec.nodes[1].data_dir = "/other".into()), "directories"),
    ] {
        let first = &fixture.converge().steps[0];
        assert_eq!(first.action.to_string(), "remove member n2");
        assert!(first.reason.contains(cause), "{}", first.reason);
    }
    let unable =
        |it: &mut PlanFixture| it.names().iter().for_each(|name| facts(it, name).converts = false);
    assert_refused(&changed(&fixture(1, "3.5.33", OURS), unable), "add a second [[node]]");
    assert_refused(&changed(&fixture(3, "3.3.15", OURS), unable), "upgrade to stock etcd 3.4");
}

#[test]
fn a_switch_to_an_older_stock_release_names_only_routes_that_work() {
    let mut fixture = fixture(3, OURS, "3.6.18");
    fixture.names().iter().for_each(|name| fixture.status(name).version = "3.7.1".to_owned());
    let plan = fixture.converge();
    let mut refusals = plan.notes.iter().filter(|note| note.kind == NoteKind::Refused);
    let names_route = refusals.all(|it| it.remedy.contains("lower `etcd-version` to \"3.6\""));
    assert!(plan.is_refused() && names_route, "{:?}", plan.notes);
}

#[test]
fn a_full_disk_or_v2_keys_refuse_the_conversion() {
    let good = fixture(3, "3.5.33", OURS);
    let full = Storage { free_bytes: Some(1), ..Storage::default() };
    assert_refused(
        &changed(&good, |it| it.observed_mut("n1").storage = Some(full.clone())),
        "disk space",
    );
    for mut fixture in [good.clone(), changed(&good, stop_all), fixture(3, "3.3.15", OURS)] {
        with_v2(&mut fixture, 1, 0);
        assert_refused(&fixture, "\"/k\"");
        with_v2(&mut fixture, 0, 0);
        facts(&mut fixture, "n3").v2 = Some(Fact::Unknown("being read".to_owned()));
        assert!(planned(&fixture).is_empty());
    }
}

#[test]
fn a_cluster_of_3_3_is_converted_in_an_announced_outage() {
    let fixture = fixture(3, "3.3.15", OURS);
    let awaited = "wait until healthy: n1, n2, n3";
    assert_eq!(planned(&fixture), [STOP_ALL, "start n1", "start n2", "start n3", awaited]);
    let first = &fixture.converge().steps[0];
    assert!(first.reason.starts_with("OUTAGE") && first.tolerance.during < 0, "{first:?}");
    assert!(first.action.is_disruptive(&fixture.observation));
}

#[test]
fn a_cluster_of_3_3_needs_a_backup_and_every_member_r12() {
    let good = fixture(3, "3.3.15", OURS);
    assert_refused(&changed(&good, |it| it.spec.backup = None), "`[backup]`");
    assert_refused(&changed(&good, |it| it.down("n2", "stopped")), "this node is stopped");
    assert_refused(
        &changed(&good, |it| it.observed_mut("n2").is_program_ours = false),
        "in one edit",
    );
    assert_refused(&changed(&good, |it| drop(it.spec.nodes.pop())), "members differ");
    let unknown = |it: &mut PlanFixture| {
        it.observed_mut("n3").process = Fact::Unknown("no answer".to_owned());
    };
    for fixture in
        [changed(&good, unknown), changed(&good, |it| it.make_unhealthy("n3", "it hangs"))]
    {
        assert!(planned(&fixture).is_empty() && fixture.converge().has(NoteKind::Wait));
    }
}

#[test]
fn no_etcd_node_starts_before_all_members_of_3_3_are_converted() {
    let mut fixture = fixture(3, "3.3.15", OURS);
    stop_all(&mut fixture);
    facts(&mut fixture, "n2").format = Some(DataFormat::EtcdNode);
    assert!(start(&fixture, "n2").is_refused());
    assert_eq!(
        planned(&fixture)[..2],
        ["stop n1, n3 and convert the data to etcd-node", "start n1"]
    );
    let back = planned(&changed(&fixture, |it| wants(it, "3.3.15")));
    assert_eq!(back[..3], ["start n1", "stop n2 and convert the data to etcd 3.3.15", "start n2"]);
    for name in ["n1", "n3"] {
        facts(&mut fixture, name).format = Some(DataFormat::EtcdNode);
    }
    assert_eq!(planned(&fixture)[..3], ["start n1", "start n2", "start n3"]);
}

#[test]
fn no_other_release_is_stopped_as_a_whole_r11() {
    let fixture = fixture(3, "3.5.33", OURS);
    let action = Action::ConvertStopped { nodes: fixture.names(), to: OURS.to_owned() };
    let tolerance = Tolerance { before: 1, during: -2, after: -2, full: 1 };
    let steps = vec![Step { action, reason: String::new(), tolerance }];
    let plan = Plan { steps, notes: Vec::new() };
    let notes = check(&plan, &fixture.spec, &fixture.observation, &fixture.history);
    assert!(notes.iter().any(|note| note.rule.is_some_and(|rule| rule.0 == 11)), "{notes:?}");
}

/// Gives all members full files with this much in use, and a quota of 100 MiB.
fn with_data(mut fixture: PlanFixture, in_use_mib: u64) -> PlanFixture {
    for name in fixture.names() {
        fixture.status(&name).db_bytes = 100 << 20;
        fixture.status(&name).db_in_use_bytes = Some(in_use_mib << 20);
    }
    for node in &mut fixture.spec.nodes {
        node.flags.insert("quota-backend-bytes".to_owned(), (100 << 20).to_string());
    }
    fixture
}

#[test]
fn a_switch_to_etcd_node_needs_a_quota_that_holds_the_data() {
    for switch in [fixture, super::fixture] {
        assert_refused(&with_data(switch(3, "3.5.33", OURS), 95), "at least \"132MiB\"");
        assert!(!planned(&with_data(switch(3, OURS, "3.5.33"), 95)).is_empty());
        let fits = with_data(switch(3, "3.5.33", OURS), 85);
        assert!(!planned(&fits).is_empty());
    }
}

#[test]
fn a_full_quota_blocks_a_new_member_only_if_the_others_have_a_larger_one() {
    for (quota_mib, is_blocked) in [(100, false), (50, true)] {
        let mut fixture = with_data(PlanFixture::healthy(3), 101);
        for name in fixture.names() {
            facts(&mut fixture, &name).format = Some(DataFormat::EtcdNode);
        }
        fixture.down("n2", "exit code 10");
        fixture.observed_mut("n2").data_dir = Fact::Known(crate::DataDir::Emptied);
        let quota = (quota_mib << 20).to_string();
        fixture.spec.nodes[1].flags.insert("quota-backend-bytes".to_owned(), quota);
        let notes = fixture.converge().notes_of(NoteKind::Blocked);
        assert_eq!(notes.contains("may take 101 MiB"), is_blocked, "{notes}");
    }
}
