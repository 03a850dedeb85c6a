//! Every combination of facts has exactly one decision.

use crate::{
    condition::{DirState, HealthState, LineageState, Listed, NodeCondition, ProcessState},
    table::{self, BlockReason, NodeDecision, RENEWED, ROWS, WaitReason},
};

const RUNS: [ProcessState; 9] = [
    ProcessState::Unknown,
    ProcessState::Foreign,
    ProcessState::Removed,
    ProcessState::Starting,
    ProcessState::Current,
    ProcessState::Changed,
    ProcessState::Stopped,
    ProcessState::Pausing,
    ProcessState::Looping,
];

fn all() -> Vec<NodeCondition> {
    let mut all = Vec::new();
    for record in LineageState::ALL {
        for run in RUNS {
            for dir in DirState::ALL {
                for listed in Listed::ALL {
                    for health_state in HealthState::ALL {
                        let (record, dir) = (*record, *dir);
                        let (listed, health_state) = (*listed, *health_state);
                        all.push(NodeCondition { record, run, dir, listed, health_state });
                    }
                }
            }
        }
    }
    all
}

fn alive(run: ProcessState) -> bool {
    match run {
        ProcessState::Starting | ProcessState::Current | ProcessState::Changed => true,
        ProcessState::Unknown
        | ProcessState::Foreign
        | ProcessState::Removed
        | ProcessState::Stopped
        | ProcessState::Pausing
        | ProcessState::Looping => false,
    }
}

#[test]
fn exactly_one_row_matches_every_combination() {
    assert_eq!(all().len(), 4 * 9 * 9 * 4 * 3);
    for condition in all() {
        let rows: Vec<_> = ROWS.iter().filter(|row| row.matches(condition)).collect();
        let resting = usize::from(table::resting_decision(condition).is_some());
        assert_eq!(rows.len() + resting, 1, "{condition:?}: {rows:#?}");
    }
}

#[test]
fn replacement_needs_a_member_list_and_the_nodes_own_directory() {
    for condition in all() {
        assert!(RENEWED.iter().filter(|row| row.matches(condition)).count() < 2, "{condition:?}");
        let abandoned = table::decision_renewed(condition);
        let kept = table::decision(condition);
        if abandoned != kept {
            assert_eq!(condition.record, LineageState::Formed, "{condition:?}");
            assert_ne!(condition.listed, Listed::Unknown, "{condition:?}");
            assert!(
                ![ProcessState::Unknown, ProcessState::Foreign].contains(&condition.run),
                "{condition:?}"
            );
            let alien = [DirState::Unknown, DirState::Other, DirState::Foreign, DirState::Fenced];
            assert!(!alien.contains(&condition.dir), "{condition:?}");
            assert!(
                [NodeDecision::Replace, NodeDecision::Rejoin].contains(&abandoned),
                "{condition:?}"
            );
        }
    }
}

#[test]
fn every_row_is_needed() {
    for row in ROWS.iter().chain(RENEWED) {
        assert!(all().iter().any(|condition| row.matches(*condition)), "{row:?}");
    }
}

/// R2: `new` is used only for a node that never had data, under a prepared or absent record, and
/// never if a cluster lists it as started.
#[test]
fn new_needs_a_readable_record_that_was_not_sealed_and_a_known_empty_dir() {
    for condition in all() {
        if [NodeDecision::StartNew, NodeDecision::Fresh].contains(&table::decision(condition)) {
            assert_eq!(condition.run, ProcessState::Stopped, "{condition:?}");
            assert_eq!(condition.dir, DirState::Empty, "{condition:?}");
            assert!(
                [LineageState::Absent, LineageState::Prepared].contains(&condition.record),
                "{condition:?}"
            );
            assert!(![Listed::In, Listed::Out].contains(&condition.listed), "{condition:?}");
        }
    }
}

/// R13, R14: an unreadable record neither starts nor stops anything.
#[test]
fn an_unreadable_record_only_keeps_or_waits() {
    for condition in all().into_iter().filter(|condition| condition.record == LineageState::Unknown)
    {
        let decision = table::decision(condition);
        assert!(
            matches!(decision, NodeDecision::Keep | NodeDecision::Wait(_) | NodeDecision::Block(_)),
            "{condition:?}: {decision:?}"
        );
    }
}

