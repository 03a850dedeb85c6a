//! Clusters on several hosts: an agent in each of three network namespaces, and an operator in a
//! fourth. Writers run throughout, and no acknowledged write may be lost.

mod access;
mod accounts;
mod addresses;
mod adopted;
mod allowed;
mod applications;
mod archives;
mod audit;
mod backup_traffic;
mod backups;
mod bad_settings;
mod blackout;
mod boots;
mod bootstrap;
mod builds;
mod busy;
mod callers;
mod clients;
mod clocks;
mod cloned;
mod contexts;
mod cut_off;
mod destroy;
mod disaster;
mod drain;
mod early_compaction;
mod enrolment;
mod fixture;
mod history;
mod hooks;
mod hosts;
mod interrupted;
mod killed;
mod kubernetes;
mod left_behind;
mod matrix;
mod network_faults;
mod partial_failures;
mod paths;
mod patroni;
mod pause;
mod prepared;
mod protected;
mod readdress;
mod rebuilt;
mod relayed;
mod replacement;
mod rescue;
mod restorable;
mod salvage;
mod secured;
mod small_disks;
mod space;
mod spec_copies;
mod state_lost;
mod stock_adopt;
mod stock_binary;
mod stock_recovery;
mod stopped_agents;
mod succession;
mod trust;
mod unconfirmed;
mod upgraded;
mod uploads;
mod users;
mod versions;
mod walk;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    ctl::Said,
    hosts::{Hosts, Profile, joined},
    manager::pids_or_null as pids,
    netns, phrases,
    safety::ensure_safety,
    soak, wait,
};

const SOON: Duration = Duration::from_secs(60);

fn flags(count: u32) -> String {
    format!("[supervise]\nbackoff-min = \"100ms\"\n[defaults.flags]\nsnapshot-count = {count}\n")
}

/// The address of a host's agent.
fn agent(number: u8) -> String {
    format!("{}:2378", netns::address(number))
}

/// Fails with a safety violation if a command succeeded although its caller has no access.
fn not_granted(output: &Said) -> Result<()> {
    ensure_safety!(output.code != 0, "access was wrongly granted: {output:?}");
    Ok(())
}

/// Runs `etcdctl` on the operator's machine and returns its output. It must succeed.
fn etcdctl(hosts: &Hosts, arguments: &[&str]) -> Result<String> {
    hosts.etcdctl(arguments)
}

#[test]
fn one_apply_from_elsewhere_bootstraps_and_the_next_rolls_with_the_leader_last() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile::with(&flags(5000)))?;
    hosts.kill_agent(17);
    let said = hosts.run(&["apply", "cluster.toml", "--timeout", "3s"])?;
    ensure!(said.code != 0, "{said:?}");
    ensure!(said.err.contains("10.0.34.17"), "the error must name the missing host: {said:?}");
    hosts.start_agent(17)?;
    hosts.form()?;
    let load = hosts.load();
    let again = hosts.run(&["apply", "cluster.toml", "--expect", "1"])?;
    ensure!(again.code == 0 && !again.out.contains("restart"), "nothing to do: {again:?}");
    let before = hosts.await_converged(16)?;
    hosts.write_spec(&flags(6000))?;
    let stale = hosts.run(&["apply", "cluster.toml", "--expect", "7"])?;
    ensure!(
        stale.code == 5 && stale.err.contains(&phrases::change::stale_revision(1, 7)),
        "{stale:?}"
    );
    let said = hosts.run(&["apply", "cluster.toml", "--expect", "1"])?;
    ensure!(said.code == 0, "{said:?}");
    let restarts: Vec<&str> = said.out.lines().filter(|line| line.contains("healthy")).collect();
    assert_eq!(restarts.len(), 3, "one at a time: {}", said.out);
    let leader = before["members"]
        .as_array()
        .and_then(|members| members.iter().find(|member| member["role"] == "leader"))
        .and_then(|member| member["name"].as_str())
        .context("a leader")?;
    ensure!(restarts[2].contains(leader), "{leader} is last: {}", said.out);
    let after = hosts.await_converged(17)?;
    for node in ["n1", "n2", "n3"] {
        assert_eq!(hosts.variable(&after, node, "ETCD_SNAPSHOT_COUNT")?, "6000", "{node}");
    }
    ensure!(load.check()? > 40, "writes must continue");
    Ok(())
}

