//! Membership changes: growing, shrinking, replacing and moving members. Plans are compared with
//! snapshots.

use base::MemberId;
use golden::assert_golden;

use crate::{
    action::NoteKind,
    fixture::{PlanFixture, spec, steps},
    observation::{DataDir, Fact, Process, Storage},
    render,
};

fn keep(story: &str, fixture: &PlanFixture) {
    assert_golden(&format!("expect/{story}.txt"), &render::text(&fixture.converge()));
}

/// Changes the spec to `count` nodes.
pub(crate) fn resize(fixture: &mut PlanFixture, count: usize) {
    fixture.spec = spec(count, "");
    for fresh in PlanFixture::unformed(count).observation.nodes {
        if fixture.observation.node(&fresh.name).is_none() {
            fixture.observation.nodes.push(fresh);
        }
    }
}

#[test]
fn a_node_that_missed_a_recovery_is_archived_once_the_spec_drops_it_r4() {
    let mut before = PlanFixture::healthy(4);
    before.down("n4", "stopped");
    before.observed_mut("n4").data_dir = Fact::Known(DataDir::Stale);
    let mut fixture = PlanFixture::healthy(3);
    fixture.history.nodes.insert("n4".to_owned(), before.history.nodes["n4"].clone());
    assert!(fixture.converge().steps.is_empty(), "its host does not answer");
    fixture.observation.nodes.push(before.observed_mut("n4").clone());
    assert_eq!(steps(&fixture.converge()), ["archive the data of n4"]);
    fixture.observed_mut("n4").data_dir = Fact::Unknown("permission denied".to_owned());
    assert!(fixture.converge().steps.is_empty(), "the data is not known to be replaced");
}

/// R6: a node never joins as a voter.
#[test]
fn a_new_node_joins_as_a_learner_and_gets_its_vote_later() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    keep("member_added", &fixture);
    let mut fixture = PlanFixture::healthy(1);
    resize(&mut fixture, 3);
    keep("grow_from_one", &fixture);
}

/// Peers use the URLs in the member list, so it must be updated even if the node was stopped or
/// already uses the new ones.
#[test]
fn peer_urls_are_updated_even_if_the_node_was_down() {
    let moved = |fixture: &mut PlanFixture| {
        let urls = vec!["http://127.0.0.1:32381".to_owned()];
        fixture.spec.nodes[2].advertise_peer_urls = urls;
    };
    let reported = "move the peer URLs of n3 to http://127.0.0.1:32381";
    let mut fixture = PlanFixture::healthy(3);
    moved(&mut fixture);
    fixture.run("n3");
    assert_eq!(steps(&fixture.converge()), [reported], "it serves them already");
    fixture.make_unhealthy("n3", "its process does not run");
    fixture.observed_mut("n3").process = Fact::Known(Process::Stopped { ended: None });
    assert_eq!(steps(&fixture.converge())[..2], [reported, "start n3"]);
    fixture.make_unhealthy("n2", "deadline exceeded");
    assert_eq!(steps(&fixture.converge())[0], "start n3", "R5: a start waits for no other node");
}

#[test]
fn a_node_that_cannot_restart_is_skipped() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec = spec(3, "[defaults.flags]\nsnapshot-count = 5000\n");
    fixture.observed_mut("n2").bad_certificates = Some("its certificates have expired".to_owned());
    let plan = fixture.converge();
    let restarted = steps(&plan).into_iter().filter(|step| step.starts_with("restart")).count();
    assert!(restarted == 2 && plan.has(NoteKind::Blocked) && !plan.is_refused(), "{plan:?}");
    fixture.down("n2", "exit code 1");
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Blocked), "not tried in vain: {plan:?}");
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec = spec(3, "[defaults.flags]\nsnapshot-count = 5000\n");
    fixture.observed_mut("n2").bad_certificates = Some("peer.pem is gone".to_owned());
    let moved = steps(&fixture.converge()).into_iter().find(|step| step.starts_with("move"));
    assert_eq!(moved.expect("a leader last"), "move leadership from n1 to n3", "not to n2");
    // If one node cannot use the new files, only the others would switch to them.
    let mut fixture = PlanFixture::healthy(3);
    let files = "cert-file = \"/c.pem\"\nkey-file = \"/k.pem\"\ntrusted-ca-file = \"/ca.pem\"\n";
    fixture.spec = spec(3, &format!("[tls]\nmode = \"files\"\ntransition = true\n{files}"));
    fixture.observed_mut("n2").bad_certificates = Some("/c.pem is not there".to_owned());
    assert!(fixture.converge().is_refused(), "{:?}", fixture.converge());
    fixture.run("n1");
    let plan = fixture.converge();
    assert!(!plan.is_refused() && plan.has(NoteKind::Blocked), "already in progress: {plan:?}");
}

