//! Plans for `stop`, `start` and `restart`.

use std::collections::BTreeSet;

use spec::Goal;

use crate::{
    action::NoteKind,
    fixture::{PlanFixture, steps},
    observation::{Fact, Process},
    render,
};

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn restart(node: &str, pid: Option<u32>) -> Goal {
    Goal::Restart { node: node.to_owned(), pid }
}

/// Covers safety rule R10 (docs/internals/invariants.md).
#[test]
fn stop_stops_all_with_the_leader_last_and_nothing_else() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.lead("n2");
    let plan = fixture.plan(&Goal::Stop { nodes: names(&["n1", "n2", "n3"]) });
    assert_eq!(steps(&plan), ["stop n1", "stop n3", "stop n2"]);
    assert!(!plan.is_refused(), "{plan:?}");
    golden::assert_golden("expect/stop_all.txt", &render::text(&plan));
}

/// Covers safety rule R11 (docs/internals/invariants.md).
#[test]
fn a_leader_that_is_stopped_alone_hands_over_first() {
    let fixture = PlanFixture::healthy(3);
    let plan = fixture.plan(&Goal::Stop { nodes: names(&["n1"]) });
    assert_eq!(steps(&plan), ["move leadership from n1 to n2", "stop n1"]);
}

#[test]
fn stop_is_done_when_all_is_down_and_recorded_so() {
    let mut fixture = PlanFixture::healthy(2);
    for name in ["n1", "n2"] {
        fixture.down(name, "stopped");
    }
    let goal = Goal::Stop { nodes: names(&["n1", "n2"]) };
    // A crashed node would be restarted by the next agent, so it does not count as stopped.
    assert_eq!(steps(&fixture.plan(&goal)), ["stop n1", "stop n2"]);
    fixture.history.stopped = names(&["n1", "n2"]);
    assert!(fixture.plan(&goal).is_converged());
    assert!(PlanFixture::unformed(2).plan(&goal).is_converged());
}

#[test]
fn stop_works_without_any_health_or_record() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.history.lineage = Fact::Unknown("unreadable".to_owned());
    for name in fixture.names() {
        fixture.make_unhealthy(&name, "deadline exceeded");
    }
    let plan = fixture.plan(&Goal::Stop { nodes: names(&["n1", "n2", "n3"]) });
    assert_eq!(plan.steps.len(), 3);
    assert!(!plan.is_refused(), "{plan:?}");
}

#[test]
fn stop_waits_for_an_unreachable_host_unless_it_was_confirmed_lost() {
    let mut fixture = PlanFixture::healthy(3);
    let observed = fixture.observed_mut("n3");
    observed.process = Fact::Unknown("no route to host".to_owned());
    observed.data_dir = Fact::Unknown("no route to host".to_owned());
    let goal = Goal::Stop { nodes: names(&["n3"]) };
    assert!(!fixture.plan(&goal).is_converged());

    fixture.history.lost.insert("n3".to_owned(), fixture.spec.nodes[2].host.clone());
    let plan = fixture.plan(&goal);
    assert!(plan.is_converged() && plan.notes.len() == 1, "{plan:?}");
    let destroy = Goal::Destroy { cluster: fixture.spec.name.clone() };
    assert!(!fixture.plan(&destroy).is_converged());
}

#[test]
fn start_starts_only_stopped_nodes_and_restarts_nothing() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "stopped");
    fixture.edit("snapshot-count", "50000");
    let plan = fixture.plan(&Goal::Start { nodes: names(&["n1", "n2", "n3"]) });
    assert_eq!(steps(&plan), ["start n3", "wait until healthy: n3"]);
    assert!(plan.has(NoteKind::Drift), "{plan:?}");
}

#[test]
fn start_waits_for_an_unhealthy_node_whose_settings_are_outdated() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.edit("snapshot-count", "50000");
    let start = Goal::Start { nodes: names(&["n3"]) };
    assert!(fixture.plan(&start).is_converged());
    fixture.make_unhealthy("n3", "deadline exceeded");
    let plan = fixture.plan(&start);
    assert!(!plan.is_converged() && plan.has(NoteKind::Wait), "{plan:?}");
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn start_never_forms_a_cluster() {
    let fixture = PlanFixture::unformed(3);
    let plan = fixture.plan(&Goal::Start { nodes: names(&["n1", "n2", "n3"]) });
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "{plan:?}");
}

#[test]
fn start_of_old_nodes_does_not_mind_a_spec_that_apply_refuses() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "killed by SIGKILL");
    fixture.spec.nodes[0].advertise_peer_urls = vec!["http://127.0.0.1:9".to_owned()];
    let plan = fixture.plan(&Goal::Start { nodes: names(&["n1", "n2", "n3"]) });
    assert_eq!(steps(&plan)[0], "start n3");
    assert!(!plan.is_refused(), "{plan:?}");
}

#[test]
fn a_stopped_node_stays_down_until_the_operator_wants_it() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "stopped");
    fixture.history.stopped = names(&["n3"]);
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "{plan:?}");
}

/// Covers safety rule R11 (docs/internals/invariants.md).
#[test]
fn restart_is_done_once_another_process_runs() {
    let fixture = PlanFixture::healthy(3);
    let plan = fixture.plan(&restart("n1", Some(100)));
    assert_eq!(steps(&plan), ["move leadership from n1 to n2", "restart n1"]);
    assert!(fixture.plan(&restart("n1", Some(99))).is_converged());
    assert!(fixture.plan(&restart("n1", None)).is_converged());
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn restart_waits_for_other_unhealthy_nodes_but_not_for_its_own() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.make_unhealthy("n3", "deadline exceeded");
    assert!(fixture.plan(&restart("n2", Some(101))).steps.is_empty());
    assert_eq!(steps(&fixture.plan(&restart("n3", Some(102)))), ["restart n3"]);
}

#[test]
fn restart_starts_stopped_nodes_and_clears_a_crash_loop() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "stopped");
    let goal = restart("n3", None);
    assert_eq!(steps(&fixture.plan(&goal)), ["start n3", "wait until healthy: n3"]);
    let launch = fixture.launch("n3");
    fixture.observed_mut("n3").process =
        Fact::Known(Process::CrashLoop { launch, ended: "exit code 2".to_owned() });
    assert_eq!(steps(&fixture.plan(&goal)), ["start n3", "wait until healthy: n3"]);
}

#[test]
fn an_unknown_name_is_refused() {
    let fixture = PlanFixture::healthy(3);
    assert!(fixture.plan(&restart("n9", None)).is_refused());
}
