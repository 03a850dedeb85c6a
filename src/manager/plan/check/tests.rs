//! For each safety rule, a plan that violates it.

use super::*;
use crate::{
    action::{Step, Tolerance},
    fixture::PlanFixture,
    observation::DataDir,
};

fn plan_of(actions: Vec<Action>) -> Plan {
    let tolerance = Tolerance { before: 1, during: 0, after: 1, full: 1 };
    let step = |action| Step { action, reason: "test".to_owned(), tolerance };
    Plan { steps: actions.into_iter().map(step).collect(), notes: Vec::new() }
}

const NONE: [u8; 0] = [];

fn start(node: &str) -> Action {
    Action::StartNode { node: node.to_owned() }
}

fn stop(node: &str) -> Action {
    Action::StopNode { node: node.to_owned() }
}

fn restart(node: &str) -> Action {
    Action::RestartNode { node: node.to_owned(), changes: Vec::new(), soak_ms: None }
}

fn bootstrap(fixture: &PlanFixture) -> Action {
    Action::Bootstrap { nodes: fixture.names() }
}

/// Numbers of the rules that the plan breaks.
fn broken(fixture: &PlanFixture, actions: Vec<Action>) -> Vec<u8> {
    let notes = check(&plan_of(actions), &fixture.spec, &fixture.observation, &fixture.history);
    assert!(notes.iter().all(|note| note.kind == NoteKind::Refused));
    notes.iter().filter_map(|note| note.rule).map(|rule| rule.0).collect()
}

#[test]
fn a_valid_plan_violates_no_rule() {
    let hand_over = Action::MoveLeader { from: "n1".to_owned(), to: "n2".to_owned() };
    let fixture = PlanFixture::healthy(3);
    let rolling = vec![restart("n2"), restart("n3"), hand_over, restart("n1")];
    assert_eq!(broken(&fixture, rolling), NONE);
    assert_eq!(broken(&fixture, vec![stop("n2"), stop("n3"), stop("n1")]), NONE);
    let fixture = PlanFixture::unformed(3);
    assert_eq!(broken(&fixture, vec![bootstrap(&fixture)]), NONE);
}

/// Covers safety rule R1 (docs/internals/invariants.md).
#[test]
fn no_bootstrap_while_a_cluster_responds() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.observation.members = Fact::Known(Vec::new());
    assert_eq!(broken(&fixture, vec![bootstrap(&fixture)]), [1]);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn no_bootstrap_once_the_cluster_was_formed() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.history.lineage = PlanFixture::healthy(3).history.lineage;
    assert_eq!(broken(&fixture, vec![bootstrap(&fixture)]), [2]);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn no_bootstrap_of_some_nodes_or_with_a_dir_that_is_not_known_to_be_empty() {
    let mut fixture = PlanFixture::unformed(3);
    let some = Action::Bootstrap { nodes: vec!["n1".to_owned(), "n2".to_owned()] };
    assert_eq!(broken(&fixture, vec![some]), [2]);
    fixture.observed_mut("n3").process = Fact::Unknown("its shim does not answer".to_owned());
    assert_eq!(broken(&fixture, vec![bootstrap(&fixture)]), [2]);
}

fn remove(fixture: &PlanFixture, node: &str) -> Action {
    let (_, member) = fixture.identity(node);
    Action::RemoveMember { node: node.to_owned(), member: member.to_string() }
}

fn add(node: &str) -> Action {
    Action::AddLearner { node: node.to_owned(), peer_urls: vec!["http://127.0.0.1:9".to_owned()] }
}

fn archive(node: &str) -> Action {
    Action::Archive { node: node.to_owned() }
}

