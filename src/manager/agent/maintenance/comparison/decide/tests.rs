//! The steps that follow from comparisons of three voters.

use verdict::{Digest, HashResponse};

use super::*;

const UP: VoterProcess = VoterProcess::Answering { pid: 1 };
const BARRED: VoterProcess = VoterProcess::Barred { ended_ms: 1 };
const OUTVOTED: Record = Record::Current { finding: None, majority_serves: true };

/// A hash of 0 stands for no answer.
fn round(standings: [VoterProcess; 3], hashes: [u32; 3], alarm: bool) -> Round {
    let names = || ["n1", "n2", "n3"].map(str::to_owned).into_iter();
    let answer = |hash| match hash {
        0 => HashResponse::Unavailable(String::new()),
        hash => HashResponse::Hash(Digest { compacted: 0, hash }),
    };
    let answers = names().zip(hashes.map(answer)).collect();
    let nodes = names().zip(standings).collect();
    Round {
        input: ComparisonInput { voters: 3, nodes, reports_alarm: alarm, has_learner: false },
        comparison: Comparison::new(3, 9, answers),
        alarm: Some(alarm),
    }
}

fn steps(rounds: [&Round; 2], n3: Option<Record>, mandate: Mandate) -> Vec<Step> {
    let records = &n3.map(|record| ("n3".to_owned(), record)).into_iter().collect();
    let [previous, latest] = rounds.map(Some);
    DecisionInput { input: &rounds[1].input, previous, latest, records, mandate }.steps()
}

fn record(finding: Option<Finding>) -> Step {
    Step::Record { node: "n3".to_owned(), finding }
}

/// Covers safety rule R8 (docs/internals/invariants.md).
#[test]
fn a_member_is_recorded_only_after_a_repeated_majority_verdict() {
    let (agreed, outvoted) = (round([UP; 3], [1, 1, 1], false), round([UP; 3], [1, 1, 2], false));
    assert_eq!(steps([&agreed, &outvoted], None, Mandate::Auto), []);
    assert_eq!(steps([&outvoted, &outvoted], None, Mandate::Auto), [record(None)]);
    let restarted = round([UP, UP, VoterProcess::Answering { pid: 2 }], [1, 1, 2], false);
    assert_eq!(steps([&outvoted, &restarted], None, Mandate::Auto), []);
    for hashes in [[1, 2, 3], [1, 0, 2]] {
        let disputed = round([UP; 3], hashes, true);
        assert_eq!(steps([&disputed, &disputed], None, Mandate::Auto), []);
    }
}

#[test]
fn an_outvoted_member_is_stopped_in_every_mode_but_only_while_the_majority_serves() {
    let outvoted = &round([UP; 3], [1, 1, 2], true);
    let needed = Record::Current { finding: None, majority_serves: false };
    for mandate in [Mandate::Report, Mandate::Auto] {
        assert_eq!(steps([outvoted; 2], Some(OUTVOTED), mandate), [Step::TakeOut("n3".to_owned())]);
        assert_eq!(steps([outvoted; 2], Some(needed), mandate), []);
    }
    assert_eq!(steps([outvoted; 2], Some(OUTVOTED), Mandate::Paused), []);
}

#[test]
fn the_alarm_is_cleared_once_the_outvoted_member_cannot_serve() {
    let with = |n3| round([UP, UP, n3], [1, 1, 0], true);
    let stopped = &with(VoterProcess::Stopped);
    assert_eq!(steps([stopped; 2], Some(OUTVOTED), Mandate::Report), [Step::Disarm]);
    assert_eq!(steps([stopped; 2], Some(Record::Replaced), Mandate::Report), [Step::Disarm]);
    assert_eq!(steps([stopped; 2], Some(OUTVOTED), Mandate::Paused), []);
    assert_eq!(steps([stopped; 2], None, Mandate::Auto), [], "n3 was never compared");
    for may_serve in [UP, VoterProcess::Starting, VoterProcess::Unknown] {
        let steps = steps([&with(may_serve); 2], Some(OUTVOTED), Mandate::Report);
        let stops = (may_serve != VoterProcess::Unknown).then(|| Step::TakeOut("n3".to_owned()));
        assert_eq!(steps, Vec::from_iter(stops));
    }
    let agreed = &round([UP; 3], [1, 1, 1], true);
    assert_eq!(steps([agreed; 2], None, Mandate::Auto), [Step::DisarmUnexplained]);
    assert_eq!(steps([agreed; 2], None, Mandate::Report), []);
}

#[test]
fn a_member_that_agrees_again_is_cleared() {
    let agreed = &round([UP; 3], [1, 1, 1], false);
    assert_eq!(steps([agreed; 2], Some(OUTVOTED), Mandate::Auto), [Step::Resolve("n3".to_owned())]);
}

#[test]
fn barred_members_skip_their_check_only_if_a_correct_majority_needs_them() {
    let unchecked = |standings, hashes| {
        let all = steps([&round(standings, hashes, false); 2], None, Mandate::Report);
        all.iter().filter(|step| matches!(step, Step::StartUnchecked(_))).count()
    };
    assert_eq!(unchecked([BARRED, BARRED, VoterProcess::Starting], [0, 0, 0]), 2);
    assert_eq!(unchecked([BARRED, UP, UP], [0, 1, 2]), 1);
    assert_eq!(unchecked([BARRED, VoterProcess::Unknown, VoterProcess::Starting], [0, 0, 0]), 0);
    assert_eq!(unchecked([UP, UP, BARRED], [1, 1, 0]), 0);
    assert_eq!(unchecked([UP, UP, BARRED], [0, 0, 0]), 0, "a failed comparison shows nothing");
}

#[test]
fn a_member_that_an_agreeing_majority_bars_twice_is_recorded() {
    let first = &round([UP, UP, BARRED], [1, 1, 0], false);
    let second = &round([UP, UP, VoterProcess::Barred { ended_ms: 2 }], [1, 1, 0], false);
    assert_eq!(steps([first, first], None, Mandate::Auto), []);
    assert_eq!(
        steps([first, second], None, Mandate::Auto),
        [record(Some(Finding::FailsInitialCheck))]
    );
}
