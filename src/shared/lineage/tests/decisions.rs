//! Recovery decisions for typical failures.

use base::Index;

use super::{
    ATTEMPT, amnesiac, attested, configuration, confirmed, evidence, identity, live, log, lost,
    mark, member,
};
use crate::{
    Attestation, Candidates, Choice, LogState, Loss, Missing, RecordState, RecoveryVerdict, Step,
    VoterReport, decide, lacks_only_a_log, may_restore, unblocked_by,
};

#[test]
fn the_third_voter_is_the_seed_when_two_of_three_disks_are_lost() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut gone = lost(&three);
    gone.reservation = Some(crate::Reservation { term: 1.into(), index: Index::new(12) });
    let observed = evidence([(1, live(log(1, 10), &three)), (2, gone.clone()), (3, gone)]);
    let RecoveryVerdict::Choose { seed, loss, .. } = decide(&observed) else {
        panic!("{:?}", decide(&observed))
    };
    assert_eq!(seed, member(1));
    assert_eq!(loss, Loss::AtMost { entries: 2, kept: Index::new(10) });
}

#[test]
fn with_two_of_three_hosts_unreachable_either_one_unblocks_recovery() {
    let three = [configuration(1, &[1, 2, 3])];
    let observed = evidence([(1, live(log(1, 10), &three))]);
    let RecoveryVerdict::Wait { missing } = decide(&observed) else {
        panic!("silence is not death (R1)")
    };
    assert!(matches!(missing.as_slice(), [Missing::NotBlocked { .. }]), "{missing:?}");
    let single = [vec![Step::AnswerLost(member(2))], vec![Step::AnswerLost(member(3))]];
    assert_eq!(unblocked_by(&observed), single);
}

#[test]
fn a_single_survivor_recovers_with_unknown_loss_once_the_others_are_confirmed_off() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut observed = evidence([(1, live(log(1, 10), &three))]);
    observed.reports.insert(member(2), confirmed());
    observed.reports.insert(member(3), confirmed());
    assert!(
        matches!(decide(&observed), RecoveryVerdict::Wait { .. }),
        "the voters might be others by now"
    );
    observed.listed = Some(three[0].clone());
    let RecoveryVerdict::Choose { loss, .. } = decide(&observed) else {
        panic!("{:?}", decide(&observed))
    };
    assert_eq!(loss, Loss::Unknown);
}

#[test]
fn half_of_an_even_number_blocks_and_may_not_decide() {
    let four = [configuration(1, &[1, 2, 3, 4])];
    let half = evidence([(1, live(log(1, 10), &four)), (2, live(log(1, 9), &four))]);
    let RecoveryVerdict::Wait { missing } = decide(&half) else {
        panic!("two halves could both act")
    };
    assert!(matches!(missing.as_slice(), [Missing::NoAuthority { have: 2, need: 3, .. }]));
    let mut more = half;
    more.reports.extend(evidence([(3, lost(&four))]).reports);
    let RecoveryVerdict::Choose { loss, .. } = decide(&more) else { panic!("{:?}", decide(&more)) };
    assert_eq!(loss, Loss::None, "two whole logs of four meet every quorum");
}

#[test]
fn an_agent_without_a_record_blocks_but_does_not_decide() {
    let three = [configuration(1, &[1, 2, 3])];
    let observed = evidence([(1, live(log(1, 10), &three)), (2, amnesiac())]);
    let RecoveryVerdict::Wait { missing } = decide(&observed) else {
        panic!("one record of three decides")
    };
    assert!(matches!(missing.as_slice(), [Missing::NotWitnessed { .. }]), "{missing:?}");
}

#[test]
fn a_quorum_of_intact_logs_is_restarted() {
    let three = [configuration(1, &[1, 2, 3])];
    let one = live(log(1, 10), &three);
    let observed = evidence([(1, one.clone()), (2, one), (3, lost(&three))]);
    assert_eq!(decide(&observed), RecoveryVerdict::Restart);
}

