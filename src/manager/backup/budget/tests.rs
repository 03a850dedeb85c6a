//! Tests of the budget's decisions.

use std::{collections::BTreeSet, time::Duration};

use proptest::prelude::*;

use super::{
    relief::{total, with_orphans},
    *,
};
use crate::{Backup, BackupId, DeltaId, FileId, Inventory, Verified};

const MIB: u64 = 1 << 20;
const HOUR: u64 = 3600;
const BUDGET: Budget = Budget {
    database: Some(100 * MIB),
    snapshot: 100 * MIB,
    replayed: 100 * MIB,
    backup: 50 * MIB,
    has_scratch: true,
    verifies: true,
};

fn rules(settings: &str) -> spec::BackupSpec {
    let text = format!(
        "[cluster]\nname = 'c'\n[backup]\nto = '/b'\n{settings}\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n"
    );
    spec::parse("/c.toml".as_ref(), &text).unwrap().spec.backup.unwrap().for_dirs()
}

fn id(hour: u32) -> BackupId {
    BackupId { epoch: 1, revision: hour.into(), at_s: u64::from(hour) * HOUR }
}

/// Verified hourly backups, each followed by one delta.
fn hourly(count: u32, delta_bytes: u64) -> Inventory {
    let writes = crate::fixture::history(&vec![vec![(1, 0, false)]; 3]);
    let (_, mut manifest) = crate::fixture::recorded(&disk::sim::SimDisk::new(), &writes, 2, 2);
    (manifest.stored.bytes, manifest.manual) = (BUDGET.backup, false);
    let backups = (0..count).rev().map(|hour| {
        manifest.id = id(hour);
        Backup { verified: Some(Verified::new(0)), ..Backup::unverified(manifest.clone()) }
    });
    let delta = |hour: u32| DeltaId { end: id(hour + 1), after: hour.into(), is_encrypted: false };
    let deltas = (0..count).map(|hour| (delta(hour), delta_bytes)).collect();
    Inventory { backups: backups.collect(), deltas, ..Inventory::default() }
}

fn points(files: &Inventory) -> Vec<Point> {
    history(0, files, &rules(""), 24 * HOUR)
}

fn when_short_of(mib: u64, points: &[Point]) -> BTreeSet<Item> {
    relieve(&BUDGET, BUDGET.for_everything() - mib * MIB, points)
}

#[test]
fn a_copy_of_deltas_includes_the_backup_that_they_follow_r22() {
    let (local, mut bucket) = (hourly(3, 700), hourly(3, 700));
    bucket.backups.retain(|it| it.id != id(1));
    let point = points(&local).into_iter().find(|it| it.id == id(1)).unwrap();
    let files = point.copies_in(&bucket, Part::Deltas).unwrap();
    assert_eq!((files[0], files.len()), (FileId::Backup(id(0)), 3));
}

#[test]
fn tiny_deltas_are_never_deleted_r22() {
    let points = points(&hourly(3, 700));
    for free in (0..1200).map(|it| it * MIB).chain(BUDGET.goals().map(|(goal, _)| goal - 1)) {
        assert_eq!(relieve(&BUDGET, free, &points), BTreeSet::new(), "{free}");
    }
}

#[test]
fn thinning_keeps_old_points_and_protected_backups_r22() {
    let mut files = hourly(24, 700);
    files.backups[8].manifest.as_mut().unwrap().manual = true;
    files.backups[9].manifest.as_mut().unwrap().pinned = true;
    let gone = when_short_of(740, &points(&files));
    let kept = Vec::from_iter((0..24).filter(|hour| !gone.contains(&(*hour, Part::Backup))));
    assert_eq!((gone.len(), kept.len()), (15, 9), "{gone:?}");
    assert!([0, 14, 15, 21, 22, 23].iter().all(|it| kept.contains(it)), "{kept:?}");
    assert!(kept.windows(2).all(|pair| pair[1] - pair[0] <= 10), "{kept:?}");
}

