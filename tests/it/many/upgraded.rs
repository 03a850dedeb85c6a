//! The leading agent is exchanged for one of the other build while a change of each kind is under way: the change ends as if
//! nothing had happened.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::{SOON, agent, flags};
use crate::harness::{
    hosts::{Build, Hosts, joined},
    note,
    release::Release,
    wait,
};

/// What an operator does; the rest is `apply`.
type Edit = fn(&mut Hosts) -> &'static [&'static str];

const APPLY: &[&str] = &["apply", "cluster.toml"];

/// In an order in which each begins with what the one before has left.
const CHANGES: [(&str, Edit); 8] = [
    ("other flags", |_| APPLY),
    ("a host joins", |hosts| {
        hosts.numbers.push(18);
        APPLY
    }),
    ("other peer URLs", |hosts| {
        hosts.peer_port = 2390;
        APPLY
    }),
    ("a host leaves", |hosts| {
        hosts.numbers.retain(|number| *number != 17);
        APPLY
    }),
    ("a node is restarted", |_| &["restart", "n18"]),
    ("a node is stopped", |_| &["stop", "n18"]),
    ("a node is started", |_| &["start", "n18"]),
    // The last one: it edits the spec, which the test writes anew for all others.
    ("a member is replaced", |_| &["member", "replace", "n16"]),
];

/// How many lines about steps the cluster's journal has, as this host's agent tells it.
fn steps(hosts: &Hosts, number: u8) -> Result<usize> {
    let said = hosts.run(&["events", "--agent", &agent(number)])?;
    ensure!(said.code == 0, "{said:?}");
    Ok(said.out.lines().filter(|line| line.contains("  step  ")).count())
}

/// All members serve, but for those that the operator has stopped. One of these may run again: an agent of the oldest release may
/// repeat the last order that it had before its restart. After an apply (`applied`) the cluster is also what the spec says; after other
/// commands it need not be, for the exchange has replaced the node's program too, which the next apply starts.
fn all_is_well(hosts: &Hosts, stopped: usize, applied: bool) -> Result<()> {
    let number = hosts.numbers[0];
    wait::until_blocking(SOON, "all is well", || {
        let status = hosts.status_of(number)?;
        let members = status["members"].as_array().context("members")?;
        let healthy = members.iter().filter(|member| member["health"] == "healthy").count();
        let count = hosts.numbers.len();
        ensure!(healthy + stopped >= count && members.len() == count, "{status:#}");
        ensure!(!applied || status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn a_change_of_each_kind_outlives_an_exchange_of_the_leading_agent() -> Result<()> {
    Release::Latest.or_all_in_soak(exchange_during_changes)
}

fn exchange_during_changes(release: Release) -> Result<()> {
    let released = Build::Released(release);
    let mut hosts = Hosts::of_release(release, 3, 1, &flags(5000))?;
    hosts.apply()?;
    let load = hosts.load();
    let mut builds: BTreeMap<u8, Build> = [15, 16, 17, 18].map(|number| (number, released)).into();
    let first = hosts.numbers.iter().find(|it| hosts.leader().ok() != Some(**it)).copied();
    let first = first.context("a follower")?;
    hosts.exchange(first, Build::This)?;
    builds.insert(first, Build::This);
    for (count, (what, edit)) in (5001..).zip(CHANGES) {
        let leader = hosts.leader()?;
        let asked = *hosts.numbers.iter().find(|it| **it != leader).context("another")?;
        let before = steps(&hosts, asked)?;
        let words = edit(&mut hosts);
        if words == APPLY {
            hosts.write_spec(&flags(count))?;
        }
        let asked = agent(asked);
        let command = hosts.run_beside(&[words, &["--timeout", "90s", "--agent", &asked]].concat());
        wait::until_blocking(SOON, "it is under way", || {
            let known = steps(&hosts, leader)?;
            ensure!(known > before || command.is_finished(), "{known} steps");
            Ok::<_, anyhow::Error>(())
        })?;
        let build = match builds[&leader] {
            Build::Released(_) => Build::This,
            Build::This => released,
        };
        hosts.exchange(leader, build).with_context(|| format!("{what}: {leader} to {build:?}"))?;
        builds.insert(leader, build);
        let said = joined(command)?;
        note(&format!("{what}, {leader} to {build:?}: {said:?}"));
        ensure!(said.code == 0, "{what}: {said:?}");
        let applied = words == APPLY || words.contains(&"member");
        all_is_well(&hosts, usize::from(words.contains(&"stop")), applied).context(what)?;
    }
    load.check_on(hosts.urls())?;
    Ok(())
}
