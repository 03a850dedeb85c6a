//! `init --etcd` and `eject`, with systemd and real reboots. The scenarios are in tests/system/eject.sh.

use std::process::Command;

use anyhow::{Result, ensure};

use super::ssh::run_in_containers;
use crate::harness::skip;

#[test]
fn soak_an_ejection_survives_reboots_and_the_cluster_is_adopted_again() -> Result<()> {
    run_in_containers("eject.sh", "round_trip", "")
}

#[test]
fn soak_the_original_spec_and_ca_give_an_ejected_cluster_back() -> Result<()> {
    run_in_containers("eject.sh", "original", "")
}

#[test]
fn soak_the_written_instructions_eject_a_cluster() -> Result<()> {
    run_in_containers("eject.sh", "manual", "")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "runs the script that fetches Patroni")]
fn soak_patroni_stays_writable_during_an_ejection() -> Result<()> {
    skip::unless_root()?;
    let fetched =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/fetch/patroni")).output()?;
    ensure!(fetched.status.success(), "{fetched:?}");
    run_in_containers("eject.sh", "patroni", "")
}
