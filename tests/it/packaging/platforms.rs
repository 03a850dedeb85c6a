//! Platforms other than this machine's, under emulation. `scripts/fetch/platforms` prepares them.

#![expect(clippy::disallowed_methods, reason = "the tests run scripts")]

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::ssh::run_in_containers;
use crate::harness::{oracle, skip};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn run(command: &mut Command) -> Result<()> {
    let status = command.status()?;
    ensure!(status.success(), "{command:?} failed with {status}");
    Ok(())
}

fn prepare(platform: &str) -> Result<()> {
    skip::unless_root()?;
    run(Command::new(format!("{ROOT}/scripts/fetch/platforms")).arg(platform))
}

#[test]
fn soak_a_debian_13_guest_loses_no_write_on_ext4() -> Result<()> {
    prepare("guest")?;
    run_in_containers("guest.sh", "ext4", "")
}

#[test]
fn soak_a_debian_13_guest_loses_no_write_on_xfs() -> Result<()> {
    prepare("guest")?;
    run_in_containers("guest.sh", "xfs", "")
}

#[test]
fn soak_the_backup_of_an_aarch64_cluster_restores_on_x86_64() -> Result<()> {
    prepare("aarch64")?;
    let manager = oracle::manager();
    run(Command::new(format!("{ROOT}/tests/system/aarch64.sh"))
        .args(["bin", "gcc"].map(|name| format!("{ROOT}/.cache/aarch64/{name}")))
        .arg(manager.parent().context("the programs' directory")?))
}
