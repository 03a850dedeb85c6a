//! The leader agent is replaced by another build during each kind of change. The change completes
//! normally.
//!
//! Not the production profile: the test replaces the whole spec.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::{SOON, agent, flags};
use crate::harness::{
    documents,
    hosts::{Build, Hosts, joined},
    note, wait,
};

/// Edits the test's settings, and returns the command to run.
type Edit = fn(&mut Hosts) -> &'static [&'static str];

const APPLY: &[&str] = &["apply", "cluster.toml"];

/// Each change starts from the result of the previous one.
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
    ("one node is stopped", |_| &["stop", "n18"]),
    ("a node is started", |_| &["start", "n18"]),
    // This must come last: it edits the spec, which the test rewrites for all other changes.
    ("a member is replaced", |_| &["member", "replace", "n16"]),
];

/// The number of step events that a host's agent reports.
fn steps(hosts: &Hosts, number: u8) -> Result<usize> {
    let output = hosts.run(&["events", "--output", "json", "--agent", &agent(number)])?;
    Ok(documents::events(&output)?.iter().filter(|event| event["kind"] == "step").count())
}

/// Waits until all members serve, except the `stopped` ones. One of those may run again, because an
/// agent of the oldest release may repeat its last task after a restart.
///
/// If `applied`, the cluster must also have converged. After other commands it may not have,
/// because the upgrade also replaced the node's program, which only the next `apply` starts.
fn all_is_well(hosts: &Hosts, stopped: usize, applied: bool) -> Result<()> {
    let number = hosts.numbers[0];
    wait::until_blocking(SOON, "the cluster is healthy", || {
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
fn soak_every_kind_of_change_survives_an_upgrade_of_the_leader_agent() -> Result<()> {
    let mut hosts = Hosts::of_release(3, 1, &flags(5000))?;
    hosts.apply()?;
    let load = hosts.load();
    let mut builds: BTreeMap<u8, Build> =
        [15, 16, 17, 18].map(|number| (number, Build::Released)).into();
    let first = hosts.numbers.iter().find(|it| hosts.leader().ok() != Some(**it)).copied();
    let first = first.context("a follower")?;
    hosts.exchange(first, Build::This)?;
    builds.insert(first, Build::This);
    for (count, (what, edit)) in (5001..).zip(CHANGES) {
        let leader = hosts.leader()?;
        let via = *hosts.numbers.iter().find(|it| **it != leader).context("another")?;
        let before = steps(&hosts, via)?;
        let words = edit(&mut hosts);
        if words == APPLY {
            hosts.write_spec(&flags(count))?;
        }
        let via = agent(via);
        let command =
            hosts.run_in_background(&[words, &["--timeout", "90s", "--agent", &via]].concat());
        wait::until_blocking(SOON, "the change is in progress", || {
            let known = steps(&hosts, leader)?;
            ensure!(known > before || command.is_finished(), "{known} steps");
            Ok::<_, anyhow::Error>(())
        })?;
        let build = match builds[&leader] {
            Build::Released => Build::This,
            Build::This => Build::Released,
        };
        hosts.exchange(leader, build).with_context(|| format!("{what}: {leader} to {build:?}"))?;
        builds.insert(leader, build);
        let printed = joined(command)?;
        note(&format!("{what}, {leader} to {build:?}: {printed:?}"));
        ensure!(printed.code == 0, "{what}: {printed:?}");
        let applied = words == APPLY || words.contains(&"member");
        all_is_well(&hosts, usize::from(words.contains(&"stop")), applied).context(what)?;
    }
    load.check_on(hosts.urls())?;
    Ok(())
}
