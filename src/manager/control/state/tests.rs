//! Tests of the fold: compare-and-set of the spec, bootstrap phases, membership and serialization.

use base::Epoch;
use spec::InitialState;
use uuid::Uuid;

use super::{agents::AgentRecord, *};
use crate::entry::{GoalOutcome, Task};

fn envelope(entry: Entry) -> Envelope {
    Envelope {
        version: ENTRY_VERSION,
        proposal: 1,
        process_nonce: 1,
        at_ms: 0,
        leader_term: None,
        requester: None,
        entry,
    }
}

fn spec(base: u64, text: &str) -> Entry {
    Entry::Spec { base, text: text.into(), digest: "d".into(), source: "/c.toml".into(), needs: 1 }
}

fn lineage() -> Lineage {
    Lineage {
        uuid: Uuid::from_u128(7),
        token: "t".into(),
        epoch: Epoch::new(1),
        initial_state: InitialState::New,
        initial_cluster: vec![("n1".into(), vec!["http://127.0.0.1:1".into()])],
        incarnations: [].into(),
        joined: [].into(),
        left: [].into(),
        adopted: None,
    }
}

fn fold(entries: &[Entry]) -> ControlState {
    let mut state = ControlState::default();
    for entry in entries {
        drop(state.apply(&envelope(entry.clone())));
    }
    state
}

