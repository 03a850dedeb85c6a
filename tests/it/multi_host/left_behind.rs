//! Hosts that were wrongly confirmed as permanently off return after a recovery. They must not
//! serve alongside the new cluster.

use anyhow::{Context, Result, ensure};

use super::{SOON, agent, pids, succession::undecided};
use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile},
    note, phrases,
    safety::ensure_safety,
    wait,
};

fn formed(count: u8) -> Result<Hosts> {
    let hosts = Hosts::new(Profile {
        hosts: count,
        ..Profile::with("[supervise]\nbackoff-min = \"100ms\"\n")
    })?;
    hosts.await_converged(15)?;
    Ok(hosts)
}

/// Re-forms the control group on one host, falsely confirming `lost` as off.
fn decide_alone(hosts: &Hosts, number: u8, lost: &[u8]) -> Result<()> {
    undecided(hosts, number)?;
    report_lost(hosts, &["control", "recover", "--yes", "--agent", &agent(number)], "--lost", lost)
}

/// Recovers the etcd cluster on that host, with the same false confirmation.
fn serve_alone(hosts: &Hosts, number: u8, lost: &[u8]) -> Result<()> {
    let own = agent(number);
    report_lost(
        hosts,
        &["recover", "--yes", "--accept-loss", "any", "--agent", &own],
        "--confirm-lost",
        lost,
    )
}

fn report_lost(hosts: &Hosts, command: &[&str], option: &str, lost: &[u8]) -> Result<()> {
    let lost: Vec<String> = lost.iter().map(|number| hosts.host(*number)).collect();
    let lost = lost.iter().flat_map(|host| [option, host]);
    let output = hosts.run(&command.iter().copied().chain(lost).collect::<Vec<_>>())?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

fn switch_off(hosts: &mut Hosts) -> Result<()> {
    for number in [16, 17] {
        hosts.power_off(number)?;
        hosts.network.cut(number)?;
    }
    Ok(())
}

fn switch_on(hosts: &mut Hosts) -> Result<()> {
    for number in [16, 17] {
        hosts.network.heal(number)?;
        hosts.begin_agent(number)?;
    }
    Ok(())
}

/// Together they would be a quorum of the old cluster.
#[test]
fn two_lost_hosts_powered_on_together_serve_no_clients_and_rejoin() -> Result<()> {
    let mut hosts = formed(3)?;
    let before = pids(&hosts.status_of(15)?);
    switch_off(&mut hosts)?;
    decide_alone(&hosts, 15, &[16, 17])?;
    switch_on(&mut hosts)?;
    let after = pids(&hosts.await_converged(15)?);
    ensure!(after[0] == before[0], "the agents must regain a quorum without changing the nodes");
    switch_off(&mut hosts)?;
    decide_alone(&hosts, 15, &[16, 17])?;
    serve_alone(&hosts, 15, &[16, 17])?;
    let clients = hosts.clients();
    clients.await_writes(5, SOON)?;
    switch_on(&mut hosts)?;
    hosts.await_converged(15)?;
    clients.await_writes(5, SOON)?;
    // Checking against no recovery ensures that only one cluster responded.
    let outcome = clients.end()?.check(&[])?;
    ensure_safety!(outcome.lost == 0, "acknowledged writes were lost: {outcome:?}");
    Ok(())
}

/// The two hosts were only partitioned from the third, and kept serving.
#[test]
fn older_of_two_clusters_stops_and_an_operator_chooses() -> Result<()> {
    let mut hosts = formed(3)?;
    // The operator is on the third host's side of the partition.
    for number in [16, 17] {
        hosts.network.part(15, number)?;
        hosts.network.part(OPERATOR, number)?;
    }
    decide_alone(&hosts, 15, &[16, 17])?;
    serve_alone(&hosts, 15, &[16, 17])?;
    for number in [16, 17] {
        hosts.network.join(OPERATOR, number)?;
    }
    let status = hosts.status_of(16)?;
    ensure!(status["quorum"]["healthy"] == 2, "{status:#}");
    for number in [16, 17] {
        hosts.network.join(15, number)?;
    }
    stopped(&hosts)?;
    let output = hosts.run(&["start", "--agent", &agent(16)])?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::agent::RECOVERED_WITHOUT_HOST),
        "{output:?}"
    );
    wait::until_blocking(SOON, "the other one knows", || {
        let status = hosts.status_of(15)?;
        let notes = status["notes"].to_string();
        ensure!(notes.contains(phrases::agent::MAY_HOLD_UNIQUE_CHANGES), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    for number in [16, 17] {
        hosts.kill_agent(number);
        hosts.start_agent(number)?;
    }
    stopped(&hosts).context("after a restart too")?;
    let output = hosts.run(&["control", "recover", "--yes", "--agent", &agent(16)])?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(
        output.code == 0 && output.err.contains(phrases::agent::JOINING_NEWER_GROUP),
        "{output:?}"
    );
    hosts.await_converged(15)?;
    let output = hosts.run(&["archives", "list", "--all-hosts", "--agent", &agent(15)])?;
    ensure!(output.out.contains("n2") && output.out.contains("n3"), "{output:?}");
    Ok(())
}

fn stopped(hosts: &Hosts) -> Result<()> {
    wait::until_blocking(SOON, "the older one stops", || {
        let status = hosts.status_of(16)?;
        ensure!(status["quorum"]["healthy"] == 0, "{status:#}");
        let notes = status["notes"].to_string();
        ensure!(notes.contains(phrases::agent::BOTH_SIDES_SERVED), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Each half confirms the other as lost.
#[test]
fn one_of_two_recovered_halves_steps_down() -> Result<()> {
    let hosts = formed(4)?;
    let halves = [[15, 16], [17, 18]];
    for (one, other) in halves[0].into_iter().flat_map(|one| halves[1].map(|other| (one, other))) {
        hosts.network.part(one, other)?;
    }
    for (half, others) in [(halves[0], halves[1]), (halves[1], halves[0])] {
        // Each half has its own operator, who can reach only that half.
        for other in others {
            hosts.network.part(OPERATOR, other)?;
        }
        decide_alone(&hosts, half[0], &others)?;
        serve_alone(&hosts, half[0], &others)?;
        for other in others {
            hosts.network.join(OPERATOR, other)?;
        }
    }
    for (one, other) in halves[0].into_iter().flat_map(|one| halves[1].map(|other| (one, other))) {
        hosts.network.join(one, other)?;
    }
    let serves =
        |number| Ok::<_, anyhow::Error>(hosts.status_of(number)?["quorum"]["healthy"] != 0);
    let stopped = wait::until_blocking(SOON, "one half serves", || {
        match halves.map(|half| Ok::<_, anyhow::Error>(serves(half[0])? || serves(half[1])?)) {
            [Ok(true), Ok(false)] => Ok(1),
            [Ok(false), Ok(true)] => Ok(0),
            other => Err(format!("{other:?}")),
        }
    })?;
    let [ends, stays] = [stopped, 1 - stopped].map(|half: usize| halves[half][0]);
    let output = hosts.run(&["control", "recover", "--yes", "--agent", &agent(ends)])?;
    ensure!(
        output.code == 0 && output.err.contains(phrases::agent::JOINING_NEWER_GROUP),
        "{output:?}"
    );
    let status = hosts.await_converged(stays)?;
    ensure!(status["quorum"]["healthy"] == 4, "{status:#}");
    Ok(())
}
