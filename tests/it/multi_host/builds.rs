//! A rolling upgrade of the agents from the previous release, under a running cluster. Every command works in
//! the mixed group, whichever build leads.
//!
//! Not the production profile: the tests replace the whole spec.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, agent, flags, pids};
use crate::harness::{
    hosts::{Build, Hosts},
    netns, phrases, wait,
};

/// Maximum restarts of the leader agent before the wanted one leads.
const ELECTIONS_MAX: u32 = 12;

/// Checks that no node was restarted since `before`.
fn ran_on(hosts: &Hosts, status: &Value, before: &[Value]) -> Result<()> {
    let now = pids(status);
    ensure!(now.iter().all(Value::is_number) && now.len() == before.len(), "{status:#}");
    for ((host, now), before) in hosts.numbers.iter().zip(&now).zip(before) {
        ensure!(now == before, "{host}: {before} before: {status:#}");
    }
    Ok(())
}

/// Replaces a host's agent with another build.
fn exchange(hosts: &mut Hosts, number: u8, build: Build) -> Result<()> {
    // An agent that just restarted reports null for pids that it does not know yet.
    let before = wait::until_blocking(SOON, "all nodes are known", || {
        let status = hosts.status_of(number)?;
        let known = pids(&status);
        ensure!(known.iter().all(Value::is_number), "{status:#}");
        Ok::<_, anyhow::Error>(known)
    })?;
    hosts.exchange(number, build)?;
    wait::until_blocking(SOON, "all nodes are known again", || {
        let status = hosts.status_of(number)?;
        ran_on(hosts, &status, &before)?;
        let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
        ensure!(hosts.iter().all(|host| host["answers"] == true), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Restarts the leader agent until host `desired` leads.
fn let_lead(hosts: &mut Hosts, desired: u8) -> Result<()> {
    for _ in 0..ELECTIONS_MAX {
        let leader = hosts.leader()?;
        if leader == desired {
            return Ok(());
        }
        hosts.kill_agent(leader);
        wait::until_blocking(SOON, "another agent is the leader", || {
            let via = if desired == leader { 15 } else { desired };
            let status = hosts.status_of(via)?;
            let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
            let leads = hosts.iter().find(|host| host["role"] == "leader").context("no agent")?;
            ensure!(leads["host"] != netns::address(leader), "still {leads}");
            Ok::<_, anyhow::Error>(())
        })?;
        hosts.start_agent(leader)?;
    }
    anyhow::bail!("{desired} never became the leader")
}

fn ok(hosts: &Hosts, build: Build, arguments: &[&str]) -> Result<String> {
    let output = hosts.run_of(build, arguments)?;
    ensure!(output.code == 0, "{build:?} {arguments:?}: {output:?}");
    Ok(output.out)
}

/// Checks every command through an agent of either build, with a CLI of either build.
fn everything_works(hosts: &Hosts, (earlier, this): (u8, u8), count: u32) -> Result<()> {
    for (build, number) in [(Build::Released, this), (Build::This, earlier)] {
        let via = agent(number);
        let out = ok(hosts, build, &["status", "--output", "json", "--agent", &via])?;
        let status: Value = serde_json::from_str(&out)?;
        let members = status["members"].as_array().context("members")?;
        ensure!(members.iter().all(|member| member["health"] == "healthy"), "{status:#}");
        let out = ok(hosts, build, &["events", "--agent", &via])?;
        ensure!(out.contains(phrases::agent::LEADER_ELECTED), "{out}");
        let output = hosts.run_at_socket(number, build, &["status"])?;
        ensure!(
            output.code == 0 && output.out.contains(&phrases::agent::of_agents(3)),
            "{output:?}"
        );
        let out = ok(hosts, build, &["pause", "--reason", "two builds", "--agent", &via])?;
        ensure!(out.contains("two builds"), "{out}");
        for other in [earlier, this] {
            let known = wait::until_blocking(SOON, "each agent knows of the pause", || {
                let status = hosts.status_of(other)?;
                ensure!(status["paused"]["reason"] == "two builds", "{status:#}");
                Ok::<_, anyhow::Error>(())
            });
            known?;
        }
        ok(hosts, build, &["resume", "--agent", &via])?;
    }
    for (build, number, count) in
        [(Build::This, earlier, count), (Build::Released, this, count + 1)]
    {
        hosts.write_spec(&flags(count))?;
        let arguments = ["apply", "cluster.toml", "--timeout", "90s", "--agent", &agent(number)];
        // The spec may drop the backups of an earlier check.
        let consent: &[&str] = if matches!(build, Build::This) { &["--yes"] } else { &[] };
        let out = ok(hosts, build, &[&arguments, consent].concat())?;
        ensure!(out.contains(&count.to_string()), "{out}");
        let status = hosts.await_converged(number)?;
        for host in &hosts.numbers {
            let name = format!("n{host}");
            let found = hosts.variable(&status, &name, "ETCD_SNAPSHOT_COUNT")?;
            assert_eq!(found, count.to_string(), "{name}");
        }
    }
    Ok(())
}

/// An agent's report of the builds in the group, or `None` if they are all the same.
fn reported(hosts: &Hosts, number: u8) -> Result<Option<String>> {
    let status = hosts.status_of(number)?;
    Ok(status["builds"].as_str().map(str::to_owned))
}

#[test]
fn agents_are_upgraded_one_after_another_under_a_running_cluster() -> Result<()> {
    let mut hosts = Hosts::of_release(3, 1, &flags(5000))?;
    hosts.apply()?;
    let load = hosts.load();
    // The leader agent runs the release.
    let leader = hosts.leader()?;
    let first = *hosts.numbers.iter().find(|host| **host != leader).context("a follower")?;
    exchange(&mut hosts, first, Build::This)?;
    let_lead(&mut hosts, leader)?;
    everything_works(&hosts, (leader, first), 6000)?;
    let has_default_backups = hosts.status_of(first)?["backup"].is_object();
    ensure!(!has_default_backups, "they wait for the last agent");
    backups_and_defragmentation_work(&hosts, (leader, first))?;
    // Now the leader runs the current build, and a host that runs the release is added.
    let_lead(&mut hosts, first)?;
    everything_works(&hosts, (leader, first), 6100)?;
    backups_and_defragmentation_work(&hosts, (leader, first))?;
    hosts.numbers.push(18);
    hosts.write_spec(&flags(6101))?;
    ok(&hosts, Build::Released, &["apply", "cluster.toml", "--agent", &agent(leader)])?;
    hosts.await_converged(first)?;
    // A downgrade works as long as the log holds nothing that the release does not understand.
    exchange(&mut hosts, first, Build::Released)?;
    finish_upgrade(&mut hosts, first)?;
    hosts.write_spec(&flags(7000))?;
    // The agents may not have elected a leader yet.
    wait::until_blocking(SOON, "the last apply", || hosts.apply())?;
    ensure!(hosts.status_of(first)?["backup"].is_object(), "the default backups have started");
    hosts.await_converged(18)?;
    load.check_on(hosts.urls())?;
    Ok(())
}

/// Upgrades every agent.
fn finish_upgrade(hosts: &mut Hosts, first: u8) -> Result<()> {
    for number in hosts.numbers.clone() {
        exchange(hosts, number, Build::This)?;
    }
    wait::until_blocking(Duration::from_secs(30), "all agents are of one build", || {
        let reported = reported(hosts, first)?;
        ensure!(reported.is_none(), "{reported:?}");
        Ok::<_, anyhow::Error>(())
    })
}

/// R13: an agent is not sent an entry that it cannot read, and exits if it finds one.
#[test]
fn a_new_feature_waits_for_the_last_agent_and_then_prevents_a_downgrade() -> Result<()> {
    let mut hosts = Hosts::of_release(3, 0, &flags(5000))?;
    hosts.apply()?;
    let leader = hosts.leader()?;
    let first = *hosts.numbers.iter().find(|host| **host != leader).context("a follower")?;
    exchange(&mut hosts, first, Build::This)?;
    for number in [leader, first] {
        let_lead(&mut hosts, number)?;
        refuses_what_is_new(&hosts, (leader, first))?;
    }
    finish_upgrade(&mut hosts, first)?;
    downgrade_is_refused(&mut hosts, first)
}

/// Once the spec has a key that the release does not know, its agent exits and leaves its node running.
fn downgrade_is_refused(hosts: &mut Hosts, first: u8) -> Result<()> {
    hosts.write_spec(&new_keys(7000))?;
    // The agents may not have elected a leader yet.
    let apply = || hosts.succeed(&["apply", "--yes", "--timeout", "90s"]);
    wait::until_blocking(SOON, "the new key is applied", apply)?;
    let before = pids(&hosts.await_converged(first)?);
    let (code, output) = hosts.exchange_in_vain(first, Build::Released)?;
    ensure!(code == 8 && output.contains(phrases::agent::LOG_TOO_NEW), "{code} {output}");
    let other = if first == 15 { 16 } else { 15 };
    ensure!(hosts.is_dead(first), "the process exited");
    hosts.install(first, Build::This)?;
    hosts.start_agent(first)?;
    hosts.await_converged(other)?;
    wait::until_blocking(SOON, "all nodes are reported as still running", || {
        ran_on(hosts, &hosts.await_converged(first)?, &before)
    })
}

/// A spec with a key that was added in version 21 of the control entries.
fn new_keys(count: u32) -> String {
    flags(count) + "[backup]\nenabled = false\n"
}

/// Features that the release lacks are rejected without changes, whichever agent leads.
fn refuses_what_is_new(hosts: &Hosts, (earlier, this): (u8, u8)) -> Result<()> {
    let before = hosts.status_of(this)?;
    let kept = std::fs::read_to_string(hosts.spec())?;
    hosts.write_spec(&new_keys(9000))?;
    for number in [earlier, this] {
        let output = hosts.run(&["apply", "cluster.toml", "--yes", "--agent", &agent(number)])?;
        let is_named = output.err.contains(&netns::address(earlier));
        ensure!(output.code == 5 && is_named, "{number}: {output:?}");
        // The release's agent rejects the spec while parsing it.
        let is_advised = output.err.contains(phrases::agent::UPGRADE_FIRST);
        ensure!(number == earlier || is_advised, "{output:?}");
    }
    let after = hosts.status_of(this)?;
    assert_eq!(after["spec_revision"], before["spec_revision"]);
    assert_eq!(pids(&after), pids(&before));
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    std::fs::write(hosts.spec(), kept)?;
    Ok(())
}

/// These commands work through an agent of either build.
fn backups_and_defragmentation_work(hosts: &Hosts, (earlier, this): (u8, u8)) -> Result<()> {
    hosts.write_spec(&format!("{}[backup]\nto = \"data/backups\"\n", flags(6050)))?;
    // The second check returns to this spec, after the release has applied another one.
    hosts.succeed(&["apply", "--revert", "--timeout", "90s"])?;
    for (creator, verifier) in [(earlier, this), (this, earlier)] {
        let out = ok(hosts, Build::This, &["backup", "create", "--agent", &agent(creator)])?;
        ensure!(out.contains(": revision "), "{out}");
        let out = ok(hosts, Build::This, &["backup", "verify", "--agent", &agent(verifier)])?;
        ensure!(out.contains(phrases::backup::VERIFIED), "{out}");
        ok(hosts, Build::This, &["defrag", "--agent", &agent(creator)])?;
    }
    Ok(())
}
