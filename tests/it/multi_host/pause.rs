//! A pause among several agents, and a hook that their hosts do not allow.

use anyhow::{Result, ensure};

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases, wait,
};

#[test]
fn soak_pause_applies_to_all_hosts_and_survives_the_leader_agent() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let before = pids(&hosts.await_converged(15)?);
    let pause = ["pause", "--reason", "moving racks", "--agent", "10.0.34.16:2378"];
    let output = hosts.run(&pause)?;
    ensure!(output.code == 0 && output.out.contains("moving racks"), "{output:?}");
    let leader = hosts.leader()?;
    hosts.kill_agent(leader);
    hosts.write_spec(&flags(6000))?;
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
    ensure!(output.code == 6 && output.err.contains("moving racks"), "{output:?}");
    hosts.start_agent(leader)?;
    for number in [15, 16, 17] {
        let status = wait::until_blocking(SOON, "each agent has the new state", || {
            let status = hosts.status_of(number).map_err(|error| format!("{error:#}"))?;
            let is_reported =
                status["paused"]["reason"] == "moving racks" && status["spec_revision"] == 2;
            if is_reported { Ok(status) } else { Err(status.to_string()) }
        })?;
        ensure!(
            pids(&status).iter().all(|pid| pid.is_null() || before.contains(pid)),
            "{status:#}"
        );
    }
    let output = hosts.run(&["resume"])?;
    ensure!(output.code == 0, "{output:?}");
    wait::until_blocking(SOON, "the recorded spec is applied", || {
        let status = hosts.status_of(15).map_err(|error| format!("{error:#}"))?;
        let is_new = !pids(&status).iter().any(|pid| before.contains(pid));
        if is_new && status["converged"] == true { Ok(()) } else { Err(status.to_string()) }
    })?;
    hosts.write_spec(&format!("[hooks]\nbefore = \"/bin/true\"\n{}", flags(6000)))?;
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "60s"])?;
    ensure!(
        output.code == 5 && output.err.contains(&phrases::agent::not_allowed("/bin/true", "hooks")),
        "{output:?}"
    );
    Ok(())
}