/// R5: the failure tolerance is reduced until the unreachable member has been replaced.
#[test]
fn a_node_on_a_dead_host_leaves_before_any_other_goes_to_another_host() {
    let mut fixture = PlanFixture::healthy(3);
    for (at, name) in fixture.names().iter().enumerate() {
        let record = fixture.history.nodes.get_mut(name).expect("a record");
        record.host = Some("127.0.0.1".to_owned());
        if at > 0 {
            fixture.spec.nodes[at].host = format!("127.0.0.{at}1");
            fixture.spec.nodes[at].incarnation = 2;
        }
    }
    let observed = fixture.observed_mut("n3");
    observed.process = Fact::Unknown("its agent does not answer".to_owned());
    observed.data_dir = Fact::Unknown("its agent does not answer".to_owned());
    observed.health = Fact::Unknown("its agent does not answer".to_owned());
    let plan = fixture.converge();
    assert_eq!(steps(&plan), ["remove member n3"]);
    assert!(plan.has(NoteKind::Wait) && !plan.is_refused(), "{plan:?}");
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn one_change_at_a_time() {
    let mut fixture = PlanFixture::healthy(1);
    resize(&mut fixture, 3);
    let adds = |plan: &[String]| plan.iter().filter(|step| step.starts_with("add")).count();
    let plan = steps(&fixture.converge());
    assert_eq!(adds(&plan), 2);
    let second = plan.iter().position(|step| step == "add n3 as a learner").expect("planned");
    assert!(plan[..second].contains(&"promote n2 to a voter".to_owned()), "{plan:?}");
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn membership_is_frozen_while_a_voter_is_unhealthy() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    fixture.make_unhealthy("n2", "deadline exceeded");
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
    let mut fixture = PlanFixture::healthy(5);
    resize(&mut fixture, 4);
    fixture.make_unhealthy("n2", "deadline exceeded");
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
}

/// Covers safety rules R5 and R6 (docs/internals/invariants.md).
#[test]
fn dropped_nodes_are_removed_one_at_a_time_and_the_leader_last() {
    let mut fixture = PlanFixture::healthy(5);
    fixture.lead("n5");
    resize(&mut fixture, 3);
    keep("member_dropped", &fixture);
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 1);
    keep("shrink_to_one", &fixture);
}

#[test]
fn an_unhealthy_dropped_member_is_removed_first() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "exit code 1");
    fixture.spec = spec(2, "");
    resize(&mut fixture, 2);
    let plan = steps(&fixture.converge());
    assert_eq!(plan, ["remove member n3", "archive the data of n3"]);
}

/// Covers safety rule R6 (docs/internals/invariants.md).
#[test]
fn no_removal_breaks_the_quorum() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "exit code 1");
    resize(&mut fixture, 2);
    let plan = fixture.converge();
    let removes = steps(&plan).iter().any(|step| step.starts_with("remove"));
    assert!(!removes && plan.has(NoteKind::Wait) || steps(&plan)[0] == "start n2", "{plan:?}");
}

/// Covers safety rule R6 (docs/internals/invariants.md).
#[test]
fn a_spec_that_replaces_most_voters_at_once_is_refused() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 3);
    for (at, node) in fixture.spec.nodes.iter_mut().enumerate().skip(1) {
        node.name = format!("m{at}");
        node.advertise_peer_urls = vec![format!("http://127.0.0.1:{at}")];
    }
    let mut fresh = PlanFixture::unformed(2).observation.nodes;
    for (node, name) in fresh.iter_mut().zip(["m1", "m2"]) {
        node.name = name.to_owned();
    }
    fixture.observation.nodes.extend(fresh);
    keep("mass_replacement", &fixture);
    assert!(fixture.converge().is_refused());
    // A spec that passed the check is not refused halfway.
    fixture.history.is_started = true;
    assert!(!fixture.converge().is_refused());
}

