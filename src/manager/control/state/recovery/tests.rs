//! Tests of recovery entries in the control state.

use std::collections::BTreeSet;

use base::{Index, Term};
use lineage::{
    Attestation, Choice, Configuration, EntryId, Fence, FenceRequest, LogPosition, LogState, Loss,
    RecordState,
};
use spec::InitialState;
use uuid::Uuid;

use super::*;
use crate::{
    EventKind,
    entry::{ENTRY_VERSION, Entry},
    recovery::VoterLocation,
};

const CLUSTER: Uuid = Uuid::from_u128(7);

fn lineage(epoch: u64, nodes: &[&str]) -> Lineage {
    let urls = |node: &&str| ((*node).to_owned(), vec![format!("http://{node}:2380")]);
    Lineage {
        uuid: CLUSTER,
        token: format!("t-{epoch}"),
        epoch: Epoch::new(epoch),
        initial_state: InitialState::New,
        initial_cluster: nodes.iter().map(urls).collect(),
        incarnations: [].into(),
        joined: [].into(),
        left: [].into(),
        adopted: None,
    }
}

fn add(state: &mut ControlState, entry: Entry) -> Result<(), Rejected> {
    let version = ENTRY_VERSION;
    let envelope = Envelope {
        version,
        proposal: 1,
        process_nonce: 1,
        at_ms: 9,
        leader_term: None,
        requester: None,
        entry,
    };
    state.apply(&envelope)
}

fn step(state: &mut ControlState, entry: RecoveryEntry) -> Result<(), Rejected> {
    add(state, Entry::Recovery(entry))
}

const fn attempt(epoch: u64) -> Attempt {
    Attempt { epoch: Epoch::new(epoch), by: Uuid::from_u128(1) }
}

fn formed() -> ControlState {
    let mut state = ControlState::default();
    let lineage = lineage(1, &["n1", "n2", "n3"]);
    add(&mut state, Entry::LineagePrepared { lineage }).unwrap();
    add(&mut state, Entry::LineageFormed).unwrap();
    for node in ["n1", "n2", "n3"] {
        let (cluster, member) = state.lineage().unwrap().member(node).unwrap();
        add(&mut state, Entry::MemberSeen { node: node.into(), cluster, member }).unwrap();
    }
    state
}

fn request(state: &ControlState) -> RecoveryRequest {
    let voters = ["n1", "n2", "n3"].into_iter().map(|node| {
        let (_, member) = state.lineage().unwrap().member(node).unwrap();
        let peer_urls = vec![format!("http://{node}:2380")];
        (member, VoterLocation { node: node.into(), host: node.into(), peer_urls })
    });
    RecoveryRequest {
        cluster: CLUSTER,
        replaces: state.lineage().unwrap().epoch,
        why: "two disks are lost".into(),
        manual: false,
        loss_max: Some(10),
        voters: voters.collect(),
        confirmed: [].into(),
        restart_failed: true,
        addresses: Addresses::Unchanged,
        prepared: None,
        applies_users: false,
        trust: lineage::RecordTrust::Strict,
        etcd_version: None,
        snapshot: None,
    }
}

fn begin(state: &mut ControlState, epoch: u64) -> Result<(), Rejected> {
    let request = request(state);
    step(state, RecoveryEntry::Begin { attempt: attempt(epoch), request })
}

#[test]
fn no_generation_opens_before_its_image_is_verified() {
    let (mut state, attempt) = (formed(), attempt(2));
    begin(&mut state, 2).unwrap();
    let lineage = lineage(2, &["n1", "n2", "n3"]);
    let choice =
        Choice { lineage: lineage.identity(), seed: 1.into(), image_end: EntryId::default() };
    step(
        &mut state,
        RecoveryEntry::Chosen { attempt, choice, loss: Loss::None, is_adopted: false },
    )
    .unwrap();
    let (host, sha256) = (String::new(), String::new());
    let image = crate::recovery::Image {
        host,
        sha256,
        bytes: 1,
        revision: 1,
        is_unverified: true,
        clears_alarms: false,
    };
    let imaged = Entry::Recovery(RecoveryEntry::Imaged { attempt, image });
    add(&mut state, imaged).unwrap();
    let open = RecoveryEntry::Open { attempt, lineage };
    assert!(matches!(step(&mut state, open.clone()), Err(Rejected::NotNow(_))));
    step(&mut state, RecoveryEntry::Verified { attempt }).unwrap();
    step(&mut state, open).unwrap();
}

