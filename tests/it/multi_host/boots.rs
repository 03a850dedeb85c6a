//! After a boot, an agent can check with the others before it starts its nodes.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::SOON;
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases, wait,
};

/// R17: a machine that was rolled back as a whole cannot know what it missed.
#[test]
fn after_a_boot_nodes_start_once_no_recovery_can_have_been_missed() -> Result<()> {
    let checked = "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nboot-check = true\n";
    let mut hosts = Hosts::new(Profile::with(checked))?;
    hosts.await_converged(15)?;
    hosts.power_off(16)?;
    hosts.start_agent(16)?;
    hosts.await_converged(15)?;
    for number in 15..=17 {
        hosts.power_off(number)?;
    }
    for number in [15, 16] {
        hosts.start_agent(number)?;
    }
    wait::until_blocking(SOON, "both report that they wait for the third", || {
        let status = hosts.status_of(15)?;
        for at in [0, 1] {
            let reason = status["members"][at]["reason"].to_string();
            ensure!(
                reason.contains(&phrases::agent::hosts_unreachable("10.0.34.17")),
                "{status:#}"
            );
            ensure!(status["members"][at]["pid"].is_null(), "{status:#}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.start_agent(17)?;
    hosts.await_converged(16)?;
    // The operator disables the check, so the nodes start without the third host.
    for number in 15..=17 {
        hosts.power_off(number)?;
    }
    for number in [15, 16] {
        hosts.start_agent(number)?;
    }
    hosts.write_spec("[supervise]\nbackoff-min = \"100ms\"\n")?;
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "20s"])?;
    ensure!(
        output.code == 1 && output.err.contains("10.0.34.17"),
        "it waits for that one: {output:?}"
    );
    wait::until_blocking(SOON, "two of three serve", || {
        let status = hosts.status_of(15)?;
        ensure!(status["quorum"]["healthy"] == 2, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// `service etcd stop` after the agent was killed starts another agent, which must not wait for an
/// unreachable host.
#[test]
fn soak_an_agent_that_is_started_only_to_stop_its_node_does_so() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    hosts.kill_agent(15);
    hosts.network.cut(16)?;
    hosts.start_agent(15)?;
    hosts.signal_agent(15, Signal::SIGUSR1)?;
    wait::until_blocking(SOON, "the agent has exited", || {
        ensure!(hosts.is_dead(15), "{}", hosts.log_of(15));
        Ok::<_, anyhow::Error>(())
    })?;
    let log = hosts.log_of(15);
    ensure!(log.contains(&phrases::health::stopped_with_service("n1")), "{log}");
    Ok(())
}
