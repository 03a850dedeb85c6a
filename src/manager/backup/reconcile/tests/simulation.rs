//! Simulates the reconcilers of one or three hosts, without agents, a network or real files.
//!
//! Each host has a directory, and all share a bucket. A location is an inventory and the truth about
//! each file. A model of the worker runs the tasks late and out of order, fails them halfway and loses
//! their results. A seeded script writes, takes backups and injects faults. The oracle judges each
//! deletion and report without the catalog or the retention, and requires convergence at the end.
//!
//! `SIM_SEED=N` replays one life, and `SIM_COUNT=COUNT` runs that many from there.

mod files;
mod oracle;
mod script;
mod worker;
mod world;

use std::{
    collections::BTreeSet,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
};

use self::world::World;

const REQUIRED_COVERAGE: [&str; 15] = [
    "backup pruned",
    "damage found",
    "deleted for space",
    "deletion fails halfway",
    "delta pruned",
    "deltas merged",
    "hanging bucket",
    "loss reported",
    "off-host copy confirmed",
    "reported time checked",
    "restart during a deletion for space",
    "result lost",
    "stand-in uploads",
    "wrong delta set aside",
    "wrong delta withdrawn",
];

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var_os(name)?.to_str()?.parse().expect("a number"))
}

/// Returns the situations that the lives have reached.
fn check(seeds: Range<u64>) -> BTreeSet<&'static str> {
    let (mut reached, mut failed) = (BTreeSet::new(), Vec::new());
    for seed in seeds {
        let mut world = World::new(seed);
        if catch_unwind(AssertUnwindSafe(|| world.live())).is_err() {
            println!("SIM_SEED={seed} has failed");
            if failed.is_empty() {
                println!("{:?}\n{}", world.rules, world.trace.join("\n"));
            }
            failed.push(seed);
        }
        reached.extend(world.reached);
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    reached
}

#[test]
fn reconcilers_keep_their_promises() {
    if let Some(first) = variable("SIM_SEED") {
        check(first..first + variable("SIM_COUNT").unwrap_or(1));
        return;
    }
    let reached = check(0..160);
    let missed = Vec::from_iter(REQUIRED_COVERAGE.iter().filter(|it| !reached.contains(*it)));
    assert!(missed.is_empty(), "no life has reached {missed:?}");
}

#[test]
fn the_same_seed_gives_the_same_life() {
    let [one, other] = [(); 2].map(|()| {
        let mut world = World::new(1);
        world.live();
        world.trace
    });
    assert!(one == other);
}

#[test]
fn soak_reconcilers_keep_their_promises() {
    const COUNT: u64 = 2000;
    let first = variable("PROPTEST_RNG_SEED").unwrap_or(0) % (1 << 32) * COUNT;
    check(first..first + COUNT);
}