fn attestation(state: &ControlState, epoch: u64) -> Attestation {
    let fence_request =
        FenceRequest { cluster: CLUSTER, replaces: Epoch::new(1), attempt: attempt(epoch) };
    let last = EntryId { term: Term::new(1), index: Index::new(9) };
    Attestation {
        record: RecordState::Intact,
        fence: Fence::new(CLUSTER, Epoch::new(1)).promise(&fence_request).unwrap(),
        dir_lineage: Some(Epoch::new(1)),
        log: LogState::Intact(LogPosition { term: Term::new(1), commit: Index::new(9), last }),
        applied: Index::new(9),
        configurations: vec![Configuration {
            index: Index::new(3),
            term: Term::new(1),
            voters: request(state).voters.into_keys().collect(),
            learners: BTreeSet::new(),
        }],
        mark: None,
        reservation: None,
        saw_the_end: true,
        stock_voters: None,
    }
}

fn chosen(state: &mut ControlState, epoch: u64) -> Choice {
    let seed = *request(state).voters.keys().next().unwrap();
    let image_end = EntryId { term: Term::new(1), index: Index::new(9) };
    let choice = Choice { lineage: lineage(epoch, &["n1"]).identity(), seed, image_end };
    let (attempt, loss, is_adopted) = (attempt(epoch), Loss::None, false);
    step(state, RecoveryEntry::Chosen { attempt, choice: choice.clone(), loss, is_adopted })
        .unwrap();
    choice
}

fn refused(result: Result<(), Rejected>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn only_one_recovery_runs_at_a_time_and_no_epoch_is_reused() {
    let mut state = formed();
    assert!(refused(begin(&mut state, 1)).contains("epoch 1 was already used"));
    begin(&mut state, 4).unwrap();
    assert!(refused(begin(&mut state, 5)).contains("recovery 1 is in progress"));
    let reason = "why not".to_owned();
    step(&mut state, RecoveryEntry::Abort { attempt: attempt(4), reason }).unwrap();
    assert!(refused(begin(&mut state, 4)).contains("epoch 4 was already used"));
    assert!(state.has_abandoned(attempt(4)) && !state.has_abandoned(attempt(5)));
    begin(&mut state, 5).unwrap();
    assert!(!state.has_abandoned(attempt(5)), "it is in progress");
    assert_eq!((state.recoveries.len(), state.next_epoch()), (1, Epoch::new(6)));
    assert_eq!(ControlState::default().next_epoch(), Epoch::new(1));
    // Epochs used by another control group.
    state.apply_group_entry(&Entry::EpochUsed { epoch: 8 }).unwrap();
    state.apply_group_entry(&Entry::EpochUsed { epoch: 7 }).unwrap();
    assert_eq!(state.next_epoch(), Epoch::new(9));
}

/// Whichever of `Open` and `Abort` is committed first wins, regardless of the leader.
#[test]
fn after_abort_nothing_opens_and_after_open_nothing_aborts() {
    let mut state = formed();
    begin(&mut state, 2).unwrap();
    let open = |epoch: u64| RecoveryEntry::Open {
        attempt: attempt(epoch),
        lineage: lineage(epoch, &["n1", "n2"]),
    };
    let abort = |epoch: u64| RecoveryEntry::Abort { attempt: attempt(epoch), reason: "x".into() };
    assert!(
        refused(step(&mut state, open(2))).contains("in phase `gathering`"),
        "nothing is chosen"
    );
    chosen(&mut state, 2);
    step(&mut state, abort(2)).unwrap();
    assert!(refused(step(&mut state, open(2))).contains("not in progress"));
    assert_eq!(state.lineage().unwrap().epoch, Epoch::new(1));
    begin(&mut state, 3).unwrap();
    chosen(&mut state, 3);
    step(&mut state, open(3)).unwrap();
    assert!(refused(step(&mut state, abort(3))).contains("in phase `opened`"));
    assert_eq!(state.lineage().unwrap().epoch, Epoch::new(3));
    assert!(!state.has_abandoned(attempt(3)));
}

#[test]
fn a_report_applies_only_to_its_attempt_and_survives_unreachability() {
    let mut state = formed();
    begin(&mut state, 2).unwrap();
    let member = *request(&state).voters.keys().next().unwrap();
    let report = Box::new(attestation(&state, 2));
    let attested = |epoch| RecoveryEntry::Attested {
        attempt: attempt(epoch),
        member,
        attestation: report.clone(),
    };
    let unreachable =
        || RecoveryEntry::Unreachable { attempt: attempt(2), member, reason: "late".into() };
    step(&mut state, unreachable()).unwrap();
    assert!(refused(step(&mut state, attested(1))).contains("not in progress"));
    step(&mut state, attested(2)).unwrap();
    step(&mut state, unreachable()).unwrap();
    let recovery = state.recovery.as_ref().unwrap();
    assert!(matches!(recovery.evidence().class(member), Class::Live(_)));
    let reported: Vec<&str> =
        recovery.timeline.iter().map(|reported| reported.text.as_str()).collect();
    assert_eq!(reported.len(), 3, "{reported:?}");
    assert!(reported[2].contains("is stopped and fenced:"), "{reported:?}");
    chosen(&mut state, 2);
    assert!(refused(step(&mut state, attested(2))).contains("in phase `chosen`"));
}

/// The old member ID stays on record, so that the old directory is archived instead of reused.
#[test]
fn a_new_generation_resets_only_its_own_nodes_member_ids() {
    let mut state = formed();
    begin(&mut state, 2).unwrap();
    chosen(&mut state, 2);
    let lineage = lineage(2, &["n1", "n2"]);
    step(&mut state, RecoveryEntry::Open { attempt: attempt(2), lineage }).unwrap();
    let known = |state: &ControlState, node: &str| state.node(node).and_then(NodeRecord::member);
    assert_eq!((known(&state, "n1"), known(&state, "n2")), (None, None));
    assert!(known(&state, "n3").is_some());
    let lineage = state.lineage().unwrap();
    assert_eq!(lineage.initial_state, InitialState::Existing, "R2");
    assert_eq!(lineage.member("n3"), None);
    let over = RecoveryEntry::Closed { attempt: attempt(2), text: "it serves".into() };
    step(&mut state, over).unwrap();
    assert_eq!(state.recovery, None);
    let recovery = state.recovery_of(1).unwrap();
    assert_eq!((recovery.phase, recovery.ended_ms), (Phase::Closed, Some(9)));
    let text = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<ControlState>(&text).unwrap(), state, "a snapshot holds it");
    assert!(
        state.events.iter().any(|event| event.kind == EventKind::Recovery),
        "the journal records it"
    );
}

