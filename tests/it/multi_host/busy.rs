//! Agents on a machine whose cores are all busy.

use std::path::Path;

use anyhow::{Result, ensure};

use super::flags;
use crate::harness::{
    child::Process,
    hosts::{Hosts, Profile},
    phrases,
};

/// Number of consecutive spec changes.
const APPLIES: u32 = 20;

/// Only the last change sets a flag, which restarts the nodes.
fn change(number: u32) -> String {
    let snapshot_count = if number == APPLIES { 6000 } else { 5000 };
    flags(snapshot_count)
        .replace("[supervise]\n", &format!("[supervise]\nbackoff-max = \"{}s\"\n", 30 + number))
}

#[test]
fn soak_leader_agent_stays_leader_and_completes_every_apply_under_cpu_load() -> Result<()> {
    let hosts = Hosts::new(Profile::with(&change(0)))?;
    let leader = hosts.leader()?;
    let dir = tempfile::tempdir()?;
    let endless_loop = ["-c".to_owned(), "while :; do :; done".to_owned()];
    let programs = 2 * std::thread::available_parallelism()?.get();
    let busy: Vec<Process> = (0..programs)
        .map(|_| Process::start(Path::new("/bin/sh"), &endless_loop, &[], &dir.path().join("log")))
        .collect::<Result<_>>()?;
    for number in 1..=APPLIES {
        hosts.write_spec(&change(number))?;
        hosts.apply()?;
    }
    drop(busy);
    assert_eq!(hosts.leader()?, leader);
    for host in &hosts.numbers {
        let log = hosts.log_of(*host);
        ensure!(!log.contains(phrases::agent::NO_LONGER_LEADER), "{host}: {log}");
    }
    Ok(())
}