#[test]
fn copies_go_first_and_large_deltas_before_backups() {
    let mut points = points(&hourly(8, 200 * MIB));
    assert_eq!(when_short_of(10, &points), [(0, Part::Deltas)].into());
    points[3].backup_cost = Cost::Copy;
    assert_eq!(when_short_of(10, &points), [(3, Part::Backup)].into());
}

#[test]
fn copies_go_even_if_no_goal_is_within_reach_r22() {
    let mut points = points(&hourly(5, 700));
    let free = BUDGET.for_recording();
    assert_eq!(relieve(&BUDGET, free, &points), BTreeSet::new());
    points[1].backup_cost = Cost::Copy;
    assert!(free + BUDGET.backup < BUDGET.for_verifying(BUDGET.snapshot));
    assert_eq!(relieve(&BUDGET, free, &points), [(1, Part::Backup)].into());
}

#[test]
fn unsent_deltas_go_only_for_the_member_r22() {
    let mut points = points(&hourly(3, 200 * MIB));
    points[..2].iter_mut().for_each(|it| it.delta_cost = Cost::Unsent);
    assert_eq!(relieve(&BUDGET, DISK_RESERVE, &points), BTreeSet::new());
    assert_eq!(relieve(&BUDGET, DISK_RESERVE - MIB, &points), [(0, Part::Deltas)].into());
    assert_eq!(
        relieve(&Budget { database: None, ..BUDGET }, DISK_RESERVE - MIB, &points),
        BTreeSet::new()
    );
}

#[test]
fn the_newest_verified_backup_and_all_later_deltas_are_essential() {
    let mut files = hourly(8, MIB);
    files.backups[..5].iter_mut().for_each(|it| it.verified = None);
    let points = points(&files);
    let essential =
        |part| Vec::from_iter((0..8).filter(|it| points[*it].cost(part) == Cost::Essential));
    assert_eq!(essential(Part::Backup), [2, 7]);
    assert_eq!(essential(Part::Deltas), [2, 3, 4, 5, 6, 7]);
}

#[test]
fn the_base_of_the_last_delta_is_deleted_only_together_with_it_r22() {
    // Nothing was written after a restore, or after the later backups.
    for epoch in [2, 1] {
        let mut files = hourly(6, 700);
        files.deltas.truncate(1);
        for backup in &mut files.backups[..4] {
            backup.id.epoch = epoch;
        }
        let mut points = points(&files);
        assert_eq!(points[0].deltas, [files.deltas[0].0]);
        points[1..].iter_mut().for_each(|it| it.backup_cost = Cost::Essential);
        assert_eq!(when_short_of(10, &points), [(0, Part::Backup), (0, Part::Deltas)].into());
        points[0].delta_cost = Cost::Unsent;
        assert_eq!(when_short_of(10, &points), BTreeSet::new());
    }
}

#[test]
fn only_a_lasting_shortage_counts_r22() {
    let mut space = LastingSpace::default();
    let mut at = |s, free, own| space.observe(Duration::from_secs(s), free, own, 500);
    assert_eq!(at(0, 100, 50), 500, "the agent may have started in a brief shortage");
    assert_eq!(at(10, 900, 50), 900);
    assert_eq!(at(20, 600, 350), 600, "the backups have grown");
    assert_eq!(at(1000, 100, 350), 600);
    assert_eq!(at(1119, 100, 350), 600);
    assert_eq!(at(1120, 100, 350), 100);
}

#[test]
fn history_makes_room_before_slowly_growing_files_cause_a_shortage_r22() {
    let (mut files, mut space) = (hourly(12, 700), LastingSpace::default());
    let mut free = BUDGET.for_everything();
    for now in (0..7200).step_by(10).map(Duration::from_secs) {
        free -= MIB / 4;
        let lasting = space.observe(now, free, files.stored_bytes(), BUDGET.for_everything());
        let points = points(&files);
        let gone = relieve(&BUDGET, lasting, &points);
        let deleted = Vec::from_iter(gone.iter().flat_map(|(at, part)| points[*at].files(*part)));
        files = files.without(|it| deleted.contains(&it));
        free += total(&points, &gone);
        assert!(free >= BUDGET.for_work(), "short of space after {now:?}");
    }
    assert_eq!(files.backups.len(), 8);
}