#[test]
fn a_confirmation_comes_with_the_voters_of_the_managers_record() {
    let mut state = formed();
    let mut request = request(&state);
    let member: MemberId = *request.voters.keys().next().unwrap();
    request.confirmed.insert(member);
    step(&mut state, RecoveryEntry::Begin { attempt: attempt(2), request }).unwrap();
    let evidence = state.recovery.as_ref().unwrap().evidence();
    assert_eq!(evidence.class(member), Class::Fenced);
    assert_eq!(evidence.listed.unwrap().voters.len(), 3);
}

#[test]
fn only_a_restore_from_a_backup_clears_awaits_restore() {
    let mut state = ControlState::default();
    let prepared = Entry::LineagePrepared { lineage: lineage(1, &["n1", "n2", "n3"]) };
    for entry in [Entry::RestoreAwaited, prepared, Entry::LineageFormed, Entry::RestoreAwaited] {
        add(&mut state, entry).unwrap();
    }
    let of_a_log = EntryId { term: Term::new(1), index: Index::new(9) };
    for (epoch, image_end, serves) in [(2, of_a_log, false), (3, EntryId::default(), true)] {
        begin(&mut state, epoch).unwrap();
        assert!(refused(add(&mut state, Entry::RestoreAwaited)).contains("is in progress"));
        let (attempt, lineage) = (attempt(epoch), lineage(epoch, &["n1", "n2", "n3"]));
        let choice = Choice { lineage: lineage.identity(), seed: MemberId::new(1), image_end };
        let (loss, is_adopted) = (Loss::Unknown, false);
        step(&mut state, RecoveryEntry::Chosen { attempt, choice, loss, is_adopted }).unwrap();
        assert_eq!(state.serving_lineage(), None, "it may still be given up");
        step(&mut state, RecoveryEntry::Open { attempt, lineage }).unwrap();
        assert_eq!(state.serving_lineage().is_some(), serves, "epoch {epoch}");
        step(&mut state, RecoveryEntry::Closed { attempt, text: String::new() }).unwrap();
    }
    assert!(refused(add(&mut state, Entry::RestoreAwaited)).contains("already exists"));
}

#[test]
fn a_cluster_whose_nodes_may_have_served_awaits_no_restore() {
    let mut state = ControlState::default();
    add(&mut state, Entry::LineagePrepared { lineage: lineage(1, &["n1"]) }).unwrap();
    add(&mut state, Entry::LineageStarted).unwrap();
    assert_eq!(add(&mut state, Entry::RestoreAwaited), Err(Rejected::AlreadyFormed(CLUSTER)));
}

#[test]
fn intact_logs_are_replaced_only_for_new_addresses_and_with_every_report_r1() {
    let state = formed();
    let replaces = |addresses, reports: usize| {
        let request = RecoveryRequest { addresses, ..request(&state) };
        let report = || VoterReport::Attested(Box::new(attestation(&state, 2)));
        let reports = request.voters.keys().take(reports).map(|it| (*it, report())).collect();
        let verdict = request.decide(&crate::recovery::evidence(&request, attempt(2), reports));
        matches!(verdict, lineage::RecoveryVerdict::Choose { .. })
    };
    assert!(replaces(Addresses::Changed, 3));
    assert!(!replaces(Addresses::Changed, 2));
    assert!(!replaces(Addresses::Unchanged, 3));
}
