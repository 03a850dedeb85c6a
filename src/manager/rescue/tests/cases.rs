//! Particular kinds of damage and combinations of sources.

use super::{Files, checksummed, pager::PAGE, run, workload::History};
use crate::{Access, DamageKind, Doubt, Later, RescueError, Uncertainty, Verdict};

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
    for sources in [&members[..], &[members[0].clone(), checksummed(file)]] {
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
    assert!(alone.doubtful.iter().any(|it| it.reasons.contains(&Doubt::MaybeTorn)));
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
fn a_snapshot_that_shares_no_write_with_the_log_is_never_complete() {
    let (own, other) = (History::new(1, 130), History::new(2, 200));
    let snapshot = |index: usize| {
        let file = &other.databases[0].iter().find(|it| it.0 > index).unwrap().1;
        checksummed(file)
    };
    let log = Files { database: Vec::new(), log: Some(own.log(0, PURGED)) };
    let ahead = run(&[log.clone(), snapshot(150)]);
    assert!(matches!(ahead, Err(RescueError::Unrelated { .. })), "{:?}", ahead.map(|it| it.0));
    let (report, state) = run(&[log, snapshot(30)]).unwrap();
    assert!(report.uncertain.contains(&Uncertainty::Unlinked), "{report:?}");
    let last = own.states[129].1.keys.values().max_by_key(|it| it.mod_revision).unwrap();
    assert_eq!((report.verdict, &state.keys[&last.key].value), (Verdict::Partial, &last.value));
}

#[test]
fn a_subtree_in_the_place_of_an_outdated_root_is_not_complete() {
    let history = History::new(1, 200);
    let [.., (_, old), (_, new)] = &history.databases[0][..] else { panic!("two commits") };
    let key_root = |file: &[u8]| {
        let at = file.chunks(PAGE).take(2).map(|it| (number(it, 64), number(it, 32))).max();
        let root = &file[at.unwrap().1 * PAGE..];
        let mut names =
            (0..).map(|it| 16 + it * 16).map(|it| it + number(root, it + 4) % (1 << 32));
        number(root, names.find(|it| root[*it..].starts_with(b"key")).unwrap() + 3)
    };
    // The new meta page is lost, and the old root's page holds the last child of the new root.
    let mut database = [&old[..2 * PAGE], &new[2 * PAGE..]].concat();
    let (target, root) = (key_root(old) * PAGE, &new[key_root(new) * PAGE..]);
    let child = number(root, usize::from(root[10]) * 16 + 8) * PAGE;
    database.copy_within(child + 8..child + PAGE, target + 8);
    let (report, state) = run(&[Files { database, ..member(&history, 0) }]).unwrap();
    assert!(report.verdict == Verdict::Partial || state == history.states[199].1, "{report:?}");
}

#[test]
fn a_copy_that_was_started_hides_no_entry_of_the_log() {
    let history = History::of_tenants(1, 200);
    let log = Files { database: Vec::new(), log: Some(history.log(0, 20)) };
    let truth = &history.states[199].1;
    let adds_user = |it: &usize| history.states[*it].1.access != history.states[it - 1].1.access;
    let copy = History::of_tenants(1, (40..190).find(adds_user).unwrap());

    let (report, state) = run(&[log.clone(), checksummed(&copy.started_copy(Some(3)))]).unwrap();
    assert!(report.damage.iter().any(|it| it.kind == DamageKind::Diverged), "{report:?}");
    assert!(report.verdict == Verdict::Partial && state == *truth, "{report:?}");

    let (report, state) = run(&[log.clone(), checksummed(&copy.started_copy(Some(2)))]).unwrap();
    assert!(state == *truth, "the copy has reached the log's term: {report:?}");

    let (report, state) = run(&[log, checksummed(&copy.started_copy(None))]).unwrap();
    assert!(report.files_without_term == ["/source-1"] && state == *truth, "{report:?}");
}

#[test]
fn a_value_with_a_foreign_block_is_listed_first_and_named_as_damage() {
    let history = History::new(1, 200);
    let (index, file) = history.databases[0].last().unwrap();
    let large = history.states[index - 1].1.keys.values().find(|it| it.value.len() > PAGE).unwrap();
    let (report, _) = run(&[Files { database: file.clone(), log: None }]).unwrap();
    assert_eq!((report.verdict, report.unchecked_values), (Verdict::Complete, report.keys));
    for filler in [0, b'x'] {
        let (mut database, tail) = (file.clone(), &large.value[large.value.len() - 8..]);
        for at in (0..file.len()).filter(|it| file[*it..].starts_with(tail)) {
            database[at / PAGE * PAGE..][..PAGE].fill(filler);
        }
        let (report, _) = run(&[Files { database, log: None }]).unwrap();
        let first = &report.doubtful[0];
        assert_eq!((&first.key[..], first.reason()), (&large.key[..], Doubt::Damaged));
        assert!(report.damage.iter().any(|it| it.kind == DamageKind::Values { count: 1 }));
    }
}

fn number(bytes: &[u8], at: usize) -> usize {
    usize::try_from(u64::from_le_bytes(*bytes[at..].first_chunk().unwrap())).unwrap()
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
