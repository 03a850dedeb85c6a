//! The files of whole hosts of an earlier build open after a full stop. The scenarios are in
//! `full_stop.sh`.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    logs,
    oracle::{self, Version},
    panics, release,
    safety::ensure_safety,
    skip,
};

/// The script's exit status for a safety violation.
const VIOLATION: i32 = 100;

#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn run(scenario: &str, archive: &Path) -> Result<()> {
    skip::unless_root()?;
    let (manager, etcd) = (oracle::manager(), oracle::tool(Version::V34, "etcd")?);
    let work = tempfile::tempdir()?;
    let output = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"])
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/released/full_stop.sh"), scenario])
        .args([archive, work.path()])
        .args([&manager, &etcd].into_iter().filter_map(|program| program.parent()))
        .output()
        .context("run unshare")?;
    logs::collect_all(work.path());
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    panics::check_output(scenario, &printed);
    ensure_safety!(output.status.code() != Some(VIOLATION), "{printed}");
    ensure!(output.status.success(), "{printed}");
    Ok(())
}

#[test]
fn hosts_of_an_earlier_build_keep_their_data_and_get_new_certificates() -> Result<()> {
    run("secured", &release::golden("5c026af", "hosts.tar.gz"))
}

#[test]
fn soak_stock_members_without_a_record_are_recovered_after_an_upgrade() -> Result<()> {
    run("lost_quorum", &release::golden("e3bad29", "stock-hosts.tar.gz"))
}
