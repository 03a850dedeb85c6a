//! Plans for `apply`, from the first start to later edits. Plans are compared with snapshots.

use base::{ClusterId, Index, MemberId};
use golden::assert_golden;
use spec::InitialState;

use crate::{
    action::{Action, NoteKind},
    fixture::{PlanFixture, steps},
    observation::{AgentState, DataDir, Fact, Health, Process, RunningProcess},
    render,
};

fn keep(story: &str, fixture: &PlanFixture) {
    let plan = fixture.converge();
    let text = render::text(&plan);
    assert_golden(&format!("expect/{story}.txt"), &text);
    assert_eq!(plan, fixture.converge(), "a plan depends on nothing but its facts");
}

#[test]
fn a_new_cluster_is_formed_by_all_nodes_of_the_first_spec() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.observation.agent = Fact::Known(AgentState::Absent);
    keep("first_apply", &fixture);
    assert_golden("expect/first_apply.json", &render::json(&fixture.converge()));
}

#[test]
fn a_healthy_cluster_needs_nothing() {
    let fixture = PlanFixture::healthy(3);
    assert!(fixture.converge().is_converged());
    keep("converged", &fixture);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn no_bootstrap_while_one_node_is_unknown_or_has_data() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.observed_mut("n2").data_dir = Fact::Unknown("/srv/n2: Permission denied".to_owned());
    keep("bootstrap_unknown_dir", &fixture);
    assert!(fixture.converge().steps.is_empty());
    let mut fixture = PlanFixture::unformed(3);
    let (cluster, member) = (ClusterId::new(7), MemberId::new(8));
    fixture.observed_mut("n3").data_dir = Fact::Known(DataDir::Formed { cluster, member });
    keep("bootstrap_foreign_data", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

/// Covers safety rules R2 and R13 (docs/internals/invariants.md).
#[test]
fn an_unreadable_record_is_not_a_fresh_one() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.history.lineage = Fact::Unknown("control log: checksum".to_owned());
    keep("record_unreadable", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

#[test]
fn an_interrupted_bootstrap_resumes_with_the_same_record() {
    let mut fixture = PlanFixture::prepared(3);
    let launch = fixture.launch("n1");
    let (cluster, member) = fixture.identity("n1");
    let observed = fixture.observed_mut("n1");
    observed.process = Fact::Known(Process::Starting(RunningProcess {
        pid: 9,
        launch,
        is_binary_replaced: false,
        is_trust_replaced: false,
    }));
    observed.data_dir = Fact::Known(DataDir::Formed { cluster, member });
    keep("bootstrap_resumed", &fixture);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn an_outdated_bootstrap_is_replaced_only_while_no_node_has_data() {
    let mut fixture = PlanFixture::prepared(3);
    fixture.spec.nodes[2].advertise_peer_urls = vec!["http://127.0.0.1:9".to_owned()];
    assert_eq!(steps(&fixture.converge())[0], "form a new cluster of n1, n2, n3");
    let (cluster, member) = fixture.identity("n1");
    fixture.observed_mut("n1").data_dir = Fact::Known(DataDir::Formed { cluster, member });
    let plan = fixture.converge();
    assert!(plan.is_refused(), "{plan:?}");
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn the_first_answer_seals_the_bootstrap() {
    let mut fixture = PlanFixture::healthy(3);
    let mut lineage = fixture.lineage();
    lineage.initial_state = InitialState::New;
    fixture.history.lineage = Fact::Known(Some(lineage));
    assert_eq!(steps(&fixture.converge()), ["record that the cluster is formed"]);
    fixture.down("n3", "exit code 1");
    assert_eq!(steps(&fixture.converge())[0], "record that the cluster is formed");
}

#[test]
fn all_that_is_down_is_started_at_once() {
    let mut fixture = PlanFixture::healthy(3);
    for name in ["n1", "n2", "n3"] {
        fixture.down(name, "killed by SIGKILL");
    }
    fixture.observation.members = Fact::Unknown("no member answers".to_owned());
    keep("all_down", &fixture);
}

#[test]
fn a_changed_flag_rolls_one_node_at_a_time_and_the_leader_last() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.lead("n2");
    fixture.status("n3").applied = Index::new(990);
    fixture.edit("snapshot-count", "50000");
    keep("rolling_restart", &fixture);
}

#[test]
fn a_replaced_binary_rolls_like_a_changed_flag() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.lead("n2");
    for name in ["n2", "n3"] {
        let Fact::Known(Process::Running(running)) = &mut fixture.observed_mut(name).process else {
            panic!("{name} runs");
        };
        running.is_binary_replaced = true;
    }
    let plan = fixture.converge();
    let restarts: Vec<(String, &str)> = plan
        .steps
        .iter()
        .filter(|step| matches!(step.action, Action::RestartNode { .. }))
        .map(|step| (step.action.to_string(), step.reason.as_str()))
        .collect();
    let why = "the binary at /opt/etcd-node was replaced";
    let desired = [("restart n3".to_owned(), why), ("restart n2".to_owned(), why)];
    assert_eq!(restarts, desired, "n1 runs the installed binary; the leader goes last");
}

#[test]
fn a_changed_ca_bundle_rolls_nodes_that_read_it_at_startup() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.lead("n1");
    for name in ["n1", "n2", "n3"] {
        let Fact::Known(Process::Running(running)) = &mut fixture.observed_mut(name).process else {
            panic!("{name} runs");
        };
        running.is_trust_replaced = true;
    }
    let plan = fixture.converge();
    let restarts: Vec<String> = plan
        .steps
        .iter()
        .filter(|step| matches!(step.action, Action::RestartNode { .. }))
        .inspect(|step| assert!(step.reason.contains("CA certificates"), "{}", step.reason))
        .map(|step| step.action.to_string())
        .collect();
    assert_eq!(restarts, ["restart n2", "restart n3", "restart n1"], "the leader goes last");
}

#[test]
fn a_single_node_is_restarted_too() {
    let mut fixture = PlanFixture::healthy(1);
    fixture.edit("snapshot-count", "50000");
    keep("rolling_restart_single", &fixture);
}

/// Covers safety rules R5 and R11 (docs/internals/invariants.md).
#[test]
fn no_healthy_node_is_restarted_while_another_is_unhealthy() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.edit("snapshot-count", "50000");
    let launch = fixture.launch("n3");
    fixture.observed_mut("n3").process = Fact::Known(Process::Running(RunningProcess {
        pid: 1,
        launch,
        is_binary_replaced: false,
        is_trust_replaced: false,
    }));
    fixture.make_unhealthy("n3", "deadline exceeded");
    keep("restart_waits", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

#[test]
fn the_unhealthy_one_is_restarted_first_when_it_is_the_one_that_changed() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.edit("snapshot-count", "50000");
    fixture.make_unhealthy("n3", "deadline exceeded");
    let plan = fixture.converge();
    assert_eq!(
        steps(&plan),
        ["restart n3", "restart n2", "move leadership from n1 to n2", "restart n1"]
    );
    let observed: Vec<(i64, i64, i64)> = plan
        .steps
        .iter()
        .map(|step| (step.tolerance.before, step.tolerance.during, step.tolerance.after))
        .collect();
    assert_eq!(observed, [(0, 0, 1), (1, 0, 1), (1, 1, 1), (1, 0, 1)]);
}

/// A crashing node is repeatedly seen as starting, so waiting for it would never end.
#[test]
fn a_starting_node_with_outdated_settings_is_restarted() {
    let mut fixture = PlanFixture::healthy(3);
    let launch = fixture.launch("n3");
    fixture.down("n3", "exit code 1");
    fixture.observed_mut("n3").process = Fact::Known(Process::Starting(RunningProcess {
        pid: 9,
        launch,
        is_binary_replaced: false,
        is_trust_replaced: false,
    }));
    assert_eq!(steps(&fixture.converge()), ["wait until healthy: n3"]);
    fixture.edit("snapshot-count", "50000");
    assert_eq!(steps(&fixture.converge())[0], "restart n3");
}

#[test]
fn a_restart_waits_until_the_leader_is_known() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.edit("snapshot-count", "50000");
    for name in fixture.names() {
        fixture.observed_mut(&name).status = Fact::Unknown("timeout".to_owned());
    }
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
}

#[test]
fn a_crash_loop_does_not_keep_others_from_being_started() {
    let mut fixture = PlanFixture::healthy(3);
    let launch = fixture.launch("n3");
    fixture.down("n2", "exit code 2");
    fixture.down("n3", "");
    fixture.observed_mut("n3").process =
        Fact::Known(Process::CrashLoop { launch, ended: "exit code 2: panic".to_owned() });
    keep("crash_loop", &fixture);
    assert_eq!(steps(&fixture.converge())[0], "start n2");
}

#[test]
fn a_corrected_flag_ends_a_crash_loop() {
    let mut fixture = PlanFixture::healthy(3);
    let launch = fixture.launch("n3");
    fixture.down("n3", "");
    fixture.observed_mut("n3").process =
        Fact::Known(Process::CrashLoop { launch, ended: "exit code 2: panic".to_owned() });
    fixture.edit("log-level", "debug");
    assert_eq!(steps(&fixture.converge())[0], "start n3");
}

/// Covers safety rules R1 and R17 (docs/internals/invariants.md).
#[test]
fn an_emptied_disk_is_not_started() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "exit code 1");
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    fixture.observation.members = Fact::Unknown("nobody answers".to_owned());
    keep("lost_disk", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

/// Covers safety rule R3 (docs/internals/invariants.md).
#[test]
fn a_data_dir_of_another_generation_is_not_started() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "exit code 1");
    let cluster = ClusterId::new(0xbad);
    let member = fixture.identity("n2").1;
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Formed { cluster, member });
    keep("other_lineage", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

#[test]
fn external_membership_changes_are_reported() {
    let mut fixture = PlanFixture::healthy(3);
    let mut members = fixture.member_list();
    members[2].id = MemberId::new(0xabc);
    members[2].name = "stranger".to_owned();
    members[2].peer_urls = vec!["http://10.0.0.9:2380".to_owned()];
    fixture.observation.members = Fact::Known(members);
    fixture.down("n3", "exit code 0");
    fixture.observed_mut("n3").process = Fact::Known(Process::Removed);
    keep("removed_behind_our_back", &fixture);
}

#[test]
fn unknown_processes_are_left_alone() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.edit("snapshot-count", "50000");
    for name in fixture.names() {
        let observed = fixture.observed_mut(&name);
        observed.process = Fact::Unknown("its shim does not answer".to_owned());
        observed.health = Fact::Unknown("not asked".to_owned());
    }
    keep("processes_unknown", &fixture);
    assert!(fixture.converge().steps.is_empty());
}

#[test]
fn two_of_three_down_are_started_before_anything_is_restarted() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "killed by SIGKILL");
    fixture.down("n3", "killed by SIGKILL");
    fixture.make_unhealthy("n1", "no leader");
    fixture.edit("snapshot-count", "50000");
    fixture.status("n1").leader = None;
    fixture.observed_mut("n1").health = Fact::Known(Health::Unhealthy("no leader".to_owned()));
    keep("two_down_and_a_change", &fixture);
}