/// Covers safety rules R4 and R17 (docs/internals/invariants.md).
#[test]
fn a_member_with_a_lost_disk_is_replaced() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n2", "exit code 1");
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    keep("replace_lost_disk", &fixture);
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Damaged);
    keep("replace_damaged", &fixture);
    // R5: only while the others are healthy.
    fixture.make_unhealthy("n3", "deadline exceeded");
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
}

/// R5: otherwise each would wait for the other forever.
#[test]
fn two_of_five_lost_members_leave_before_the_first_of_them_joins() {
    let mut fixture = PlanFixture::healthy(5);
    for node in ["n2", "n4"] {
        fixture.down(node, "exit code 1");
        fixture.observed_mut(node).data_dir = Fact::Known(DataDir::Empty);
    }
    let plan = fixture.converge();
    let is_change = |step: &&String| !step.starts_with("start") && !step.starts_with("wait");
    let changes: Vec<String> = steps(&plan).iter().filter(is_change).cloned().collect();
    let leave = ["remove member n2", "archive the data of n2", "remove member n4"];
    assert_eq!(changes[..3], leave, "{plan:?}");
    assert_eq!(changes[4..6], ["add n2 as a learner", "promote n2 to a voter"], "{plan:?}");
    assert_eq!(changes[6..], ["add n4 as a learner", "promote n4 to a voter"], "{plan:?}");
    assert!(plan.steps.iter().all(|step| step.tolerance.during >= 0), "{plan:?}");
    // A member that is moving off an unreachable host does not block the other either.
    let mut moved = PlanFixture::healthy(5);
    moved.down("n2", "exit code 1");
    moved.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    for name in moved.names() {
        moved.history.nodes.get_mut(&name).expect("a record").host = Some("127.0.0.1".to_owned());
    }
    (moved.spec.nodes[3].host, moved.spec.nodes[3].incarnation) = ("127.0.0.41".to_owned(), 2);
    let observed = moved.observed_mut("n4");
    observed.process = Fact::Unknown("its agent does not answer".to_owned());
    observed.data_dir = Fact::Unknown("its agent does not answer".to_owned());
    observed.health = Fact::Unknown("its agent does not answer".to_owned());
    assert_eq!(steps(&moved.converge())[0], "remove member n4");
    // A member that may recover is waited for.
    fixture.observed_mut("n4").data_dir = fixture.observed_mut("n1").data_dir.clone();
    fixture.make_unhealthy("n4", "deadline exceeded");
    let plan = fixture.converge();
    assert!(!steps(&plan).iter().any(|step| step.starts_with("remove")), "{plan:?}");
}

#[test]
fn a_learner_is_promoted_once_it_has_caught_up() {
    let mut fixture = PlanFixture::healthy(3);
    let mut members = fixture.member_list();
    members[2].learner = true;
    fixture.observation.members = Fact::Known(members);
    fixture.status("n3").role = crate::observation::Role::Learner;
    assert_eq!(steps(&fixture.converge()), ["promote n3 to a voter"]);
    // The promotion step has its own time limit, and nothing else changes meanwhile.
    fixture.make_unhealthy("n3", "5000 entries behind");
    let plan = fixture.converge();
    assert_eq!(steps(&plan)[0], "promote n3 to a voter");
    assert!(plan.has(NoteKind::Wait), "{plan:?}");
    fixture.edit("snapshot-count", "77");
    let corrected = steps(&fixture.converge());
    assert_eq!(corrected[..2], ["restart n3 without waiting for it", "promote n3 to a voter"]);
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn an_external_membership_change_is_waited_for() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    let mut members = PlanFixture::healthy(3).member_list();
    members.push(crate::observation::Member {
        id: MemberId::new(0xabc),
        name: String::new(),
        peer_urls: vec!["http://10.0.0.9:2380".to_owned()],
        client_urls: Vec::new(),
        learner: true,
    });
    fixture.observation.members = Fact::Known(members);
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
}

#[test]
fn peer_urls_are_updated_before_the_restart() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.nodes[0].advertise_peer_urls = vec!["http://127.0.0.1:9".to_owned()];
    fixture.spec.nodes[0].listen_peer_urls = vec!["http://127.0.0.1:9".to_owned()];
    keep("peer_url_changed", &fixture);
}

