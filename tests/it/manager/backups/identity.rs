//! A cluster that is restored on empty hosts shares no ID or revision with the lost one (R9).

use std::fs;

use anyhow::{Context, Result, ensure};

use super::put;
use crate::harness::manager::Managed;

/// The cluster ID, the member ID and the revision.
fn identity(managed: &Managed) -> Result<(String, String, i64)> {
    let status = managed.status()?;
    let member = &status["members"][0];
    let revision = member["revision"].as_i64().with_context(|| format!("{status:#}"))?;
    Ok((status["cluster_id"].to_string(), member["id"].to_string(), revision))
}

/// Both clusters are at epoch 2, with one spec and the same addresses.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test loses disks")]
fn a_new_cluster_reuses_nothing_of_a_lost_one_that_was_restored_r9() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\n")?;
    let restore = ["restore", "--confirm", "it"];
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..2)?;
    managed.ended(&["backup", "create"], 0)?;
    put(&managed, 2..3)?;
    managed.ended(&[&restore[..], &["--revision", "3"]].concat(), 0)?;
    put(&managed, 2..4)?;
    managed.ended(&["backup", "create"], 0)?;
    let lost = identity(&managed)?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    fs::remove_dir_all(managed.root().join("data"))?;

    managed.ended(&restore, 0)?;
    let new = identity(&managed)?;
    ensure!(new.0 != lost.0 && new.1 != lost.1, "{new:?} after {lost:?}");
    ensure!(new.2 >= lost.2 + 999_000_000_000, "{new:?} after {lost:?}");
    Ok(())
}
