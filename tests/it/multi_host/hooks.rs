//! Hooks run on the host that performs the step. Hooks of membership changes run on the leader
//! agent's host.

use std::fs;

use anyhow::{Result, ensure};

use crate::harness::hosts::{Hosts, Profile};

#[test]
fn soak_membership_hooks_run_on_the_leader_and_others_on_the_affected_host() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile { hosts: 2, spare: 1, ..Profile::with("") })?;
    let hook = hosts.install_hook(
        "echo $ETCD_MANAGER_PHASE $ETCD_MANAGER_STEP $ETCD_MANAGER_NODE >> /srv/calls",
    )?;
    let spec = format!("[hooks]\nbefore = \"{hook}\"\nafter = \"{hook}\"\n");
    hosts.write_spec(&spec)?;
    hosts.form()?;
    let leader = hosts.leader()?;
    for numbers in [vec![15, 16, 17], vec![15, 16]] {
        hosts.numbers = numbers;
        hosts.write_spec(&spec)?;
        hosts.apply()?;
    }
    ensure!(hosts.leader()? == leader, "the leader agent changed unexpectedly");
    for (step, host) in [
        ("add-learner", leader),
        ("start-node", 17),
        ("promote", leader),
        ("remove-member", leader),
        ("archive", 17),
    ] {
        let calls = fs::read_to_string(hosts.file(host, "/srv/calls"))?;
        for phase in ["before", "after"] {
            let call = format!("{phase} {step} n3");
            ensure!(calls.lines().any(|line| line == call), "{call} is not in\n{calls}");
        }
    }
    Ok(())
}
