//! Particular kinds of damage and combinations of sources.

use aws_lc_rs::digest;

use super::{Files, pager::PAGE, run, workload::History};
use crate::{Access, Doubt, Later, RescueError, Verdict};

const PURGED: usize = 120;

fn member(history: &History, number: usize) -> Files {
    let database = history.databases[number].last().unwrap().1.clone();
    Files { database, log: Some(history.log(number, PURGED)) }
}

/// Zeroes every page that contains `needle`.
fn erase(mut files: Files, needle: &[u8]) -> Files {
    let has = |page: &&mut [u8]| page.windows(needle.len()).any(|it| it == needle);
    files.database.chunks_mut(PAGE).filter(has).for_each(|it| it.fill(0));
    files
}

#[test]
fn other_members_or_an_older_snapshot_fill_a_hole_that_the_log_does_not_reach() {
    let history = History::new(1, 200);
    let truth = &history.states[199].1;
    let mut old: Vec<_> = truth.keys.values().collect();
    old.sort_by_key(|it| it.mod_revision);
    let members = [0, 1, 2].map(|it| erase(member(&history, it), &old[it * 14].key));
    let (report, state) = run(&members[..1]).unwrap();
    assert!(report.verdict == Verdict::Partial && !state.keys.contains_key(&old[0].key));
    assert!(report.lost_revisions.iter().any(|it| (it.0..=it.1).contains(&old[0].mod_revision)));

    let file = &history.databases[1].iter().find(|it| it.0 > PURGED).unwrap().1;
    let database = [file, digest::digest(&digest::SHA256, file).as_ref()].concat();
    for sources in [&members[..], &[members[0].clone(), Files { database, log: None }]] {
        let (report, state) = run(sources).unwrap();
        assert!(report.verdict == Verdict::Complete && state == *truth, "{report:?}");
        assert_eq!((report.later_writes, report.access), (Later::NoSign, Access::Intact));
    }
}

#[test]
fn a_copy_of_a_damaged_member_confirms_none_of_its_values() {
    let history = History::new(1, 200);
    let damaged = erase(member(&history, 0), b"/key/01");
    let (alone, _) = run(std::slice::from_ref(&damaged)).unwrap();
    assert!(alone.doubtful.iter().any(|it| it.0 == Doubt::MaybeTorn));
    assert_eq!(run(&[damaged.clone(), damaged]).unwrap().0.doubtful, alone.doubtful);
}

#[test]
fn another_history_with_the_same_cluster_id_is_refused() {
    let [one, other] = [1, 2].map(|seed| member(&History::new(seed, 130), 0));
    let without_log = Files { log: None, ..other.clone() };
    for other in [without_log, Files { database: Vec::new(), ..other }] {
        assert!(matches!(run(&[one.clone(), other]), Err(RescueError::Unrelated { .. })));
    }
}

#[test]
fn unreadable_users_are_reported_and_an_empty_file_fails() {
    let (report, _) = run(&[erase(member(&History::new(1, 150), 0), b"authUsers")]).unwrap();
    assert_eq!(
        (report.verdict, report.access, report.auth_enabled),
        (Verdict::Partial, Access::Lost, false)
    );
    let (report, _) = run(&[Files { database: vec![0; 8 * PAGE], log: None }]).unwrap();
    assert_eq!(report.verdict, Verdict::Failed);
}
