//! Tests of the detection of a lost quorum, the limits on automatic recovery, and the reported
//! loss.

use std::time::Duration;

use base::{Epoch, MemberId};
use control::{
    Replacement,
    recovery::{
        Image, Phase, Recovery, RecoveryRequest, SeedChoice, SnapshotFile, TimelineEvent,
        VoterLocation,
    },
    salvage::{Dated, Salvage, SourceCoverage},
};
use lineage::{Access, Attempt, Choice, EntryId, Identity, Loss, Objection};
use plan::fixture::PlanFixture;
use plan::{DataDir, Fact, Storage};
use spec::{RecoveryMode, RecoverySpec};
use uuid::Uuid;

use crate::{
    quorum_loss::{PolicyRefusal, grounds, may_begin, may_replace, misses_nothing},
    recovery::{backup_evidence::Outlook, follow::is_healthy_voter, outcome, preview, render},
};

fn names(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("n{number}")).collect()
}

fn without_quorum(count: usize) -> PlanFixture {
    let mut fixture = PlanFixture::healthy(count);
    fixture.observation.members = Fact::Unknown("no member answers".to_owned());
    fixture
}

fn lose(fixture: &mut PlanFixture, node: &str, dir: DataDir) {
    fixture.down(node, "it was killed");
    let node = fixture.observation.nodes.iter_mut().find(|it| it.name == node).unwrap();
    node.data_dir = Fact::Known(dir);
}

fn silence(fixture: &mut PlanFixture, node: &str) {
    let node = fixture.observation.nodes.iter_mut().find(|it| it.name == node).unwrap();
    node.process = Fact::Unknown("its agent does not answer".to_owned());
    node.data_dir = Fact::Unknown("its agent does not answer".to_owned());
}

#[test]
fn recovery_is_suspected_only_when_the_intact_logs_are_no_quorum() {
    let mut fixture = without_quorum(3);
    fixture.down("n1", "it was killed");
    fixture.down("n2", "it was killed");
    assert_eq!(grounds(&names(3), &fixture.observation), None, "they can be started again");
    lose(&mut fixture, "n1", DataDir::Emptied);
    assert_eq!(grounds(&names(3), &fixture.observation), None, "two logs are a quorum");
    lose(&mut fixture, "n2", DataDir::Damaged);
    let found = grounds(&names(3), &fixture.observation).unwrap();
    assert_eq!(found.lost, ["n1", "n2"]);
    assert!(found.to_string().contains("2 of 3 voters"), "{found}");
    fixture.observation.members = Fact::Known(Vec::new());
    assert_eq!(grounds(&names(3), &fixture.observation), None, "a quorum answers");
}

/// R1, R8: an unreachable host may be running.
#[test]
fn unreachable_voters_are_not_lost_and_most_agents_must_be_reachable() {
    let mut fixture = without_quorum(3);
    silence(&mut fixture, "n1");
    silence(&mut fixture, "n2");
    assert_eq!(grounds(&names(3), &fixture.observation), None);
    lose(&mut fixture, "n3", DataDir::Emptied);
    assert_eq!(grounds(&names(3), &fixture.observation), None);
    let mut fixture = without_quorum(5);
    for node in ["n1", "n2", "n3"] {
        lose(&mut fixture, node, DataDir::Emptied);
    }
    silence(&mut fixture, "n4");
    let found = grounds(&names(5), &fixture.observation).unwrap();
    assert_eq!((found.unreachable, found.depends_on_unreachable), (vec!["n4".to_owned()], false));
}

#[test]
fn a_lost_disk_and_an_unreachable_host_leave_the_quorum_to_that_host() {
    let mut fixture = without_quorum(3);
    silence(&mut fixture, "n1");
    assert_eq!(grounds(&names(3), &fixture.observation), None, "two logs are a quorum");
    lose(&mut fixture, "n3", DataDir::Emptied);
    let found = grounds(&names(3), &fixture.observation).unwrap();
    assert!(found.depends_on_unreachable, "R1: {found}");
    assert!(found.to_string().contains("without the hosts of n1"), "{found}");
}

#[test]
fn a_running_member_is_never_counted_as_lost() {
    let mut fixture = without_quorum(3);
    for node in &mut fixture.observation.nodes {
        node.data_dir = Fact::Known(DataDir::Emptied);
    }
    assert_eq!(grounds(&names(3), &fixture.observation), None);
}

