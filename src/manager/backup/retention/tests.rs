//! Tests of the retention rules.

use proptest::prelude::*;

use super::*;

const RULES: Retention = Retention {
    last: 2,
    hourly: 3,
    daily: 3,
    weekly: 2,
    monthly: 2,
    max_age: None,
    max_bytes: None,
    deltas: Duration::from_secs(DAY),
};

fn backup(revision: i64, at_s: u64) -> Candidate {
    let id = BackupId { epoch: 1, revision, at_s };
    Candidate { id, bytes: 10, is_verified: false, manual: false }
}

fn kept(candidates: Vec<Candidate>, rules: &Retention, now_s: u64) -> Vec<i64> {
    let evaluated = evaluate_all(candidates, rules, now_s);
    let kept = evaluated.iter().filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
    kept.map(|(candidate, _)| candidate.id.revision).collect()
}

#[test]
fn the_example_in_the_manual_has_these_verdicts() {
    let nightly = (3..=16).map(|day| Candidate {
        id: format!("202703{day:02}T030000Z-e1-r{}", 1000 + 100 * day).parse().unwrap(),
        bytes: 10,
        is_verified: true,
        manual: day == 11,
    });
    let nightly = Vec::from_iter(nightly);
    let now_s = nightly[13].id.at_s + HOUR;
    let rules = Retention { last: 2, hourly: 0, daily: 4, weekly: 3, monthly: 0, ..RULES };
    let backups = evaluate_all(nightly, &rules, now_s);
    let evaluated = Evaluated { backups, damaged: Vec::new(), deltas: Vec::new() };
    let lines = Vec::from_iter(evaluated.lines().map(|(_, line)| line)).join("\n");
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/backups/retention.md");
    assert!(std::fs::read_to_string(page).unwrap().contains(&lines), "{lines}");
}

#[test]
fn only_max_age_prunes_a_pinned_backup_and_it_keeps_no_deltas() {
    let history = crate::fixture::history(&vec![vec![(1, 0, false)]; 9]);
    let (store, mut old) = crate::fixture::recorded(&disk::sim::SimDisk::new(), &history, 2, 2);
    let mut new = old.clone();
    (old.pinned, new.id) = (true, backup(50, 400 * DAY).id);
    let (backups, deltas) = ([new, old].map(Backup::unverified), store.deltas().unwrap());
    let text = "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\n[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
    let mut rules = spec::parse("/c.toml".as_ref(), text).unwrap().spec.backup.unwrap();
    rules.keep = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let evaluated = evaluate(&backups, &deltas, &rules, 400 * DAY);
    assert_eq!(evaluated.backups[1].1, RetentionVerdict::Keep(vec![PINNED]));
    assert_eq!(evaluated.deltas.len(), deltas.len());
    rules.keep.max_age = Some(Duration::from_secs(365 * DAY));
    let evaluated = evaluate(&backups, &deltas, &rules, 400 * DAY);
    assert_eq!(evaluated.backups[1].1, RetentionVerdict::Delete(NO_RULE));
}

#[test]
fn the_loss_of_a_first_delta_does_not_cost_its_base_and_the_later_deltas() {
    let delta = |after| (DeltaId { after, end: backup(after + 1, DAY).id, is_encrypted: false }, 1);
    let evaluated = |deltas: &[_], rules: &Retention| {
        let mut backups = evaluate_all(vec![backup(1, DAY), backup(5, DAY)], rules, DAY);
        keep_delta_bases(&mut backups, deltas, rules, DAY);
        let gone = evaluate_deltas(deltas, &backups, rules, None, DAY);
        (matches!(backups[1].1, RetentionVerdict::Keep(_)), gone.len())
    };
    let rules = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let rules = Retention { deltas: Duration::from_secs(HOUR), ..rules };
    assert_eq!(evaluated(&[2, 3, 4].map(delta), &rules), (true, 0));
    assert_eq!(evaluated(&[5, 6].map(delta), &rules), (false, 0));
    let limited = Retention { max_bytes: Some(1000), ..rules };
    assert_eq!(evaluated(&[2, 3, 4].map(delta), &limited), (false, 0));
}

#[test]
fn without_verification_an_unconfirmed_backup_does_not_displace_the_last_confirmed_one() {
    let history = crate::fixture::history(&vec![vec![(1, 0, false)]; 3]);
    let (_, manifest) = crate::fixture::recorded(&disk::sim::SimDisk::new(), &history, 2, 2);
    let text = "[cluster]\nname = \"c\"\n[backup]\nto = \"/b\"\nverify = false\n[[node]]\nname = \"n\"\nhost = \"127.0.0.1\"\n";
    let mut rules = spec::parse("/c.toml".as_ref(), text).unwrap().spec.backup.unwrap();
    rules.keep = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let backups = [(1, 1), (2, 1), (3, 0), (4, 0)].map(|(revision, witnesses)| {
        let mut manifest = manifest.clone();
        manifest.id = backup(revision, 0).id;
        manifest.confirmed_by = Some(vec!["n2".to_owned(); witnesses]);
        Backup::unverified(manifest)
    });
    let evaluated = evaluate(&backups, &[], &rules, 400 * DAY).backups.into_iter();
    let kept = evaluated.filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
    assert_eq!(Vec::from_iter(kept.map(|(it, _)| it.id.revision)), [4, 2]);
}