fn promote(node: &str) -> Action {
    Action::Promote { node: node.to_owned() }
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn a_members_data_is_not_archived() {
    let mut fixture = PlanFixture::healthy(3);
    assert_eq!(broken(&fixture, vec![archive("n3")]), [4]);
    assert_eq!(broken(&fixture, vec![remove(&fixture, "n3"), archive("n3")]), NONE);
    fixture.observation.members = Fact::Unknown("nobody answers".to_owned());
    assert_eq!(broken(&fixture, vec![archive("n3")]), [4], "its removal is unconfirmed");
}

fn archived(node: &str) -> Action {
    Action::Archived { node: node.to_owned() }
}

/// Covers safety rules R2 and R4 (docs/internals/invariants.md).
#[test]
fn destroy_archives_only_a_whole_stopped_cluster() {
    let mut fixture = PlanFixture::healthy(2);
    let all = || vec![archived("n1"), archived("n2"), Action::EndLineage];
    assert_eq!(broken(&fixture, all()), [4, 4, 4], "both run, and they answer");
    for name in ["n1", "n2"] {
        fixture.down(name, "stopped");
    }
    assert_eq!(broken(&fixture, all()), [4], "a member still responds");
    fixture.observation.members = Fact::Unknown("nobody answers".to_owned());
    assert_eq!(broken(&fixture, all()), NONE);
    assert_eq!(broken(&fixture, vec![archived("n1"), Action::EndLineage]), [2], "n2 is left");
    assert_eq!(
        broken(&fixture, vec![archived("n1"), Action::EndLineage, archived("n2")]),
        [2],
        "not the last step"
    );
    let start = Action::StartNode { node: "n2".to_owned() };
    assert_eq!(broken(&fixture, vec![archived("n1"), start]), [2], "a start in the same plan");
    fixture.observed_mut("n1").data_dir = Fact::Known(DataDir::Foreign);
    assert_eq!(broken(&fixture, all()), [4], "not its own");
    fixture.observed_mut("n1").data_dir = Fact::Unknown("input/output error".to_owned());
    assert_eq!(broken(&fixture, all()), [4]);
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn no_membership_change_with_an_unhealthy_voter_or_another_change() {
    let mut fixture = PlanFixture::healthy(3);
    assert_eq!(broken(&fixture, vec![add("n4"), promote("n4"), add("n5")]), NONE);
    assert_eq!(broken(&fixture, vec![add("n4"), add("n5")]), [5]);
    fixture.make_unhealthy("n3", "deadline exceeded");
    assert_eq!(broken(&fixture, vec![add("n4")]), [5]);
    assert_eq!(broken(&fixture, vec![remove(&fixture, "n2")]), [5, 6]);
    assert_eq!(broken(&fixture, vec![remove(&fixture, "n3")]), NONE, "it is the ill one");
    let mut five = PlanFixture::healthy(5);
    five.make_unhealthy("n3", "deadline exceeded");
    five.make_unhealthy("n4", "deadline exceeded");
    assert_eq!(broken(&five, vec![remove(&five, "n3"), remove(&five, "n4"), add("n6")]), NONE);
    assert_eq!(broken(&five, vec![remove(&five, "n3"), add("n6")]), [5]);
    let moved = |node: &str| Action::UpdateMember {
        node: node.to_owned(),
        member: fixture.identity(node).1.to_string(),
        peer_urls: vec!["http://127.0.0.1:9".to_owned()],
    };
    assert_eq!(broken(&fixture, vec![moved("n2")]), [5]);
}

/// Covers safety rule R6 (docs/internals/invariants.md).
#[test]
fn no_removal_below_a_quorum() {
    let mut fixture = PlanFixture::healthy(5);
    for node in ["n3", "n4", "n5"] {
        fixture.make_unhealthy(node, "deadline exceeded");
    }
    assert_eq!(broken(&fixture, vec![remove(&fixture, "n3")]), [6]);
    let fixture = PlanFixture::healthy(3);
    assert_eq!(broken(&fixture, vec![remove(&fixture, "n3"), remove(&fixture, "n2")]), NONE);
    assert_eq!(
        broken(
            &fixture,
            vec![remove(&fixture, "n3"), remove(&fixture, "n2"), remove(&fixture, "n1")]
        ),
        [6]
    );
}

/// Covers safety rule R3 (docs/internals/invariants.md).
#[test]
fn no_start_on_a_foreign_or_damaged_directory() {
    for dir in [
        Fact::Known(DataDir::Foreign),
        Fact::Known(DataDir::Damaged),
        Fact::Known(DataDir::Formed { cluster: 1.into(), member: 2.into() }),
        Fact::Unknown("unreadable".to_owned()),
    ] {
        let mut fixture = PlanFixture::healthy(3);
        fixture.down("n2", "exit code 1");
        fixture.observed_mut("n2").data_dir = dir;
        assert_eq!(broken(&fixture, vec![start("n2")]), [3]);
    }
}

/// Covers safety rules R5 and R11 (docs/internals/invariants.md).
#[test]
fn no_restart_of_a_healthy_member_while_another_is_unhealthy() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.make_unhealthy("n3", "deadline exceeded");
    assert_eq!(broken(&fixture, vec![restart("n2")]), [5, 11]);
    assert_eq!(broken(&fixture, vec![restart("n3")]), NONE);
}

/// Covers safety rule R10 (docs/internals/invariants.md).
#[test]
fn a_stop_plan_must_not_start_nodes() {
    let fixture = PlanFixture::healthy(3);
    assert_eq!(broken(&fixture, vec![stop("n3"), start("n2")]), [10]);
}

/// Covers safety rule R11 (docs/internals/invariants.md).
#[test]
fn no_stop_or_restart_of_a_leader_that_was_not_asked_to_hand_over() {
    let fixture = PlanFixture::healthy(3);
    assert_eq!(broken(&fixture, vec![restart("n1")]), [11]);
    assert_eq!(broken(&fixture, vec![stop("n1")]), [11]);
    assert_eq!(broken(&PlanFixture::healthy(1), vec![restart("n1")]), NONE);
}

/// Covers safety rule R13 (docs/internals/invariants.md).
#[test]
fn no_start_by_an_unreadable_record() {
    let mut fixture = PlanFixture::unformed(3);
    fixture.history.lineage = Fact::Unknown("checksum".to_owned());
    assert_eq!(broken(&fixture, vec![start("n1")]), [13]);
    assert!(broken(&fixture, vec![bootstrap(&fixture)]).contains(&2));
}

/// Covers safety rule R14 (docs/internals/invariants.md).
#[test]
fn no_stop_of_a_process_in_an_unknown_state() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.observed_mut("n2").process = Fact::Unknown("its shim does not answer".to_owned());
    assert_eq!(broken(&fixture, vec![restart("n2")]), [14]);
}

