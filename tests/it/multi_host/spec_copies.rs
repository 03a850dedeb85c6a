//! `spec --write`, and contexts that have another name than their cluster.

use std::fs;

use anyhow::{Result, ensure};

use super::{SOON, agent, flags};
use crate::harness::{hosts::Hosts, wait};

#[test]
fn an_edit_directly_after_spec_write_is_applied_unless_it_is_risky() -> Result<()> {
    let settings = |count| format!("[agent]\nauto-apply = true\n{}", flags(count));
    let mut hosts = Hosts::with_own_specs(1)?;
    hosts.write_spec(&settings(5000))?;
    hosts.start_agent(15)?;
    hosts.apply()?;
    hosts.succeed(&["context", "add", "--as", "east", "--agent", &agent(15)])?;
    hosts.succeed(&["context", "rename", "east", "west"])?;

    hosts.write_own_spec(15, &settings(4000))?;
    let copy = hosts.own_spec(15).display().to_string();
    let unapplied = fs::read(&copy)?;
    hosts.succeed(&["spec", "--write", &copy, "--context", "west"])?;
    ensure!(fs::read(&copy)? == fs::read(hosts.spec())?);
    hosts.write_own_spec(15, &settings(6000))?;
    ensure!(fs::read(format!("{copy}.bak"))? == unapplied);
    wait::until_blocking(SOON, "the edit is applied", || {
        ensure!(hosts.succeed(&["spec"])? == fs::read_to_string(&copy)?);
        Ok(())
    })?;

    let applied = fs::read_to_string(&copy)?;
    hosts.write_own_spec(15, &format!("{}unsafe-no-fsync = true\n", settings(6000)))?;
    wait::until_blocking(SOON, "the risky edit waits for a confirmation", || {
        ensure!(hosts.status_of(15)?.to_string().contains("--revert --yes"));
        Ok(())
    })?;
    ensure!(hosts.succeed(&["spec"])? == applied);
    Ok(())
}