#[test]
fn an_edit_of_an_old_spec_is_rejected() {
    let mut state = fold(&[spec(0, "one"), spec(1, "two")]);
    let rejected = state.apply(&envelope(spec(1, "stale"))).unwrap_err();
    assert_eq!(rejected, Rejected::SpecChanged { base: 1, actual: 2 });
    assert_eq!(state.spec.unwrap().text, "two");
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn a_formed_generation_is_permanently_in_state_existing() {
    let prepared = Entry::LineagePrepared { lineage: lineage() };
    let mut state = fold(&[prepared.clone(), Entry::LineageStarted, Entry::LineageFormed]);
    assert_eq!(state.lineage().unwrap().initial_state, InitialState::Existing);
    let again = state.apply(&envelope(prepared)).unwrap_err();
    assert_eq!(again, Rejected::AlreadyFormed(Uuid::from_u128(7)));
    state.apply(&envelope(Entry::LineageStarted)).unwrap();
    assert_eq!(state.lineage.as_ref().unwrap().phase, BootstrapPhase::Formed);
    assert_eq!(state.lineage().unwrap().initial_state, InitialState::Existing);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn an_aborted_bootstrap_is_replaced_by_a_higher_epoch_only() {
    let mut state = fold(&[Entry::LineagePrepared { lineage: lineage() }, Entry::LineageStarted]);
    let again = state.apply(&envelope(Entry::LineagePrepared { lineage: lineage() }));
    assert_eq!(again.unwrap_err(), Rejected::EpochUsed(Epoch::new(1)));
    let next = Lineage { epoch: Epoch::new(2), ..lineage() };
    state.apply(&envelope(Entry::LineagePrepared { lineage: next })).unwrap();
    assert_eq!(state.lineage.unwrap().phase, BootstrapPhase::Prepared);
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn a_bootstrap_does_not_advance_without_a_prepared_generation() {
    for entry in [Entry::LineageStarted, Entry::LineageFormed] {
        let rejected = ControlState::default().apply(&envelope(entry)).unwrap_err();
        assert_eq!(rejected, Rejected::NotPrepared);
    }
}

#[test]
fn a_created_cluster_is_released_only_by_an_ejection_and_only_when_idle() {
    let mut state = fold(&[
        spec(0, "one"),
        Entry::LineagePrepared { lineage: lineage() },
        Entry::LineageStarted,
        Entry::LineageFormed,
        Entry::Paused { reason: "eject".into() },
    ]);
    let ejected = envelope(Entry::Ejected { cluster: "c".into() });
    assert!(state.apply(&envelope(Entry::Released { cluster: "c".into() })).is_err());
    state.goal = Some(Goal::Stop { nodes: [].into() });
    assert!(state.apply(&ejected).is_err());
    state.goal = None;
    state.apply(&ejected).unwrap();
    assert!(state.is_released() && state.is_ejected() && state.paused.is_none());
}

#[test]
fn an_entry_of_a_newer_build_is_rejected() {
    let newer = Envelope { version: ENTRY_VERSION + 1, ..envelope(Entry::LineageFormed) };
    let mut state = ControlState::default();
    assert_eq!(state.apply(&newer).unwrap_err(), Rejected::TooNew(ENTRY_VERSION + 1));
    assert_eq!(state, ControlState::default());
}

#[test]
fn a_settled_goal_is_cleared_and_its_outcome_kept() {
    let settled = Entry::Settled {
        outcome: GoalOutcome::Interrupted,
        reason: "interrupted".into(),
        rolled_back: None,
    };
    let state = fold(&[Entry::Goal(Goal::Converge(Default::default())), settled]);
    assert_eq!(state.goal, None);
    assert_eq!(state.settled.unwrap().outcome, GoalOutcome::Interrupted);
}

#[test]
fn state_and_entries_round_trip_through_json() {
    let entries = [
        spec(0, "one"),
        Entry::Goal(Goal::Stop { nodes: ["n1".to_owned()].into() }),
        Entry::LineagePrepared { lineage: lineage() },
        Entry::Intent { step: "start n1".into(), reason: String::new(), direct: false },
        Entry::Outcome { done: true, text: "pid 3".into() },
        Entry::MemberSeen { node: "n1".into(), cluster: 5.into(), member: u64::MAX.into() },
        started("n1", "/d"),
        Entry::Event { node: "n1".into(), text: "ended".into(), restarts: 2, ended_run: Some(4) },
    ];
    for entry in &entries {
        let written = serde_json::to_vec(&envelope(entry.clone())).unwrap();
        let read: Envelope = serde_json::from_slice(&written).unwrap();
        assert_eq!(&read.entry, entry);
    }
    let state = fold(&entries);
    let written = serde_json::to_vec(&state).unwrap();
    assert_eq!(serde_json::from_slice::<ControlState>(&written).unwrap(), state);
    assert_eq!(state.node("n1").unwrap().member(), Some((5.into(), u64::MAX.into())));
}

#[test]
fn the_journal_keeps_the_newest_lines_only() {
    let mut state = ControlState::default();
    for number in 0..(JOURNAL_MAX + 5) {
        let text = number.to_string();
        let event = Entry::Event { node: String::new(), text, restarts: 0, ended_run: None };
        state.apply(&envelope(event)).unwrap();
    }
    assert_eq!(state.journal.len(), JOURNAL_MAX);
    assert_eq!(state.journal.back().unwrap().text, (JOURNAL_MAX + 4).to_string());
}

#[test]
fn a_stopped_node_stays_stopped_until_a_goal_includes_it() {
    let stop = task_entry("n1", Task::Stop { for_good: true });
    let mut state = fold(&[stop, started("n2", "/d")]);
    assert_eq!(state.stopped(), ["n1".to_owned()].into());
    let other = Goal::Start { nodes: ["n2".to_owned()].into() };
    state.apply(&envelope(Entry::Goal(other))).unwrap();
    assert_eq!(state.stopped(), ["n1".to_owned()].into());
    state.apply(&envelope(Entry::Goal(Goal::Converge(Default::default())))).unwrap();
    assert!(state.stopped().is_empty());
    assert!(state.is_desired("n2") && !state.is_desired("n1"));
}

fn formed() -> Vec<Entry> {
    vec![
        Entry::LineagePrepared { lineage: lineage() },
        Entry::LineageStarted,
        Entry::LineageFormed,
        Entry::MemberSeen { node: "n1".into(), cluster: 1.into(), member: 2.into() },
    ]
}

fn joined(node: &str, member: u64) -> Entry {
    let initial_cluster = vec![(node.to_owned(), vec!["http://127.0.0.1:2".to_owned()])];
    Entry::Joined { node: node.into(), member: member.into(), incarnation: 1, initial_cluster }
}

#[test]
fn a_node_that_joined_has_its_own_id_and_votes_once_promoted() {
    let mut state = fold(&formed());
    state.apply(&envelope(joined("n2", 7))).unwrap();
    let lineage = state.lineage().unwrap();
    assert_eq!(lineage.member("n2").unwrap().1.get(), 7);
    assert_eq!((lineage.members().count(), lineage.voters()), (2, 1));
    assert_eq!(lineage.initial_cluster_of("n2")[0].0, "n2");
    state.apply(&envelope(Entry::Promoted { node: "n2".into() })).unwrap();
    assert_eq!(state.lineage().unwrap().voters(), 2);
}

/// R17: a node never reuses the ID of a member that left.
#[test]
fn a_removed_members_id_is_never_reused() {
    let mut state = fold(&formed());
    let left = Entry::Left { node: "n1".into(), archived: Some("/archive/n1".into()) };
    state.apply(&envelope(left)).unwrap();
    assert_eq!(state.lineage().unwrap().member("n1"), None);
    assert_eq!(state.node("n1").unwrap().member(), None);
    assert_eq!(state.lineage().unwrap().members().count(), 0);
    state.apply(&envelope(joined("n1", 9))).unwrap();
    assert_eq!(state.lineage().unwrap().member("n1").unwrap().1.get(), 9);
    let text = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<ControlState>(&text).unwrap(), state);
}

#[test]
fn data_on_an_unreachable_host_is_not_reported_as_archived() {
    let text = |path| lineage::describe_archive(Some(path));
    assert!(text("/archive/n1").starts_with("data archived in /archive/n1"));
    assert!(text("/data/n1 on h1, which is unreachable").starts_with("data not archived"));
}

/// R13: loading such a state would drop the fields that this build does not know.
#[test]
fn a_state_that_holds_entries_of_a_newer_build_is_not_read() {
    let mut state = ControlState { entry_version: 1, ..fold(&formed()) };
    let paused = Envelope { version: 3, ..envelope(Entry::Paused { reason: String::new() }) };
    state.apply(&paused).unwrap();
    assert_eq!(state.entry_version, 3, "it counts them");
    let snapshot = |state: &ControlState| wire::raftpb::Snapshot {
        data: Some(serde_json::to_vec(state).unwrap().into()),
        metadata: Default::default(),
    };
    assert_eq!(crate::fold::state_of(&snapshot(&state)).unwrap(), state);
    let newer = ControlState { entry_version: ENTRY_VERSION + 1, ..state };
    let error = crate::fold::state_of(&snapshot(&newer)).unwrap_err().to_string();
    assert!(error.contains("Install the newer version on this host"), "{error}");
}

#[test]
fn an_agent_that_does_not_understand_an_entry_is_named_with_its_build() {
    let agent = |host: &str, build: &str, entry_version| AgentRecord {
        host: host.to_owned(),
        build: build.to_owned(),
        entry_version,
        ..AgentRecord::default()
    };
    let agents =
        [(1, agent("a", "1.2.0", 19)), (2, agent("b", "2.0.0", 21)), (3, agent("c", "", 0))];
    let mut group = GroupRecord { agents: agents.into(), ..GroupRecord::default() };
    assert!(group.understands(20) && !group.is_reported());
    assert_eq!([1, 2, 3, 4].map(|it| group.may_be_too_old(it)), [true, false, true, true]);
    assert_eq!(group.lacking(21), ["a (1.2.0)", "c (build unknown)"]);
    group.agents.remove(&1);
    group.agents.remove(&3);
    assert!(group.understands(21) && group.is_reported());
}

/// Covers safety rule R2 (docs/internals/invariants.md).
#[test]
fn no_node_joins_a_cluster_that_has_not_formed() {
    let mut state = fold(&formed()[..2]);
    assert_eq!(state.apply(&envelope(joined("n2", 7))).unwrap_err(), Rejected::NotFormed);
}

/// R17: a move stays pending until it completes, is known not to have started, or the node starts
/// without it.
#[test]
fn a_data_move_stays_pending_until_resolved() {
    let path = |root: &str| DataPaths { data_dir: format!("{root}/n1").into(), wal_dir: None };
    let relocation = Relocation { from: path("/old"), to: path("/new") };
    let task = Task::Move { relocation, label: "n1-moved".into() };
    let task_entry = |task| task_entry("n1", task);
    let end = |state: &mut ControlState, done, untouched| {
        let id = state.tasks["n1"].id;
        let (node, text) = ("n1".into(), "so".into());
        state.apply(&envelope(Entry::TaskDone { node, id, done, text, untouched })).unwrap();
        let record = state.node("n1").unwrap();
        (record.paths(), record.moving.is_some())
    };
    let mut state = fold(&[started("n1", "/old/n1"), task_entry(task.clone())]);
    assert_eq!(end(&mut state, false, false), (Some(path("/old")), true), "it may be anywhere");
    state.apply(&envelope(task_entry(task.clone()))).unwrap();
    assert_eq!(end(&mut state, false, true), (Some(path("/old")), false), "not started");
    state.apply(&envelope(task_entry(task.clone()))).unwrap();
    assert_eq!(end(&mut state, true, false), (Some(path("/new")), false));
    let state = fold(&[started("n1", "/old/n1"), task_entry(task), started("n1", "/old/n1")]);
    assert!(state.node("n1").unwrap().moving.is_none());
}

fn task_entry(node: &str, task: Task) -> Entry {
    Entry::Task { node: node.into(), host: String::new(), task }
}

fn started(node: &str, data_dir: &str) -> Entry {
    let data_dir = data_dir.into();
    task_entry(node, Task::Start { data_dir, wal_dir: None, epoch: 1, launch: None })
}

#[test]
fn only_one_of_two_simultaneous_hung_restarts_takes_effect_r11() {
    let mut state = ControlState::default();
    let restart = |node: &str| envelope(Entry::HungRestart { node: node.into(), checked_at: 0 });
    state.apply(&restart("n1")).unwrap();
    state.apply(&restart("n2")).unwrap_err();
    assert_eq!(state.hung_restarts_ms.len(), 1);
}