/// Covers safety rule R17 (docs/internals/invariants.md).
#[test]
fn no_start_of_a_lost_disk() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "exit code 1");
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    assert_eq!(broken(&fixture, vec![start("n2")]), [17]);
}

/// Changes a node's data directory in the spec, and returns the matching move.
fn to_be_moved(fixture: &mut PlanFixture, node: &str) -> Action {
    let paths = |root: &str| DataPaths { data_dir: format!("{root}/{node}").into(), wal_dir: None };
    let relocation = spec::Relocation { from: paths("/srv"), to: paths("/new") };
    let desired = fixture.spec.nodes.iter_mut().find(|it| it.name == node).expect("a node");
    desired.data_dir.clone_from(&relocation.to.data_dir);
    fixture.observed_mut(node).target = Some(Fact::Known(MoveTarget::Free));
    Action::MoveData { node: node.to_owned(), relocation, changes: Vec::new(), soak_ms: None }
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn no_move_onto_existing_files_or_from_the_wrong_source() {
    use crate::observation::MoveTarget;
    let mut fixture = PlanFixture::healthy(3);
    let lawful = to_be_moved(&mut fixture, "n3");
    assert_eq!(broken(&fixture, vec![lawful.clone()]), NONE);
    let taken = Some(Fact::Known(MoveTarget::Taken("it is there".to_owned())));
    for target in [taken, Some(Fact::Unknown("EIO".to_owned())), None] {
        fixture.observed_mut("n3").target = target;
        assert_eq!(broken(&fixture, vec![lawful.clone()]), [4]);
    }
    fixture.observed_mut("n3").target = Some(Fact::Known(MoveTarget::Free));
    let Action::MoveData { node, relocation, .. } = lawful else { panic!("a move") };
    let other = |relocation| {
        vec![Action::MoveData { node: node.clone(), relocation, changes: vec![], soak_ms: None }]
    };
    assert_eq!(broken(&fixture, other(relocation.reversed())), [4]);
    let mut elsewhere = relocation.clone();
    elsewhere.from.data_dir = "/else".into();
    assert_eq!(broken(&fixture, other(elsewhere)), [4]);
    // An unfinished move can only be completed.
    fixture.down("n3", "stopped");
    let record = fixture.history.nodes.get_mut("n3").expect("a record");
    record.moving = Some(relocation.clone());
    assert_eq!(broken(&fixture, other(relocation.clone())), NONE);
    assert_eq!(broken(&fixture, other(relocation.reversed())), [4]);
}

/// Covers safety rule R17 (docs/internals/invariants.md).
#[test]
fn no_start_in_one_directory_while_the_data_is_in_another() {
    let mut fixture = PlanFixture::healthy(3);
    let lawful = to_be_moved(&mut fixture, "n3");
    assert_eq!(broken(&fixture, vec![restart("n3")]), [17]);
    fixture.down("n3", "stopped");
    assert_eq!(broken(&fixture, vec![start("n3")]), [17]);
    assert_eq!(broken(&fixture, vec![lawful]), NONE);
}

/// Covers safety rules R5 and R11 (docs/internals/invariants.md).
#[test]
fn a_move_of_data_is_a_restart() {
    let mut fixture = PlanFixture::healthy(3);
    let leader = to_be_moved(&mut fixture, "n1");
    assert_eq!(broken(&fixture, vec![leader]), [11]);
    let mut fixture = PlanFixture::healthy(3);
    let healthy = to_be_moved(&mut fixture, "n2");
    fixture.make_unhealthy("n3", "deadline exceeded");
    assert_eq!(broken(&fixture, vec![healthy]), [5, 11]);
}