#[test]
fn the_newest_backup_of_each_period_is_kept() {
    // One backup every half hour for fifty days.
    let all: Vec<_> = (0..2400).map(|at| backup(at, at.unsigned_abs() * HOUR / 2)).collect();
    let now = 2400 * HOUR / 2;
    // The last two; the last of each of three hours and days; Sundays; the end of January.
    assert_eq!(kept(all.clone(), &RULES, now), [2399, 2398, 2397, 2395, 2351, 2303, 2207, 1487]);
    let young = Retention { max_age: Some(Duration::from_secs(2 * DAY)), ..RULES };
    assert_eq!(kept(all.clone(), &young, now), [2399, 2398, 2397, 2395, 2351]);
    let small = Retention { max_bytes: Some(35), ..RULES };
    assert_eq!(kept(all, &small, now), [2399, 2398, 2397]);
}

#[test]
fn the_latest_verified_backup_is_kept_regardless_of_age_and_size() {
    let mut old = backup(1, 0);
    (old.is_verified, old.bytes) = (true, 1 << 40);
    let all = vec![backup(3, 100 * DAY), old, backup(2, 50 * DAY)];
    let strict =
        Retention { last: 1, max_age: Some(Duration::from_secs(1)), max_bytes: Some(1), ..RULES };
    // Also when a clock is years ahead.
    for now in [100 * DAY, 9999 * DAY] {
        assert_eq!(kept(all.clone(), &strict, now), [3, 1]);
    }
}

#[test]
fn the_last_backup_before_a_restore_is_kept() {
    let id = |epoch, revision| BackupId { epoch, revision, at_s: 50 * DAY };
    let backup = |id| Candidate { id, bytes: 1, is_verified: true, manual: false };
    let mut all: Vec<_> = (1..9).map(|revision| backup(id(1, revision))).collect();
    all.extend((1..9).map(|revision| backup(id(2, 100 + revision))));
    let strict = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
    assert_eq!(kept(all, &strict, 50 * DAY), [108, 8]);
}

fn delta(after: i64) -> (DeltaId, u64) {
    let at_s = (after.unsigned_abs() + 10) * HOUR;
    (
        DeltaId {
            end: BackupId { epoch: 1, revision: after + 10, at_s },
            after,
            is_encrypted: false,
        },
        5,
    )
}

#[test]
fn recent_deltas_are_kept_if_a_backup_precedes_them() {
    let deltas: Vec<_> = (0..10).map(|at| delta(at * 10)).collect();
    let mut all = vec![backup(15, 15 * HOUR), backup(42, 42 * HOUR), backup(80, 80 * HOUR)];
    all[2].is_verified = true;
    all.push(backup(95, 95 * HOUR));
    let gone = |rules: &Retention, verifies: bool| {
        let evaluated = evaluate_all(all.clone(), rules, 100 * HOUR);
        let gone =
            evaluate_deltas(&deltas, &evaluated, rules, verifies.then_some(all[2].id), 100 * HOUR);
        gone.into_iter().map(|(id, reason)| (id.after, reason)).collect::<Vec<_>>()
    };
    let old = "older than `keep-deltas`";
    let rules = Retention { last: 4, deltas: Duration::from_secs(55 * HOUR), ..RULES };
    // The state at hour 45 needs the backup of hour 42 and the deltas after it.
    assert_eq!(gone(&rules, true), [(0, "no backup precedes it"), (10, old), (20, old), (30, old)]);
    let rules = Retention { max_bytes: Some(60), deltas: Duration::from_secs(DAY * 9), ..rules };
    let full = "exceeds `max-bytes`";
    let expected = Vec::from_iter((0..6).map(|at| (at * 10, full)));
    assert_eq!(gone(&rules, true), expected, "40 for the backups, 20 for the last four");
    let rules = Retention { max_bytes: Some(1), ..rules };
    assert_eq!(gone(&rules, true).len(), 8);
    assert_eq!(gone(&rules, false).len(), 9, "none is ever verified");
}

#[test]
fn recent_deltas_outlast_the_loss_of_their_backup() {
    let (deltas, rules) = ([0, 10, 20].map(delta), RULES);
    let gone = |now| {
        let evaluated = evaluate_all(vec![backup(30, 30 * HOUR)], &rules, now);
        evaluate_deltas(&deltas, &evaluated, &rules, None, now).len()
    };
    assert_eq!([gone(30 * HOUR), gone(53 * HOUR), gone(54 * HOUR)], [0, 0, 3]);
}