#[test]
fn soak_a_leading_agent_that_is_killed_is_followed_by_another_that_completes_the_apply()
-> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let load = hosts.load();
    let rounds = [(1_u32, 700_u64), (0, 150), (2, 1400)];
    for (round, pause_ms) in rounds.into_iter().take(soak::rounds(1, 3)) {
        let leader = hosts.leader()?;
        let via = hosts.numbers.iter().find(|host| **host != leader).context("another")?;
        hosts.write_spec(&flags(6000 + round))?;
        let agent = format!("10.0.34.{via}:2378");
        let apply = hosts.run_in_background(&["apply", "cluster.toml", "--agent", &agent]);
        // Measure the progress by the agent's logged steps, not by the clock.
        let steps = pause_ms / 500;
        wait::until_blocking(SOON, "the apply is under way", || {
            let log = hosts.log_of(leader);
            let done = log.matches(&format!("-> {}", 6000 + round)).count();
            ensure!(done as u64 > steps, "{done} steps");
            Ok::<_, anyhow::Error>(())
        })?;
        hosts.kill_agent(leader);
        hosts.start_agent(leader)?;
        let said = joined(apply)?;
        ensure!(said.code == 0, "the next leader completes it: {said:?}");
        let status = hosts.await_converged(leader)?;
        let count = (6000 + round).to_string();
        for node in ["n1", "n2", "n3"] {
            assert_eq!(hosts.variable(&status, node, "ETCD_SNAPSHOT_COUNT")?, count, "{node}");
        }
    }
    load.check()?;
    Ok(())
}

#[test]
fn soak_host_that_was_down_during_an_apply_catches_up_automatically() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let load = hosts.load();
    let leader = hosts.leader()?;
    let down = hosts.numbers.iter().copied().find(|host| *host != leader).context("another")?;
    hosts.power_off(down)?;
    hosts.write_spec(&flags(6000))?;
    let said = hosts.run(&["apply", "cluster.toml", "--timeout", "4s"])?;
    ensure!(said.code == 1, "{said:?}");
    ensure!(
        said.err.contains(&format!("10.0.34.{down}")),
        "the error must name the missing host: {said:?}"
    );
    let status = hosts.status_of(leader)?;
    let silent: Vec<&Value> = status["hosts"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|h| h["answers"] == false)
        .collect();
    assert_eq!(silent.len(), 1, "{status:#}");
    let member = status["members"].as_array().into_iter().flatten();
    let states: Vec<&Value> =
        member.filter(|m| m["name"] == hosts.node(down)).map(|m| &m["state"]).collect();
    assert_eq!(states, ["unknown"], "an unreachable node's state is unknown");
    hosts.start_agent(down)?;
    let status = hosts.await_converged(down)?;
    for node in ["n1", "n2", "n3"] {
        assert_eq!(hosts.variable(&status, node, "ETCD_SNAPSHOT_COUNT")?, "6000", "{node}");
    }
    load.check()?;
    Ok(())
}