#[test]
fn an_uncommitted_change_is_a_candidate() {
    let pending = [configuration(1, &[1, 2, 3]), configuration(9, &[1, 2, 3, 4])];
    let mut first = live(log(1, 10), &pending);
    first.applied = Index::new(8);
    let mut observed = evidence([(1, first), (2, lost(&pending[..1]))]);
    assert_eq!(Candidates::of(&observed).iter().count(), 2);
    let RecoveryVerdict::Wait { missing } = decide(&observed) else {
        panic!("4 may sit in a quorum")
    };
    assert!(missing.iter().all(|one| matches!(one, Missing::NoAuthority { need: 3, .. })));
    observed.reports.extend(evidence([(4, lost(&pending))]).reports);
    assert!(matches!(decide(&observed), RecoveryVerdict::Choose { .. }), "{:?}", decide(&observed));
}

#[test]
fn the_seed_has_the_greatest_last_term_then_index_and_passed_its_check() {
    let four = [configuration(1, &[1, 2, 3, 4])];
    let broken = attested(LogState::Corrupt("a record fails its CRC".to_owned()), &four);
    let observed = evidence([
        (1, live(log(2, 30), &four)),
        (2, live(log(3, 20), &four)),
        (3, broken.clone()),
        (4, broken),
    ]);
    assert!(
        matches!(decide(&observed), RecoveryVerdict::Choose { seed, .. } if seed == member(2)),
        "R7"
    );
    let mut marked = observed;
    if let Some(VoterReport::Attested(report)) = marked.reports.get_mut(&member(2)) {
        report.mark = Some(mark(3, 21, 1));
    }
    assert!(
        matches!(decide(&marked), RecoveryVerdict::Choose { seed, .. } if seed == member(1)),
        "R17"
    );
}

#[test]
fn the_seeds_tail_counts_as_kept_only_if_no_member_reached_a_later_term() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut gone = lost(&three);
    gone.reservation = Some(crate::Reservation { term: 2.into(), index: Index::new(12) });
    let mut survivor = log(1, 10);
    survivor.commit = Index::new(7);
    let observed = evidence([(1, live(survivor, &three)), (2, gone.clone()), (3, gone)]);
    let RecoveryVerdict::Choose { loss, .. } = decide(&observed) else {
        panic!("{:?}", decide(&observed))
    };
    assert_eq!(loss, Loss::AtMost { entries: 5, kept: Index::new(7) }, "R18");
}

#[test]
fn a_log_is_not_complete_unless_the_exit_was_seen() {
    let two = [configuration(1, &[1, 2])];
    let mut booted = live(log(1, 10), &two);
    booted.saw_the_end = false;
    booted.reservation = Some(crate::Reservation { term: 1.into(), index: Index::new(16) });
    let mut gone = lost(&two);
    gone.reservation = Some(crate::Reservation { term: 1.into(), index: Index::new(14) });
    let observed = evidence([(1, booted), (2, gone)]);
    let RecoveryVerdict::Choose { loss, .. } = decide(&observed) else {
        panic!("{:?}", decide(&observed))
    };
    assert_eq!(loss, Loss::AtMost { entries: 4, kept: Index::new(10) });
}

#[test]
fn an_accepted_choice_is_adopted() {
    let three = [configuration(1, &[1, 2, 3])];
    let choice = Choice { lineage: identity(5), seed: member(3), image_end: log(1, 9).last };
    let mut first = lost(&three);
    first.fence = first.fence.accept(ATTEMPT, &choice).unwrap();
    let observed = evidence([(1, first), (2, live(log(1, 10), &three))]);
    assert_eq!(decide(&observed), RecoveryVerdict::Adopt { choice, loss: Loss::Unknown });
}

#[test]
fn a_newer_generation_blocks_recovery() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut newer = amnesiac();
    newer.dir_lineage = Some(2.into());
    let observed = evidence([(1, live(log(1, 10), &three)), (2, newer), (3, lost(&three))]);
    let RecoveryVerdict::Wait { missing } = decide(&observed) else {
        panic!("{:?}", decide(&observed))
    };
    assert!(matches!(missing.as_slice(), [Missing::NewerLineage { .. }]), "{missing:?}");
}