/// R11: at most one member may be unreachable.
#[test]
fn an_updated_member_restarts_before_the_next_update() {
    let mut fixture = PlanFixture::healthy(3);
    for (at, node) in fixture.spec.nodes.iter_mut().enumerate() {
        node.advertise_peer_urls = vec![format!("http://127.0.0.1:{}", at + 7)];
        node.listen_peer_urls.clone_from(&node.advertise_peer_urls);
    }
    let reported = |fixture: &mut PlanFixture, at: usize| {
        let mut members = fixture.observation.members.known().cloned().unwrap();
        members[at].peer_urls.clone_from(&fixture.spec.nodes[at].advertise_peer_urls);
        fixture.observation.members = Fact::Known(members);
    };
    let first = steps(&fixture.converge());
    assert_eq!(first[..2], ["move the peer URLs of n2 to http://127.0.0.1:8", "restart n2"]);
    reported(&mut fixture, 1);
    let next = steps(&fixture.converge());
    assert_eq!(next[..2], ["restart n2", "move the peer URLs of n3 to http://127.0.0.1:9"]);
    // While that restart must wait, only an unhealthy member may change its URLs.
    fixture.make_unhealthy("n3", "deadline exceeded");
    let next = steps(&fixture.converge());
    assert_eq!(next[..2], ["move the peer URLs of n3 to http://127.0.0.1:9", "restart n3"]);
    assert!(
        !next.contains(&"move the peer URLs of n1 to http://127.0.0.1:7".to_owned()),
        "{next:?}"
    );
}

/// R4: a member removed outside the manager is drift until the next apply, which adds it as a new
/// member.
#[test]
fn a_removed_member_still_in_the_spec_rejoins() {
    let mut fixture = PlanFixture::healthy(3);
    let mut members = fixture.member_list();
    members.truncate(2);
    fixture.observation.members = Fact::Known(members);
    fixture.down("n3", "exit code 0");
    fixture.observed_mut("n3").process = Fact::Known(Process::Removed);
    keep("removed_and_wanted", &fixture);
}

/// Covers safety rules R4, R5 and R6 (docs/internals/invariants.md).
#[test]
fn a_higher_incarnation_replaces_a_healthy_member() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.nodes[0].incarnation = 2;
    keep("renewed", &fixture);
    fixture.down("n1", "exit code 1");
    assert_eq!(steps(&fixture.converge())[0], "remove member n1");
    // R5: only while the others are healthy.
    fixture.make_unhealthy("n3", "deadline exceeded");
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait), "{plan:?}");
}

#[test]
fn a_member_is_replaced_once_per_incarnation() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.nodes[2].incarnation = 2;
    let mut lineage = fixture.lineage();
    lineage.incarnations.insert("n3".to_owned(), 2);
    fixture.history.lineage = Fact::Known(Some(lineage));
    assert!(fixture.converge().is_converged());
}

/// The cluster may have no leader just after a removal. That must not count as converged.
#[test]
fn a_replacement_is_unfinished_without_a_member_list() {
    let mut fixture = PlanFixture::healthy(2);
    fixture.spec.nodes[0].incarnation = 2;
    fixture.observation.members = Fact::Unknown("no leader".to_owned());
    let plan = fixture.converge();
    assert!(plan.steps.is_empty() && plan.has(NoteKind::Wait) && !plan.is_converged(), "{plan:?}");
}

#[test]
fn renewing_is_refused_for_the_only_voter_and_for_a_past_incarnation() {
    let mut fixture = PlanFixture::healthy(1);
    fixture.spec.nodes[0].incarnation = 2;
    assert!(fixture.converge().is_refused());
    let mut fixture = PlanFixture::healthy(3);
    let mut lineage = fixture.lineage();
    lineage.incarnations.insert("n2".to_owned(), 3);
    fixture.history.lineage = Fact::Known(Some(lineage));
    assert!(fixture.converge().is_refused());
}

/// A rename: a new node has the URLs of one that the spec dropped.
#[test]
fn a_renamed_node_takes_the_place_of_the_old_one() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.nodes[2].name = "m3".to_owned();
    let mut fresh = PlanFixture::unformed(1).observation.nodes.remove(0);
    fresh.name = "m3".to_owned();
    fixture.observation.nodes.push(fresh);
    keep("renamed", &fixture);
}

/// R6: a node that cannot join must not reduce the failure tolerance.
#[test]
fn a_healthy_member_stays_while_a_node_is_kept_from_joining() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    fixture.spec.nodes.remove(2);
    fixture.observed_mut("n4").data_dir = Fact::Known(DataDir::Foreign);
    let plan = fixture.converge();
    let waits = plan.notes.iter().find(|note| note.kind == NoteKind::Wait).expect("a wait");
    assert!(plan.steps.is_empty() && waits.text.contains("all 3 nodes of the spec"), "{plan:?}");
}