#[test]
fn every_state_within_keep_deltas_stays_restorable_and_older_ones_expire() {
    let rules = Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let rules = Retention { deltas: Duration::from_secs(100 * HOUR), ..rules };
    let (mut backups, mut deltas) = (vec![backup(0, 0)], Vec::new());
    for hour in (10..900_i64).step_by(10) {
        let now = hour.unsigned_abs() * HOUR;
        backups.push(backup(hour, now));
        deltas.push(delta(hour - 10));
        let mut evaluated = evaluate_all(backups, &rules, now);
        keep_delta_bases(&mut evaluated, &deltas, &rules, now);
        let gone = evaluate_deltas(&deltas, &evaluated, &rules, None, now);
        deltas.retain(|(id, _)| gone.iter().all(|it| it.0 != *id));
        evaluated.retain(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
        backups = evaluated.into_iter().map(|it| it.0).collect();
        let (first, ids) =
            (backups[backups.len() - 1].id, Vec::from_iter(deltas.iter().map(|it| it.0)));
        assert_eq!(restorable_to(first, &ids).revision, hour);
        assert!(
            (hour - 220..=(hour - 100).max(0)).contains(&first.revision),
            "{hour}: {backups:?}"
        );
        assert!(backups.len() <= 3 && deltas.len() <= 22, "{hour}: {backups:?}");
    }
}

#[test]
fn the_base_of_the_deltas_after_a_gap_is_kept() {
    let all: Vec<_> = (1..10).map(|at| backup(at * 10, at.unsigned_abs() * 60)).collect();
    let rules = Retention { last: 1, hourly: 1, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let stay = |deltas: &[(DeltaId, u64)]| {
        let mut evaluated = evaluate_all(all.clone(), &rules, 600);
        keep_delta_bases(&mut evaluated, deltas, &rules, 600);
        let stay =
            evaluated.iter().filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
        stay.map(|(it, _)| it.id.revision).collect::<Vec<_>>()
    };
    assert_eq!(stay(&[]), [90]);
    // Revisions 25 to 50 are not recorded.
    let known = [0, 10, 50, 60, 70, 80, 90].map(delta);
    assert_eq!(stay(&known), [90, 50, 10]);
}

#[test]
fn a_manual_backup_is_kept_for_a_week() {
    let mut requested = backup(1, 10 * DAY);
    requested.manual = true;
    let rules = Retention { last: 1, hourly: 1, daily: 0, weekly: 0, monthly: 0, ..RULES };
    let all = vec![backup(3, 12 * DAY), backup(2, 11 * DAY), requested];
    assert_eq!(kept(all.clone(), &rules, 12 * DAY), [3, 1]);
    assert_eq!(kept(all, &rules, 17 * DAY), [3]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// For any rules and clocks, the latest and the latest verified backup are kept, and
    /// pruning is idempotent.
    #[test]
    fn no_rules_delete_the_last_verified_backup(
        backups in prop::collection::vec((0_i64..50, 0_u64..100 * DAY, 0_u64..100, any::<bool>()), 1..40),
        (last, hourly, daily) in (0_u32..4, 0_u32..4, 0_u32..4),
        (age, bytes, now) in (0_u64..100 * DAY, 0_u64..500, 0_u64..200 * DAY),
    ) {
        let rules = Retention {
            last, hourly, daily, weekly: 0, monthly: 0,
            max_age: Some(Duration::from_secs(age)), max_bytes: Some(bytes),
            deltas: Duration::from_secs(age),
        };
        let all: Vec<_> = backups.into_iter().map(|(revision, at_s, bytes, is_verified)| {
            Candidate { bytes, is_verified, ..backup(revision, at_s) }
        }).collect();
        let evaluated = evaluate_all(all.clone(), &rules, now);
        prop_assert_eq!(evaluated.len(), all.len());
        let stays: Vec<_> = evaluated.iter()
            .filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)))
            .map(|(candidate, _)| *candidate).collect();
        let newest = |of: &dyn Fn(&&Candidate) -> bool| all.iter().filter(of).map(|it| it.id).max();
        prop_assert!(stays.iter().any(|it| Some(it.id) == newest(&|_| true)));
        let verified = newest(&|it| it.is_verified);
        prop_assert!(verified.is_none() || stays.iter().any(|it| Some(it.id) == verified));
        let again = evaluate_all(stays, &rules, now);
        prop_assert!(again.iter().all(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_))), "{again:?}");
        // The deltas after that backup are kept too.
        let deltas: Vec<_> = (0..60).map(|after| {
            let end = BackupId { epoch: 1, revision: after + 1, at_s: now / 2 };
            (DeltaId { end, after, is_encrypted: false }, 9)
        }).collect();
        let gone: Vec<_> = evaluate_deltas(&deltas, &evaluated,&rules, evaluated.iter().map(|it| it.0).find(|it| it.is_verified).map(|it| it.id), now).into_iter().map(|(id, _)| id).collect();
        let left: Vec<_> = deltas.iter().map(|(id, _)| *id).filter(|id| !gone.contains(id)).collect();
        let last = verified.or_else(|| newest(&|_| true)).expect("one at least");
        prop_assert_eq!(restorable_to(last, &left).revision, 60);
    }
}