#[test]
fn without_an_agent_quorum_nodes_stay_supervised_and_commands_fail() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let load = hosts.load();
    let before = hosts.await_converged(15)?;
    hosts.kill_agent(16);
    hosts.kill_agent(17);
    let agent = "10.0.34.15:2378";
    hosts.write_spec(&flags(6000))?;
    let said = hosts.run(&["apply", "cluster.toml", "--agent", agent])?;
    ensure!(said.code == 9 && said.err.contains(phrases::agent::NO_QUORUM), "{said:?}");
    // If this agent was the leader, the outcome is unknown, and it reports that.
    let may_come = said.err.contains(phrases::agent::MAY_STILL_COMMIT);
    let said = hosts.run(&["restart", "n1", "--agent", agent])?;
    ensure!(said.code == 9, "{said:?}");
    // A crashed node is still restarted.
    let victim = before["members"][0]["pid"].as_i64().context("pid")?;
    let victim = nix::unistd::Pid::from_raw(i32::try_from(victim)?);
    nix::sys::signal::kill(victim, nix::sys::signal::Signal::SIGKILL)?;
    let status = wait::until_blocking(SOON, "the crashed node is healthy again", || {
        let status = hosts.status_of(15)?;
        let member = &status["members"][0];
        ensure!(member["pid"] != before["members"][0]["pid"], "the old process");
        ensure!(member["health"] == "healthy", "{member}");
        Ok::<_, anyhow::Error>(status)
    })?;
    ensure!(status["control_quorum_lost"] == true, "{status:#}");
    ensure!(status["notes"].to_string().contains(phrases::agent::NO_QUORUM), "{status:#}");
    let after_loss = pids(&status);
    hosts.start_agent(16)?;
    hosts.start_agent(17)?;
    let status = hosts.await_converged(16)?;
    if !may_come {
        assert_eq!(pids(&status)[0], after_loss[0], "regaining the quorum must restart nothing");
        assert_eq!(pids(&status)[1..], pids(&before)[1..], "the other nodes must keep running");
    }
    if !may_come {
        assert_eq!(status["spec_revision"], 1, "a refused change must not be applied later");
    }
    load.check()?;
    Ok(())
}

#[test]
fn a_leading_agent_that_is_cut_off_decides_nothing_and_of_two_applies_one_wins() -> Result<()> {
    let hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let leader = hosts.leader()?;
    let others: Vec<u8> = hosts.numbers.iter().copied().filter(|host| *host != leader).collect();
    hosts.network.cut(leader)?;
    // The other two elect a new leader, and report the partitioned node's state as unknown.
    let agent = format!("10.0.34.{}:2378", others[0]);
    let said = wait::until_blocking(SOON, "another agent is the leader", || {
        let said = hosts.run(&["plan", "cluster.toml", "--agent", &agent])?;
        let status = hosts.status_of(others[0])?;
        let leads =
            status["hosts"].as_array().into_iter().flatten().any(|host| {
                host["role"] == "leader" && host["host"] != format!("10.0.34.{leader}")
            });
        ensure!(leads, "{status:#}");
        Ok::<_, anyhow::Error>(said)
    })?;
    ensure!(
        said.out.contains(&format!("10.0.34.{leader}")),
        "the plan must name the unreachable host: {said:?}"
    );
    hosts.network.heal(leader)?;
    hosts.await_converged(leader)?;
    let revision = hosts.status_of(leader)?["spec_revision"].to_string();
    // Two operators apply against the same spec revision. One succeeds, and the other is rejected.
    hosts.write_spec(&flags(7001))?;
    let agents = [format!("10.0.34.{leader}:2378"), agent];
    let applies: Vec<_> = agents
        .iter()
        .zip(["7001", "7002"])
        .map(|(agent, count)| {
            let spec = format!("spec-{count}.toml");
            let text = std::fs::read_to_string(hosts.spec())?.replace("7001", count);
            #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
            std::fs::write(hosts.spec().with_file_name(&spec), text)?;
            Ok(hosts.run_in_background(&["apply", &spec, "--expect", &revision, "--agent", agent]))
        })
        .collect::<Result<_>>()?;
    let said: Vec<_> = applies.into_iter().map(joined).collect::<Result<_>>()?;
    let mut codes: Vec<i32> = said.iter().map(|said| said.code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [0, 5], "{said:?}");
    Ok(())
}