/// Covers safety rule R11 (docs/internals/invariants.md).
#[test]
fn a_leader_hands_over_to_a_node_that_has_just_got_its_vote() {
    let mut fixture = PlanFixture::healthy(1);
    resize(&mut fixture, 2);
    fixture.edit("snapshot-count", "1");
    let plan = steps(&fixture.converge());
    let last = plan.len() - 2;
    assert_eq!(plan[last..], ["move leadership from n1 to n2", "restart n1"]);
}

/// R5: a node that is not a member yet does not block a rolling restart.
#[test]
fn a_node_kept_from_joining_does_not_hold_up_restarts() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    fixture.edit("snapshot-count", "1");
    fixture.observed_mut("n4").data_dir = Fact::Known(DataDir::Foreign);
    let plan = fixture.converge();
    assert_eq!(
        steps(&plan),
        ["restart n2", "restart n3", "move leadership from n1 to n2", "restart n1"]
    );
    assert!(plan.has(NoteKind::Blocked));
}

/// R4: a replacement that could not be completed is not started.
#[test]
fn no_member_is_replaced_on_an_unusable_disk() {
    let lost = || {
        let mut fixture = PlanFixture::healthy(3);
        fixture.down("n2", "exit code 10");
        fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Emptied);
        fixture
    };
    assert!(steps(&lost().converge()).iter().any(|step| step.contains("remove")));
    let read_only = Storage {
        blocker: Some("/srv cannot be written to: Read-only file system".to_owned()),
        ..Storage::default()
    };
    let full = Storage { free_bytes: Some(1024), ..Storage::default() };
    let mounted =
        Storage { mounted_inside: Some("/srv/n2/member/wal".into()), ..Storage::default() };
    let unfit = Storage { unfit: Some("a mount point".to_owned()), ..Storage::default() };
    for (storage, why) in [
        (read_only, "Read-only"),
        (full, "only 0 MiB are free"),
        (mounted, "/srv/n2/member/wal"),
        (unfit, "a mount point"),
    ] {
        let mut fixture = lost();
        fixture.observed_mut("n2").storage = Some(storage);
        let plan = fixture.converge();
        assert_eq!(steps(&plan), Vec::<String>::new());
        let says =
            |note: &crate::action::Note| note.kind == NoteKind::Blocked && note.text.contains(why);
        assert!(plan.notes.iter().any(says), "{:?}", plan.notes);
    }
}

#[test]
fn a_new_etcd_node_needs_space_for_the_snapshot_and_its_import() {
    for (free_gib, is_replaced) in [(6, false), (9, true)] {
        let mut fixture = PlanFixture::healthy(3);
        let Fact::Known(status) = &mut fixture.observed_mut("n1").status else { unreachable!() };
        status.db_bytes = 4 << 30;
        fixture.down("n2", "exit code 10");
        fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Emptied);
        fixture.observed_mut("n2").storage =
            Some(Storage { free_bytes: Some(free_gib << 30), ..Storage::default() });
        assert_eq!(!steps(&fixture.converge()).is_empty(), is_replaced, "{free_gib} GiB");
    }
}

/// An unhealthy member that the spec drops is removed even if its disk is broken. A healthy one can
/// wait.
#[test]
fn a_dead_member_is_removed_even_with_a_broken_disk() {
    let broken = || {
        let blocker = Some("/srv cannot be written to: Input/output error".to_owned());
        Some(Storage { blocker, ..Storage::default() })
    };
    let mut fixture = PlanFixture::healthy(3);
    fixture.observed_mut("n3").storage = broken();
    resize(&mut fixture, 2);
    assert_eq!(steps(&fixture.converge()), Vec::<String>::new(), "it is well");
    let mut fixture = PlanFixture::healthy(3);
    fixture.down("n3", "Input/output error");
    fixture.observed_mut("n3").storage = broken();
    resize(&mut fixture, 2);
    let plan = fixture.converge();
    assert_eq!(steps(&plan).len(), 1, "it leaves, and its data stays where it is: {plan:?}");
    assert!(plan.has(NoteKind::Blocked) && !plan.is_refused(), "{:?}", plan.notes);
}
