//! The entry points of the simulation of backups.

use crate::{
    Report, Script, run_script,
    storage::settings::Family,
    tests::{check, check_replay, require, variable},
};

// The fixed seeds of each family must reach these situations.
const ON_SMALL_DISKS: [&str; 4] = [
    "deletion for space interrupted",
    "delta deleted for space",
    "deltas merged",
    "restore on full disks",
];
const ON_THREE_HOSTS: [&str; 20] = [
    "automatic recovery",
    "backup across a restore",
    "backup pruned in the bucket",
    "backup verify",
    "backups without the leader agent",
    "corrupt member",
    "corrupt member replaced",
    "file read through another agent",
    "incomplete listing",
    "latest state restored",
    "log extended by backups",
    "outage after a clock jump",
    "rebuild from a kit",
    "rebuild from the bucket",
    "rebuild reads the bucket on a host",
    "rebuild resumed",
    "restore loses the leader agent",
    "restore loses the snapshot's host",
    "uploads beside a full disk",
    "uploads checked",
];
const IN_MIXED_LIVES: [&str; 23] = [
    "backup create",
    "backup prune",
    "backup pruned",
    "backup restored",
    "Ctrl-C in a restore",
    "delta pruned",
    "dry run beside a restore",
    "gap after a compaction",
    "gap after a deletion",
    "gap found after a restart",
    "gap without any backup",
    "last copy destroyed",
    "loss reported",
    "lost revision named",
    "power cut between two disk operations",
    "prune beside another spec",
    "reported state expired",
    "restore",
    "restore resumed",
    "restore to a time",
    "state restored from deltas",
    "test restore without keys",
    "unmounted disk",
];

/// The quick test has the seeds below this one.
const QUICK_SEEDS: u8 = 3;

fn live(seed: u64) -> Report {
    run_script(seed, |_| false, Script::Backups)
}

fn require_of(family: Family, count: usize, situations: &[&str]) {
    let seeds = (QUICK_SEEDS.into()..).filter(|it| Family::of(*it) == family);
    require(live, seeds, count, situations);
}

#[test]
fn a_few_lives_keep_their_promises() {
    require(live, 0.., QUICK_SEEDS.into(), &[]);
}

#[test]
fn many_lives_on_small_disks_keep_their_promises() {
    require_of(Family::SmallDisks, 5, &ON_SMALL_DISKS);
}

#[test]
fn many_lives_on_three_hosts_keep_their_promises() {
    require_of(Family::Hosts, 7, &ON_THREE_HOSTS);
}

#[test]
fn many_lives_with_mixed_settings_keep_their_promises() {
    require_of(Family::Mixed, 10, &IN_MIXED_LIVES);
}

#[test]
fn the_same_seed_gives_the_same_life() {
    check_replay(live, 1..2);
}

#[test]
fn soak_the_same_seed_gives_the_same_life() {
    check_replay(live, 0..15);
}

#[test]
fn soak_lives_keep_their_promises() {
    const COUNT: u64 = 200;
    let first = variable("PROPTEST_RNG_SEED").unwrap_or(0) % (1 << 32) * COUNT;
    check(live, first..first + COUNT);
}
