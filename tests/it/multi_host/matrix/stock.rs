//! The fault matrix on stock etcd 3.5 and 3.7. Each scenario is a test of its own.

use anyhow::{Context, Result};

use super::{
    draw,
    faults::Fault::{self, Cut, DiskFull, Frozen, Killed, LogDamaged, Off, StoreDamaged, Wiped},
    walk_on,
};
use crate::harness::{oracle::Kind, soak};

fn run(server: Kind, case: &[Option<Fault>]) -> Result<()> {
    let (_, mut random) = soak::random();
    walk_on(server, &case.to_vec(), &mut random).map(drop)
}

fn run_random(server: Kind) -> Result<()> {
    soak::walk((1, 12), |random| {
        let case = draw(random);
        walk_on(server, &case, random).with_context(|| format!("{case:?}")).map(drop)
    })
}

macro_rules! scenarios {
    ($($on_3_5:ident, $on_3_7:ident: $case:expr;)*) => {
        $(#[test]
        fn $on_3_5() -> Result<()> {
            run(Kind::Real35, &$case)
        }

        #[test]
        fn $on_3_7() -> Result<()> {
            run(Kind::Real37, &$case)
        })*
    };
}

scenarios! {
    soak_3_5_two_wiped, soak_3_7_two_wiped: [None, Some(Wiped), Some(Wiped)];
    soak_3_5_two_logs, soak_3_7_two_logs: [None, Some(LogDamaged), Some(LogDamaged)];
    soak_3_5_two_stores, soak_3_7_two_stores: [None, Some(StoreDamaged), Some(StoreDamaged)];
    soak_3_5_all_killed, soak_3_7_all_killed: [Some(Killed); 3];
    soak_3_5_all_lost, soak_3_7_all_lost: [Some(Wiped), Some(LogDamaged), Some(StoreDamaged)];
    soak_3_5_survivor_off, soak_3_7_survivor_off: [Some(Off), Some(Wiped), Some(Wiped)];
    soak_3_5_transient, soak_3_7_transient: [Some(Frozen), Some(DiskFull), Some(Cut)];
    soak_3_5_minority, soak_3_7_minority: [None, None, Some(LogDamaged), None, Some(Wiped)];
}

#[test]
fn soak_3_5_random() -> Result<()> {
    run_random(Kind::Real35)
}

#[test]
fn soak_3_7_random() -> Result<()> {
    run_random(Kind::Real37)
}
