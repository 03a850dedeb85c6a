//! Unconfirmed restarts. Any leader agent continues to monitor the node and rolls it back
//! on failure, even if its host was off meanwhile.

use std::thread::JoinHandle;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    manager::kill_all,
    phrases, wait,
};

fn update(canary: u8, count: u32, soak: &str) -> String {
    format!("[update]\ncanary = \"n{}\"\nsoak = \"{soak}\"\n{}", canary - 14, flags(count))
}

/// The `snapshot-count` that a host's node currently runs with.
fn runs_with(hosts: &Hosts, number: u8) -> Result<String> {
    hosts.variable(&hosts.status_of(number)?, &hosts.node(number), "ETCD_SNAPSHOT_COUNT")
}

/// Kills the node if it runs with the new setting. Uses a single status, because the next process
/// may already be rolled back.
fn kill_while_unconfirmed(hosts: &Hosts, number: u8) -> Result<()> {
    let status = hosts.status_of(number)?;
    if hosts.variable(&status, &hosts.node(number), "ETCD_SNAPSHOT_COUNT")? == "5000" {
        return Ok(());
    }
    let members = status["members"].as_array().context("members")?;
    let own = members.iter().find(|member| member["name"] == hosts.node(number));
    let pid = own.and_then(|member| member["pid"].as_i64()).context("its pid")?;
    kill_all(&[(i32::try_from(pid)?, hosts.node(number))]);
    Ok(())
}

/// Checks that the canary was rolled back, no other node was restarted, and the change is not
/// retried.
fn is_taken_back(hosts: &Hosts, canary: u8, before: &Value) -> Result<()> {
    let status = wait::until_blocking(SOON, "the change has failed", || {
        let status = hosts.status_of(canary)?;
        ensure!(status["last"]["rolled_back"] == hosts.node(canary), "{:#}", status["last"]);
        Ok::<_, anyhow::Error>(status)
    })?;
    assert_eq!(runs_with(hosts, canary)?, "5000", "{status:#}");
    let (old, new) = (pids(before), pids(&hosts.status_of(hosts.leader_by_anyone()?)?));
    for ((number, old), new) in hosts.numbers.iter().zip(&old).zip(&new) {
        ensure!(*number == canary || new.is_null() || old == new, "{number}: {old} {new}");
    }
    // Applying the previous spec changes nothing more.
    hosts.write_spec(&update(canary, 5000, "20s"))?;
    hosts.apply()?;
    let after = pids(&hosts.await_converged(canary)?);
    ensure!(after == pids(&hosts.status_of(canary)?), "{after:?}");
    Ok(())
}

/// Three hosts, where the canary runs with a new setting and is not on the leader agent's host.
struct Unconfirmed {
    hosts: Hosts,
    leader: u8,
    canary: u8,
    before: Value,
    apply: JoinHandle<Result<()>>,
}

impl Unconfirmed {
    fn watched_for(soak: &str) -> Result<Self> {
        let hosts = Hosts::new(Profile::with(&flags(5000)))?;
        let before = hosts.await_converged(15)?;
        let leader = hosts.leader()?;
        let canary = hosts.numbers.iter().copied().find(|it| *it != leader).context("another")?;
        hosts.write_spec(&update(canary, 6000, soak))?;
        let apply = hosts.run_in_background(&["apply", "cluster.toml", "--timeout", "90s"]);
        let apply = std::thread::spawn(move || joined(apply).map(drop));
        let unconfirmed = wait::until_blocking(SOON, "the restart is being watched", || {
            ensure!(runs_with(&hosts, canary)? == "6000", "not yet");
            let status = hosts.status_of(leader)?;
            let members = status["members"].as_array().context("members")?;
            ensure!(members.iter().all(|member| member["health"] == "healthy"), "{status:#}");
            let unconfirmed = hosts.status_of(canary)?["trials"][0].clone();
            ensure!(unconfirmed["node"] == hosts.node(canary), "{unconfirmed:#}");
            Ok::<_, anyhow::Error>(unconfirmed)
        })?;
        ensure!(unconfirmed["failure"].is_null(), "{unconfirmed:#}");
        Ok(Self { hosts, leader, canary, before, apply })
    }

    /// Kills the leader agent, and waits until the next one resumes monitoring the node.
    fn exchange_leader(&mut self) -> Result<()> {
        self.hosts.kill_agent(self.leader);
        wait::until_blocking(SOON, "the next leader agent continues", || {
            let output = self.hosts.run(&["events"])?;
            let continues = phrases::change::resume_restart(self.hosts.node(self.canary));
            ensure!(output.out.contains(&continues), "{output:?}");
            Ok::<_, anyhow::Error>(())
        })
    }
}

#[test]
fn next_leader_agent_rolls_back_a_failed_restart() -> Result<()> {
    let mut unconfirmed = Unconfirmed::watched_for("20s")?;
    unconfirmed.exchange_leader()?;
    let Unconfirmed { mut hosts, leader, canary, before, apply } = unconfirmed;
    wait::until_blocking(SOON, "the node is rolled back when it exits", || {
        kill_while_unconfirmed(&hosts, canary)?;
        ensure!(
            runs_with(&hosts, canary)? == "5000",
            "the node still runs with the failed configuration"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.start_agent(leader)?;
    is_taken_back(&hosts, canary, &before)?;
    joined(apply)
}

#[test]
fn soak_next_leader_agent_confirms_a_successful_restart_and_updates_the_others() -> Result<()> {
    let mut unconfirmed = Unconfirmed::watched_for("12s")?;
    let tried = pids(&unconfirmed.hosts.status_of(unconfirmed.canary)?);
    unconfirmed.exchange_leader()?;
    let Unconfirmed { mut hosts, leader, canary, apply, .. } = unconfirmed;
    hosts.start_agent(leader)?;
    let status = hosts.await_converged(canary)?;
    ensure!(status["trials"].as_array().is_some_and(Vec::is_empty), "{:#}", status["trials"]);
    for number in hosts.numbers.clone() {
        assert_eq!(runs_with(&hosts, number)?, "6000", "host {number}");
    }
    let kept = hosts.run(&["events"])?;
    ensure!(kept.out.contains(phrases::change::CONFIRMED), "{kept:?}");
    let at = hosts.numbers.iter().position(|it| *it == canary).context("its index")?;
    assert_eq!(pids(&status)[at], tried[at], "it was not restarted for that");
    joined(apply)
}

#[test]
fn soak_node_is_rolled_back_if_its_host_was_off_during_the_soak_period() -> Result<()> {
    let Unconfirmed { mut hosts, leader, canary, before, apply } = Unconfirmed::watched_for("20s")?;
    wait::until_blocking(SOON, "the leader has seen the node healthy for a while", || {
        let status = hosts.status_of(leader)?;
        let uptime = status["members"].as_array().context("members")?.iter();
        let mut uptime = uptime.filter(|it| it["name"] == hosts.node(canary));
        let uptime = uptime.next().and_then(|it| it["uptime_s"].as_u64());
        ensure!(uptime >= Some(5), "{uptime:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.power_off(canary)?;
    hosts.start_agent(canary)?;
    is_taken_back(&hosts, canary, &before)?;
    joined(apply)
}