#[test]
fn the_forecast_follows_the_rules_and_the_usual_rate_of_writes() {
    let forecast = |settings, deltas: &[_]| Forecast::new(&rules(settings), 100, deltas, 7 * HOUR);
    assert_eq!(forecast("", &[]), Forecast { backups: 38, bytes: 3800 });
    assert_eq!(forecast("max-age = '2d'", &[]).backups, 26);
    assert_eq!(forecast("every = '1d'", &[]).backups, 29);
    assert_eq!(forecast("max-local-bytes = 1000", &[]).bytes, 1000);
    assert_eq!(forecast("max-bytes = 1", &[]).backups, 3);
    let mut deltas = hourly(6, 10).deltas;
    deltas[2].1 = 100;
    assert_eq!(forecast("", &deltas).bytes, 3800 + 240);
}

#[test]
fn a_base_expires_with_its_deltas() {
    let (files, base) = (hourly(5, 100 * MIB), FileId::Backup(id(0)));
    let expires = |limit| {
        crate::expiring(&files, &rules(&format!("keep-hourly = 0\n{limit}")), 5 * HOUR)
            .contains(&base)
    };
    assert!(!expires("") && expires("max-local-bytes = '200MiB'"));
}

fn any_points() -> impl Strategy<Value = Vec<Point>> {
    let costs = [Cost::Copy, Cost::History, Cost::Unsent, Cost::Protected, Cost::Essential];
    let part = || (0..120 * MIB, prop::sample::select(costs.to_vec()));
    prop::collection::vec((part(), part(), any::<[bool; 2]>()), 0..14).prop_map(|drawn| {
        let points = (0..).zip(drawn).map(|(hour, (backup, deltas, flags))| Point {
            directory: 0,
            id: id(hour),
            is_verified: flags[0],
            backup_bytes: backup.0,
            backup_cost: backup.1,
            deltas: Vec::new(),
            delta_bytes: deltas.0,
            delta_cost: deltas.1,
            reaches_next: flags[1],
        });
        points.collect()
    })
}

proptest! {
    #[test]
    fn every_deletion_helps_and_is_needed_r22(points in any_points(), free in 0..1000 * MIB) {
        let gone = relieve(&BUDGET, free, &points);
        let reached = |items: &BTreeSet<Item>| {
            let after = free + total(&points, items);
            BUDGET.goals().filter(|(goal, _)| free < *goal && goal + BUDGET.gain_min() <= after).count()
        };
        let loses_nothing = gone.iter().all(|it| points[it.0].cost(it.1) == Cost::Copy);
        prop_assert!(gone.is_empty() || reached(&gone) > 0 || loses_nothing && free < BUDGET.for_work());
        prop_assert_eq!(&with_orphans(&points, &Vec::from_iter(gone.clone())), &gone);
        for item in &gone {
            let cost = points[item.0].cost(item.1);
            prop_assert!(cost <= Cost::History || cost == Cost::Unsent && free < DISK_RESERVE);
            let others = Vec::from_iter(gone.iter().copied().filter(|it| it != item));
            let others = with_orphans(&points, &others);
            // Deltas that go with their backup are only worth keeping together with it.
            let has_orphans = gone.iter().any(|it| it.1 == Part::Deltas && it > item);
            prop_assert!(others == gone || has_orphans || reached(&others) < reached(&gone).max(1));
        }
    }

    #[test]
    fn nothing_is_lost_if_copies_suffice_r22(points in any_points(), short in 1..200_u64) {
        let mut only_copies = points.clone();
        for cost in only_copies.iter_mut().flat_map(|it| [&mut it.backup_cost, &mut it.delta_cost]) {
            *cost = if *cost == Cost::Copy { Cost::Copy } else { Cost::Essential };
        }
        if total(&points, &when_short_of(short, &only_copies)) >= short * MIB + BUDGET.gain_min() {
            let gone = when_short_of(short, &points);
            prop_assert!(!gone.is_empty() && gone.iter().all(|it| points[it.0].cost(it.1) == Cost::Copy));
        }
    }
}