fn spec(mode: RecoveryMode) -> RecoverySpec {
    RecoverySpec {
        mode,
        after: Duration::from_secs(60),
        loss_max: 0,
        cool_down: Duration::from_secs(3600),
        per_day: 2,
        fence: None,
        boot_check: false,
    }
}

/// Decision 8: with three voters both others must confirm; with five, three others.
#[test]
fn the_boot_check_needs_a_confirmation_in_every_quorum() {
    let heard = |voters, others| misses_nothing(voters, 1, voters - 1 - others);
    assert!(heard(3, 2) && !heard(3, 1));
    assert!(heard(5, 3) && !heard(5, 2));
    assert!(heard(1, 0), "nobody else has a vote");
}

#[test]
fn automatic_replacements_have_a_daily_limit_r16() {
    let spec = spec(RecoveryMode::Auto);
    let day = 24 * 60 * 60 * 1000;
    let replaced = |node: &str, at_ms| Replacement { node: node.to_owned(), at_ms };
    let past = [replaced("n1", day), replaced("n2", day), replaced("n1", day + 5)];
    assert_eq!(may_replace(&spec, &past, "n2", day + 10), Ok(()), "twice a day");
    let refused = may_replace(&spec, &past, "n1", day + 10).unwrap_err();
    assert_eq!(refused, PolicyRefusal::DailyReplacements { node: "n1".to_owned(), count: 2 });
    assert_eq!(may_replace(&spec, &past, "n1", 2 * day + 1), Ok(()));
}

fn past(id: u64, phase: Phase, ended_ms: u64, manual: bool) -> Recovery {
    Recovery {
        id,
        attempt: Attempt { epoch: Epoch::new(id), by: Uuid::nil() },
        request: RecoveryRequest {
            cluster: Uuid::nil(),
            replaces: Epoch::new(1),
            why: String::new(),
            manual,
            loss_max: None,
            voters: [].into(),
            confirmed: [].into(),
            restart_failed: true,
            addresses: control::recovery::Addresses::Unchanged,
            prepared: None,
            applies_users: false,
            trust: lineage::RecordTrust::Strict,
            etcd_version: None,
            snapshot: None,
        },
        started_ms: ended_ms,
        phase,
        reports: [].into(),
        chosen: None,
        accepted: [].into(),
        recorders: [].into(),
        salvage: None,
        image: None,
        built: [].into(),
        timeline: vec![TimelineEvent { at_ms: ended_ms, text: "why".into() }],
        ended_ms: Some(ended_ms),
    }
}

const HOUR: u64 = 3_600_000;

/// Covers safety rule R16 (docs/internals/invariants.md).
#[test]
fn automatic_recovery_obeys_the_mode_and_the_rate_limits() {
    let auto = spec(RecoveryMode::Auto);
    assert_eq!(may_begin(&auto, &[], HOUR), Ok(()));
    for policy in [RecoveryMode::Ask, RecoveryMode::Off] {
        let why = may_begin(&spec(policy), &[], HOUR).unwrap_err().to_string();
        assert!(why.contains("etcd-manager recover"), "{why}");
    }
    let closed = |id, at| past(id, Phase::Closed, at, false);
    let cooling = may_begin(&auto, &[closed(1, HOUR)], HOUR + HOUR / 2).unwrap_err().to_string();
    assert!(cooling.contains("starts before 1970-01-01T02:00:00Z"), "{cooling}");
    assert_eq!(may_begin(&auto, &[closed(1, HOUR)], 2 * HOUR), Ok(()));
    let both = [closed(1, HOUR), closed(2, 3 * HOUR)];
    assert_eq!(may_begin(&auto, &both, 5 * HOUR), Err(PolicyRefusal::DailyRecoveries(2)));
    assert_eq!(may_begin(&auto, &both, 26 * HOUR), Ok(()), "another day");
    let manual = past(1, Phase::Closed, HOUR, true);
    assert_eq!(may_begin(&auto, &[manual], HOUR + 1), Ok(()), "a person's count for nothing");
}

