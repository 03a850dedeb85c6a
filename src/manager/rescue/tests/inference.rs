//! Rescues that have to guess what the log's requests did.

use super::{
    Files, checksummed,
    pager::PAGE,
    run, run_with,
    tenants::{FORBIDDEN, STALE},
    workload::{BUMP, History, State},
};
use crate::{Access, AfterGap, Doubt, Later, Report, Uncertainty, Verdict};

const ENTRIES: usize = 500;

/// The database of the first commit after entry `index`.
fn database(history: &History, index: usize) -> Vec<u8> {
    history.databases[0].iter().find(|it| it.0 > index).unwrap().1.clone()
}

/// The log, with a zeroed block after so many tenths of it.
fn holed(mut log: Vec<u8>, tenths: usize) -> Vec<u8> {
    let start = log.len() / PAGE * tenths / 10 * PAGE;
    log[start..][..PAGE].fill(0);
    log
}

/// The percentage of keys that are right, among those that exist in either state.
fn current(state: &State, history: &History) -> usize {
    let truth = &history.states.last().unwrap().1.keys;
    let right = state
        .keys
        .values()
        .filter(|it| truth.get(&it.key).is_some_and(|true_| true_.value == it.value));
    let surplus = state.keys.keys().filter(|it| !truth.contains_key(*it));
    right.count() * 100 / (truth.len() + surplus.count())
}

/// Requires that no forbidden write was applied. If the gap hides a change to the users, one may
/// have filled a key that is listed as disputed. Returns whether the users are the true ones.
fn check_forbidden(history: &History, report: &Report, state: &State) -> bool {
    let has_true_users = state.access == history.states.last().unwrap().1.access;
    for row in state.keys.values().filter(|it| it.value.starts_with(FORBIDDEN)) {
        let listed = report.doubtful.iter().find(|it| it.key == row.key).unwrap();
        assert!(!has_true_users && listed.reasons.contains(&Doubt::Disputed), "{listed:?}");
    }
    has_true_users
}

#[test]
fn the_writes_behind_a_bad_block_are_counted_and_merged_on_request() {
    let mut shares = Vec::new();
    for seed in 0..4 {
        let history = History::of_tenants(seed, ENTRIES);
        let log = Some(holed(history.log(0, 100), 3));
        let member = [Files { database: database(&history, 130), log }];
        let (before, state) = run(&member).unwrap();
        assert_eq!((before.verdict, before.later_writes), (Verdict::Complete, Later::Lost));
        assert!(before.writes_after_gap > 150 && current(&state, &history) < 50, "{before:?}");

        let (report, state) = run_with(&member, AfterGap::Merge).unwrap();
        assert!(
            report.verdict == Verdict::Partial && report.uncertain.contains(&Uncertainty::Merged)
        );
        assert_eq!(report.writes_after_gap, before.writes_after_gap);
        assert!(report.revision >= before.highest_revision && report.revision > before.revision);
        let has_true_users = check_forbidden(&history, &report, &state);
        assert!(has_true_users || report.access != Access::Intact, "seed {seed}");
        shares.push(current(&state, &history));
    }
    assert!(shares.iter().sum::<usize>() >= 95 * shares.len(), "{shares:?}");
}

#[test]
fn a_backup_improves_a_log_that_does_not_reach_back_to_it() {
    for seed in 0..4 {
        let history = History::of_tenants(seed, ENTRIES);
        let log = Files { database: Vec::new(), log: Some(history.log(0, 350)) };
        let (report, alone) = run_with(std::slice::from_ref(&log), AfterGap::Merge).unwrap();
        assert!(report.uncertain.contains(&Uncertainty::Refused), "{report:?}");
        let backup = checksummed(&database(&history, 280));
        let in_place = Files { database: database(&history, 280), ..log.clone() };
        for sources in [&[log, backup][..], &[in_place]] {
            let (_, state) = run_with(sources, AfterGap::Merge).unwrap();
            assert!(current(&state, &history) > current(&alone, &history), "seed {seed}");
        }
    }
}

#[test]
fn users_from_the_log_decide_if_the_database_is_lost() {
    let (mut with_true_users, mut requested, mut applied) = (0, 0, 0);
    for seed in 0..4 {
        let history = History::of_tenants(seed, 300);
        let log = holed(history.log(0, 0), 1);
        requested += log.windows(STALE.len()).filter(|it| *it == STALE).count();
        let (report, state) = run(&[Files { database: Vec::new(), log: Some(log) }]).unwrap();
        with_true_users += usize::from(check_forbidden(&history, &report, &state));
        applied += state.keys.values().filter(|it| it.value.starts_with(STALE)).count();
    }
    // A failed comparison passes only if the log shows too little of its key.
    assert!(with_true_users > 0 && applied * 8 < requested, "{applied} of {requested}");
}

#[test]
fn a_restored_cluster_keeps_its_revision_without_its_database() {
    let history = History::of_tenants(1, 100).restored(2, 100);
    let (report, _) = run(&[Files { database: Vec::new(), log: Some(history.log(0, 1)) }]).unwrap();
    let last = history.states[99].0;
    assert!(last > BUMP && (last - 20..=last).contains(&report.revision), "{report:?}");
}
