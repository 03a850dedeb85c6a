//! Requests that an agent forwards to the leader agent. Losing the forwarding agent does not
//! interrupt them, but Ctrl-C does.

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{
    SOON, agent,
    disaster::{check_kept, put},
    flags, pids,
};
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    manager::processes_of,
    oracle::Kind,
    phrases, wait,
};

/// Forms a cluster and writes a spec that needs a rolling restart. Also returns the status, the
/// leader agent and another one.
fn before_a_roll() -> Result<(Hosts, Value, [u8; 2])> {
    let hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let before = hosts.await_converged(15)?;
    let leader = hosts.leader()?;
    let other = hosts.numbers.iter().copied().find(|host| *host != leader).context("another")?;
    hosts.write_spec(&flags(6000))?;
    Ok((hosts, before, [leader, other]))
}

/// Waits until the first node was stopped or restarted.
fn await_first_step(hosts: &Hosts, before: &Value, via: u8) -> Result<()> {
    wait::until_blocking(SOON, "the first node is touched", || {
        let status = hosts.status_of(via)?;
        ensure!(pids(&status) != pids(before), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn soak_losing_a_forwarding_agent_does_not_interrupt_the_request() -> Result<()> {
    let (mut hosts, before, [leader, other]) = before_a_roll()?;
    let apply = hosts.run_in_background(&["apply", "cluster.toml", "--agent", &agent(other)]);
    await_first_step(&hosts, &before, leader)?;
    hosts.kill_agent(other);
    let output = joined(apply)?;
    ensure!(output.code == 1 && output.err.contains(phrases::agent::CONNECTION_LOST), "{output:?}");
    hosts.start_agent(other)?;
    wait::until_blocking(SOON, "the request completes", || {
        let status = hosts.status_of(leader)?;
        ensure!(status["last"]["outcome"] == "reached", "{status:#}");
        let is_left = pids(&status).iter().any(|pid| pids(&before).contains(pid));
        ensure!(status["converged"] == true && !is_left, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn soak_ctrl_c_through_a_forwarding_agent_stops_after_the_current_step() -> Result<()> {
    let (hosts, before, [leader, other]) = before_a_roll()?;
    let spec = hosts.spec().display().to_string();
    let apply = hosts.run_in_background(&["apply", &spec, "--agent", &agent(other)]);
    await_first_step(&hosts, &before, leader)?;
    let processes = processes_of(std::slice::from_ref(&spec))?;
    let [(pid, _)] = processes.as_slice() else { anyhow::bail!("one command: {processes:?}") };
    kill(Pid::from_raw(*pid), Signal::SIGINT)?;
    let output = joined(apply)?;
    ensure!(output.code == 6 && output.err.contains(phrases::change::INTERRUPTED), "{output:?}");
    let held = wait::until_blocking(SOON, "the leader agent holds the change", || {
        let status = hosts.status_of(leader)?;
        ensure!(status["last"]["outcome"] == "held", "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })?;
    ensure!(pids(&held).iter().any(|pid| pids(&before).contains(pid)), "some are left: {held:#}");
    let output = hosts.run(&["apply", &spec])?;
    ensure!(output.code == 0, "the next command must succeed: {output:?}");
    hosts.await_converged(other)?;
    Ok(())
}

#[test]
fn ctrl_c_through_a_forwarding_agent_cancels_a_restore_that_has_not_started() -> Result<()> {
    let hosts = Hosts::new(Profile::of(Kind::Ours))?;
    let revision = put(&hosts, 15, 0..1)?.to_string();
    hosts.succeed(&["backup", "create"])?;
    put(&hosts, 15, 1..5)?;
    let leader = hosts.leader()?;
    let (spec, other) = (hosts.spec().display().to_string(), if leader == 15 { 16 } else { 15 });
    let restore = [
        "restore",
        "-f",
        &spec,
        "--yes",
        "--revision",
        &revision,
        "--agent",
        &agent(other),
        "--allow-weaker-auth",
    ];
    let restoring = hosts.run_in_background(&restore);
    let await_log = |text: &str| {
        wait::until_blocking(SOON, text, || {
            ensure!(hosts.log_of(leader).contains(text), "{}", hosts.log_of(leader));
            Ok(())
        })
    };
    await_log(phrases::restore::CHECKING_HOSTS)?;
    // Hold the leader agent, so that the interrupt arrives before the safety backup is complete.
    hosts.signal_agent(leader, Signal::SIGSTOP)?;
    for (pid, _) in processes_of(std::slice::from_ref(&spec))? {
        kill(Pid::from_raw(pid), Signal::SIGINT)?;
    }
    let output = joined(restoring);
    hosts.signal_agent(leader, Signal::SIGCONT)?;
    ensure!(output.as_ref().is_ok_and(|it| it.code == 6), "{output:?}");
    await_log(phrases::restore::CANCELLED)?;
    check_kept(&hosts, 15, 5).map(drop)
}