#[test]
fn aborted_recoveries_are_retried_with_back_off() {
    let auto = spec(RecoveryMode::Auto);
    let vain = |id: u64| past(id, Phase::Aborted, HOUR, false);
    let waits = |count: u64, later_s: u64| {
        let past: Vec<Recovery> = (1..=count).map(vain).collect();
        may_begin(&auto, &past, HOUR + later_s * 1000).is_err()
    };
    assert!(waits(1, 29) && !waits(1, 30));
    assert!(waits(2, 59) && !waits(2, 60));
    assert!(waits(20, 3599) && !waits(20, 3600), "no more rarely than the cool-down says");
}

#[test]
fn an_objection_stops_an_automatic_recovery_until_the_cool_down_is_over() {
    let auto = spec(RecoveryMode::Auto);
    let objections = vec![Objection::Gap { after: 5, highest: 9 }];
    let mut stopped = past(1, Phase::Aborted, HOUR, false);
    stopped.request.loss_max = Some(10_000);
    stopped.salvage = Some(Salvage { objections, ..Salvage::default() });
    let past = [stopped];
    let why = may_begin(&auto, &past, 2 * HOUR - 1).unwrap_err().to_string();
    assert!(why.contains("`etcd-manager recover --yes --accept-loss any`"), "{why}");
    assert_eq!(may_begin(&auto, &past, 2 * HOUR), Ok(()));
}

/// A recovery from a log that ends at revision 50, with a bound of 100 entries.
fn bounded(manual: bool, loss_max: Option<u64>) -> Recovery {
    let mut recovery = past(1, Phase::Closed, HOUR, manual);
    let lineage = Identity {
        cluster: Uuid::nil(),
        epoch: Epoch::new(2),
        token: String::new(),
        cluster_id: None,
    };
    let image_end = EntryId { term: 2.into(), index: 60.into() };
    let choice = Choice { lineage, seed: MemberId::new(1), image_end };
    let loss = Loss::AtMost { entries: 100, kept: image_end.index };
    recovery.chosen = Some(SeedChoice { choice, loss, is_adopted: false });
    recovery.request.loss_max = loss_max;
    recovery
}

fn salvaged(revision: i64, objections: Vec<Objection>) -> Salvage {
    Salvage { log_revision: 50, revision, objections, ..Salvage::default() }
}

#[test]
fn recovered_revisions_count_against_the_bound_and_weaker_access_needs_consent_to_any_loss() {
    let refuses = |manual, loss_max, salvage| bounded(manual, loss_max).refusal(&salvage).is_some();
    assert!(refuses(false, Some(70), salvaged(79, vec![])));
    assert!(!refuses(false, Some(70), salvaged(80, vec![])));
    let gap = || salvaged(50, vec![Objection::Gap { after: 50, highest: 90 }]);
    assert!(refuses(false, Some(100), gap()) && !refuses(true, Some(100), gap()));
    let unusable = || salvaged(50, vec![Objection::Unusable { reason: String::new() }]);
    assert!(refuses(true, Some(100), unusable()) && !refuses(true, None, unusable()));
    let (recovered, observed) = (Access::default(), Access { revision: None, enabled: true });
    let access = || salvaged(50, vec![Objection::AccessControl { recovered, observed }]);
    assert!(refuses(true, Some(100), access()) && !refuses(true, None, access()));
    let any_amount = bounded(true, Some(control::recovery::ANY_AMOUNT));
    assert!(any_amount.request.excess(Loss::Unknown).is_none());
    assert!(bounded(true, Some(100)).request.excess(Loss::Unknown).is_some());
    assert!(any_amount.refusal(&access()).is_some() && any_amount.refusal(&unusable()).is_some());
}

#[test]
fn the_outcome_separates_recovered_known_lost_and_possibly_lost() {
    let mut recovery = bounded(true, None);
    recovery.image = Some(image_at(70));
    let sources = vec![SourceCoverage { highest: Some(90), ..SourceCoverage::default() }];
    let dated = Some(Dated { revision: 70, at_ms: HOUR });
    recovery.salvage = Some(Salvage { sources, dated, ..salvaged(70, vec![]) });
    assert_eq!(
        outcome::Outcome::of(&recovery).unwrap().lines(),
        [
            "recovered: up to revision 70, written by 1970-01-01T01:00:00Z",
            "known lost: revisions 71 to 90",
            "possibly lost: at most 60 more log entries, of which no copy was found",
        ]
    );
    recovery.phase = Phase::Aborted;
    assert_eq!(outcome::Outcome::of(&recovery), None);
}