/// R3, R17: a node is started only on data known to be its own, and never on a lost disk.
#[test]
fn only_its_own_data_is_ever_started() {
    for condition in all() {
        let decision = table::decision(condition);
        if decision == NodeDecision::StartOwn {
            assert_eq!(condition.dir, DirState::Own, "{condition:?}");
        }
        if decision == NodeDecision::StartJoin {
            assert_eq!(
                (condition.dir, condition.listed),
                (DirState::Empty, Listed::Unstarted),
                "{condition:?}"
            );
        }
        if ![DirState::Own, DirState::Empty].contains(&condition.dir) {
            let waits = matches!(
                decision,
                NodeDecision::Keep | NodeDecision::Wait(_) | NodeDecision::Block(_)
            );
            let again = matches!(decision, NodeDecision::Rejoin | NodeDecision::Replace);
            assert!(waits || again, "{condition:?}: {decision:?}");
        }
    }
}

/// R5: a removed member is not restarted automatically.
#[test]
fn a_member_that_a_quorum_does_not_list_is_never_started_or_restarted() {
    for condition in all().into_iter().filter(|condition| condition.listed == Listed::Out) {
        let decision = table::decision(condition);
        let again = matches!(decision, NodeDecision::Join | NodeDecision::Rejoin);
        assert!(
            again || matches!(decision, NodeDecision::Wait(_) | NodeDecision::Block(_)),
            "{condition:?}: {decision:?}"
        );
    }
}

/// R1, R5, R17: membership changes need a formed record and a member list from a quorum. Data that
/// is not known to belong to this cluster is left in place.
#[test]
fn membership_changes_need_a_member_list() {
    for condition in all() {
        let decision = table::decision(condition);
        if [NodeDecision::Join, NodeDecision::Rejoin, NodeDecision::Replace].contains(&decision) {
            assert_eq!(condition.record, LineageState::Formed, "{condition:?}");
            assert_ne!(condition.listed, Listed::Unknown, "{condition:?}");
            assert!(!alive(condition.run), "{condition:?}");
            let alien = [DirState::Unknown, DirState::Other, DirState::Foreign, DirState::Fenced];
            assert!(!alien.contains(&condition.dir), "{condition:?}");
        }
        if decision == NodeDecision::Replace {
            assert_ne!(
                (condition.dir, condition.listed),
                (DirState::Own, Listed::In),
                "{condition:?}"
            );
        }
    }
}

#[test]
fn only_running_nodes_are_kept_or_restarted() {
    for condition in all() {
        match table::decision(condition) {
            NodeDecision::Keep => {
                assert_eq!(
                    (condition.run, condition.health_state),
                    (ProcessState::Current, HealthState::Healthy),
                    "{condition:?}"
                );
            }
            NodeDecision::Restart => {
                assert_eq!(condition.run, ProcessState::Changed, "{condition:?}");
            }
            NodeDecision::StartOwn
            | NodeDecision::StartNew
            | NodeDecision::StartJoin
            | NodeDecision::Join
            | NodeDecision::Rejoin
            | NodeDecision::Replace
            | NodeDecision::Fresh => {
                assert!(!alive(condition.run), "{condition:?}");
            }
            NodeDecision::Wait(_) | NodeDecision::Block(_) => {}
        }
    }
}

/// R3, R17: the host's member record takes precedence over the directory's contents.
#[test]
fn a_fenced_directory_waits_and_a_stale_one_is_replaced() {
    for condition in
        all().into_iter().filter(|condition| table::resting_decision(*condition).is_some())
    {
        let decision = table::decision(condition);
        let is_readable = condition.record != LineageState::Unknown;
        if condition.dir == DirState::Fenced && is_readable {
            assert_eq!(decision, NodeDecision::Wait(WaitReason::Fenced), "{condition:?}");
        }
        if condition.dir == DirState::Stale && condition.record == LineageState::Formed {
            let desired = match condition.listed {
                Listed::In | Listed::Unstarted => NodeDecision::Replace,
                Listed::Out => NodeDecision::Rejoin,
                Listed::Unknown => NodeDecision::Block(BlockReason::Stale),
            };
            assert_eq!(decision, desired, "{condition:?}");
        }
    }
}

/// Stopped nodes are decided by `lineage::start` alone.
#[test]
fn every_stopped_state_has_a_decision() {
    for condition in all() {
        assert_ne!(
            table::decision(condition),
            NodeDecision::Wait(WaitReason::Unforeseen),
            "{condition:?}"
        );
    }
}
