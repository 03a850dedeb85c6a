//! The entry points of the simulation of backups.

use crate::{
    Report, Script, run_script,
    tests::{check, check_replay, require, variable},
};

/// The fixed seeds must reach each of these.
const REQUIRED_COVERAGE: [&str; 41] = [
    "automatic recovery",
    "backup across a restore",
    "backup create",
    "backup prune",
    "backup pruned",
    "backup pruned in the bucket",
    "backup restored",
    "backup verify",
    "backups without the leader agent",
    "corrupt member",
    "Ctrl-C in a restore",
    "delta deleted for space",
    "delta pruned",
    "deltas merged",
    "dry run beside a restore",
    "file read through another agent",
    "gap after a compaction",
    "gap after a deletion",
    "gap found after a restart",
    "gap without any backup",
    "incomplete listing",
    "last copy destroyed",
    "latest state restored",
    "log extended by backups",
    "loss reported",
    "lost revision named",
    "power cut between two disk operations",
    "prune beside another spec",
    "rebuild from a kit",
    "rebuild from the bucket",
    "rebuild reads the bucket on a host",
    "rebuild resumed",
    "reported state expired",
    "restore",
    "restore loses the leader agent",
    "restore loses the snapshot's host",
    "restore on full disks",
    "state restored from deltas",
    "test restore without keys",
    "unmounted disk",
    "uploads beside a full disk",
];

fn live(seed: u64) -> Report {
    run_script(seed, |_| false, Script::Backups)
}

#[test]
fn backups_keep_their_promises() {
    require(live, 0..30, &REQUIRED_COVERAGE);
}

#[test]
fn the_same_seed_gives_the_same_life() {
    check_replay(live, 0..3);
}

#[test]
fn soak_backups_keep_their_promises() {
    const COUNT: u64 = 200;
    let first = variable("PROPTEST_RNG_SEED").unwrap_or(0) % (1 << 32) * COUNT;
    check(live, first..first + COUNT);
}