fn image_at(revision: i64) -> Image {
    Image {
        host: String::new(),
        sha256: String::new(),
        bytes: 1,
        revision,
        is_unverified: false,
        clears_alarms: false,
    }
}

#[test]
fn a_report_states_the_loss_once() {
    let mut recovery = bounded(true, None);
    recovery.image = Some(image_at(70));
    recovery.salvage = Some(salvaged(70, vec![]));
    let report = render::report(&recovery);
    assert!(report.contains("possibly lost: at most 80 "), "{report}");
    assert_eq!(report.matches("at most").count(), 1, "{report}");
}

#[test]
fn the_report_of_a_restore_names_the_revision_and_not_the_temporary_file() {
    let mut recovery = bounded(true, None);
    let (host, path) = ("h1".to_owned(), "/scratch/upload.db".to_owned());
    recovery.request.snapshot =
        Some(SnapshotFile { host, path, restores: true, recipe: String::new() });
    recovery.chosen.as_mut().unwrap().choice.image_end = EntryId::default();
    recovery.image = Some(image_at(70));
    let report = render::report(&recovery);
    assert!(report.contains("all writes after revision 70"), "{report}");
    assert!(!report.contains("upload.db"), "{report}");
}

#[test]
fn the_plan_reports_which_recorded_revisions_would_be_lost() {
    let remarks = |revision| {
        let sources = vec![SourceCoverage { highest: Some(90), ..SourceCoverage::default() }];
        let outlook = Outlook { sources, expected_revision: Some(revision), ..Outlook::default() };
        outlook.remarks().collect::<String>()
    };
    assert!(remarks(70).contains("revisions 71 to 90 would be lost"));
    assert!(remarks(90).contains("No recorded write would be lost"));
    // Only the high-water mark of a lost member shows these.
    let (expected_revision, highest_revision) = (Some(90), Some(92));
    let marked = Outlook { expected_revision, highest_revision, ..Outlook::default() };
    assert!(marked.remarks().collect::<String>().contains("revisions 91 to 92 would be lost"));
}

/// The preview names each affected node before any node is stopped.
#[test]
fn the_preview_names_full_disks_and_data_that_cannot_be_archived() {
    const BYTES: u64 = 50 << 20;
    let mut fixture = without_quorum(5);
    let location = |host: &str, number: u64| {
        let (node, host) = (format!("n{number}"), host.to_owned());
        (MemberId::new(number), VoterLocation { node, host, peer_urls: vec![] })
    };
    let voters = [("a", 1), ("b", 2), ("c", 3), ("d", 4), ("d", 5)];
    let voters = voters.map(|(host, number)| location(host, number)).into();
    let request = RecoveryRequest { voters, ..past(1, Phase::Closed, 0, true).request };
    let needed = base::limits::rebuild_bytes(BYTES);
    let storage = |free_bytes, blocker: Option<&str>| {
        let blocker = blocker.map(str::to_owned);
        Some(Storage { blocker, free_bytes: Some(free_bytes), ..Storage::default() })
    };
    fixture.observation.nodes[0].storage = storage(needed, None);
    fixture.observation.nodes[1].storage = storage(needed - 1, None);
    fixture.observation.nodes[2].storage = storage(needed, Some("it is a swap file"));
    // Two members of one host are built at once.
    fixture.observation.nodes[3].storage = storage(needed, None);
    fixture.observation.nodes[4].storage = storage(2 * needed, None);
    let skipped = preview::obstacles(&request, BYTES, true, &fixture.observation);
    assert_eq!(Vec::from_iter(skipped.into_keys()), [MemberId::new(3)]);
    let found = preview::obstacles(&request, BYTES, false, &fixture.observation);
    assert_eq!(found.keys().map(|member| member.get()).collect::<Vec<_>>(), [2, 3, 4], "{found:?}");
    assert!(found[&MemberId::new(2)].contains("MiB free"), "{found:?}");
    assert!(found[&MemberId::new(3)].contains("it is a swap file"), "{found:?}");
}

#[test]
fn a_recovery_is_not_complete_while_a_node_is_a_learner() {
    let mut fixture = PlanFixture::healthy(3);
    assert!(is_healthy_voter(fixture.observed_mut("n3")));
    fixture.status("n3").role = plan::Role::Learner;
    assert!(
        fixture.observed_mut("n3").is_healthy() && !is_healthy_voter(fixture.observed_mut("n3"))
    );
}