#[test]
fn a_record_that_may_be_old_needs_the_others_to_vouch() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut booted = lost(&three);
    booted.record = RecordState::Unproven;
    let observed = evidence([(1, live(log(1, 10), &three)), (2, booted.clone())]);
    assert!(
        matches!(decide(&observed), RecoveryVerdict::Wait { .. }),
        "R17 for the agent's own state"
    );
    let all = evidence([(1, live(log(1, 10), &three)), (2, booted), (3, lost(&three))]);
    assert!(matches!(decide(&all), RecoveryVerdict::Choose { .. }), "{:?}", decide(&all));
    let opens = |accepted: &[u64]| {
        crate::may_open(
            &Candidates::of(&all),
            &all,
            &accepted.iter().copied().map(member).collect(),
        )
    };
    assert!(opens(&[1, 3]) && opens(&[1, 2, 3]));
    assert!(!opens(&[1, 2]), "3 may have promised a rival since it reported");
}

#[test]
fn an_unreadable_record_is_unknown() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut unreadable = lost(&three);
    unreadable.record = RecordState::Unreadable;
    let observed = evidence([(1, live(log(1, 10), &three)), (2, unreadable)]);
    let RecoveryVerdict::Wait { missing } = decide(&observed) else { panic!("R13") };
    assert!(matches!(missing.as_slice(), [Missing::NotBlocked { .. }]), "{missing:?}");
}

#[test]
fn a_confirmation_for_another_attempt_counts_nothing() {
    let three = [configuration(1, &[1, 2, 3])];
    let mut observed = evidence([(1, live(log(1, 10), &three)), (2, lost(&three))]);
    observed.reports.remove(&member(2));
    for id in [2, 3] {
        let earlier = crate::Attempt { epoch: 9.into(), ..ATTEMPT };
        let report = VoterReport::Confirmed { by: "a person".to_owned(), attempt: earlier };
        observed.reports.insert(member(id), report);
    }
    observed.listed = Some(three[0].clone());
    assert!(matches!(decide(&observed), RecoveryVerdict::Wait { .. }));
}

#[test]
fn a_backup_replaces_the_log_only_if_every_log_is_known_to_be_lost() {
    let three = [configuration(1, &[1, 2, 3])];
    let lost = || lost(&three);
    let mut observed = evidence([(1, lost()), (2, lost()), (3, lost())]);
    assert!(lacks_only_a_log(&observed));
    observed.reports.insert(member(3), VoterReport::Unreachable { reason: "it is off".to_owned() });
    assert!(!lacks_only_a_log(&observed), "its log may be whole");
    observed.reports.insert(member(3), confirmed());
    observed.listed = Some(three[0].clone());
    assert!(lacks_only_a_log(&observed));
    let forgotten = Attestation { log: LogState::Intact(log(1, 10)), ..amnesiac() };
    let observed = evidence([(1, forgotten), (2, lost()), (3, lost())]);
    assert!(!lacks_only_a_log(&observed), "only its record is gone");
    assert!(lacks_only_a_log(&evidence([(1, amnesiac()), (2, lost()), (3, lost())])));
    let observed = evidence([(1, live(log(1, 10), &three)), (2, lost()), (3, lost())]);
    assert!(!lacks_only_a_log(&observed), "a log is better");
}

/// Two of three hosts must have fenced their nodes, and no earlier choice may have been accepted
/// (R1).
#[test]
fn a_restore_requires_the_old_generation_to_be_blocked() {
    let three = [configuration(1, &[1, 2, 3])];
    let whole = || live(log(1, 10), &three);
    assert!(may_restore(&evidence([(1, whole()), (2, whole()), (3, whole())])));
    assert!(may_restore(&evidence([(1, whole()), (2, whole())])), "the third alone is no quorum");
    assert!(!may_restore(&evidence([(1, whole())])), "the two others may serve");
    assert!(may_restore(&evidence([(1, lost(&three)), (2, lost(&three)), (3, lost(&three))])));
    let mut newer = whole();
    newer.dir_lineage = Some(2.into());
    assert!(!may_restore(&evidence([(1, whole()), (2, newer), (3, whole())])));
    let choice = Choice { lineage: identity(5), seed: member(3), image_end: log(1, 9).last };
    let mut accepted = whole();
    accepted.fence = accepted.fence.accept(ATTEMPT, &choice).unwrap();
    let observed = evidence([(1, accepted), (2, whole()), (3, whole())]);
    assert!(!may_restore(&observed) && matches!(decide(&observed), RecoveryVerdict::Adopt { .. }));
}
