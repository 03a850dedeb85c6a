//! Kills the leader agent at random journal writes during each kind of change. The next leader
//! completes the change, and clients see only a pause.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use super::{SOON, flags};
use crate::harness::{
    hosts::{Build, Hosts, Load, Profile},
    note,
    oracle::Kind,
    soak, wait,
};

/// The number of journal writes and syncs in which a leader agent completes a step or two.
const STEPS: u32 = 24;
/// Writers time out after 3 s, so a gap near that means an unanswered request.
const UNANSWERED: Duration = Duration::from_millis(2500);
/// A named spec change.
pub(super) type Change = (&'static str, fn(&mut Hosts) -> Result<()>);

/// A cycle: each change starts from the result of the previous one.
const CHANGES: [Change; 5] = [
    ("replace", |hosts| {
        reinstall_if_removed(hosts, 18)?;
        hosts.numbers = vec![15, 16, 18];
        hosts.write_spec(&flags(5000))
    }),
    ("flags", |hosts| hosts.write_spec(&flags(6000))),
    ("grow", |hosts| {
        reinstall_if_removed(hosts, 17)?;
        hosts.numbers = vec![15, 16, 17, 18];
        hosts.write_spec(&flags(6000))
    }),
    ("move", |hosts| {
        hosts.peer_port = 2480;
        hosts.write_spec(&flags(6000))
    }),
    ("shrink", |hosts| {
        hosts.numbers = vec![15, 16, 17];
        hosts.peer_port = 2380;
        hosts.write_spec(&flags(5000))
    }),
];

/// The certificates of a removed host are revoked, so it must join again before it returns.
fn reinstall_if_removed(hosts: &mut Hosts, number: u8) -> Result<()> {
    if hosts.certificates_of(number).exists() {
        hosts.erase(number)?;
        hosts.join(number, Build::This)?;
    }
    Ok(())
}

/// The current leader agent's host, according to any live agent.
fn leader_now(hosts: &Hosts) -> Result<u8> {
    wait::until_blocking(SOON, "an agent is the leader", || hosts.leader_by_anyone())
}

/// Applies a change, killing up to `ends` leader agents after the step counts that `steps` returns.
/// Returns the number killed.
pub(super) fn change(
    hosts: &mut Hosts,
    (name, edit): Change,
    ends: u32,
    steps: &mut dyn FnMut() -> u32,
) -> Result<u32> {
    let revision =
        1 + hosts.status_of(leader_now(hosts)?)?["spec_revision"].as_u64().context("revision")?;
    edit(hosts)?;
    let command = ["apply", "cluster.toml", "--timeout", "150s"];
    let mut apply = hosts.run_in_background(&command);
    let mut ended = 0;
    for _ in 0..ends {
        let leader = leader_now(hosts)?;
        let step = steps();
        hosts.kill_at(leader, step)?;
        let over =
            wait::until_blocking(SOON * 2, "the agent exits, or the change is complete", || {
                let is_over = hosts.is_dead(leader) || hosts.is_through(revision)?;
                // The previous leader may have been killed before it recorded the spec.
                if !is_over && ended > 0 && apply.is_finished() {
                    apply = hosts.run_in_background(&command);
                }
                ensure!(is_over, "{name}: {leader} lives");
                Ok::<_, anyhow::Error>(())
            });
        let has_ended = hosts.spare(leader)?;
        if let Err(error) = over {
            let output = hosts.run(&["plan", "cluster.toml"])?;
            return Err(error.context(format!("{name}, {step} steps; plan: {output:?}")));
        }
        if !has_ended {
            break;
        }
        ended += 1;
        hosts.start_agent(leader)?;
    }
    // Ignore the result. It depends on whether the agent survived, as does whether the spec was
    // recorded.
    drop(crate::harness::hosts::joined(apply)?);
    // The agents may not have elected a leader yet.
    wait::until_blocking(SOON, "the change is complete", || {
        let output = hosts.run(&["apply", "cluster.toml", "--timeout", "120s"])?;
        ensure!(output.code == 0, "{name}: {output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.all_alive()?;
    Ok(ended)
}

/// Checks that the cluster matches the spec. Returns the longest gap between acknowledged writes.
pub(super) fn check(hosts: &Hosts, load: &Load, name: &str, ended: u32) -> Result<Duration> {
    let status = hosts.await_converged(hosts.numbers[0])?;
    let names: Vec<String> = hosts.numbers.iter().map(|host| hosts.node(*host)).collect();
    let members = status["members"].as_array().context("members")?;
    let found: Vec<&str> = members.iter().filter_map(|member| member["name"].as_str()).collect();
    assert_eq!(found, names, "{name}");
    ensure!(members.iter().all(|member| member["health"] == "healthy"), "{name}: {status:#}");
    assert_eq!(status["quorum"]["voters"], names.len(), "{name}: {status:#}");
    let gap = load.longest_gap();
    note(&format!("{name}: {ended} leader agents exited; longest write gap {gap:?}"));
    Ok(gap)
}

/// Applies the changes in turn, with up to `ends` kills each. Returns the number of agents killed.
fn walk(
    hosts: &mut Hosts,
    load: &Load,
    (changes, ends): (&[Change], u32),
    steps: &mut dyn FnMut() -> u32,
) -> Result<u32> {
    let mut all = 0;
    for &one in changes {
        let ended = change(hosts, one, ends, steps)?;
        check(hosts, load, one.0, ended)?;
        all += ended;
    }
    Ok(all)
}

/// A soak kills several agents in every change, and then one at each of the first journal writes
/// and syncs.
#[test]
fn change_completes_wherever_leader_agents_are_killed() -> Result<()> {
    let (_, mut random) = soak::random();
    let mut hosts =
        Hosts::new(Profile { spare: 1, is_killable: true, ..Profile::with(&flags(5000)) })?;
    let load = hosts.load();
    let ends = u32::try_from(soak::rounds(1, 3))?;
    let changes = &CHANGES[..soak::rounds(2, CHANGES.len())];
    let all = walk(&mut hosts, &load, (changes, ends), &mut || random.random_range(1..=STEPS))?;
    ensure!(all >= ends, "{all} leader agents exited");
    for step in 1..=u32::try_from(soak::rounds(0, 16))? {
        let all = walk(&mut hosts, &load, (&CHANGES, 1), &mut || step)?;
        note(&format!("{step} writes and syncs: {all} of {} leader agents exited", CHANGES.len()));
    }
    load.check_on(hosts.urls())?;
    Ok(())
}

/// Applies the first `changes` changes without faults. Returns the longest write gap.
fn go_well(server: Kind, changes: usize) -> Result<Duration> {
    let mut hosts =
        Hosts::new(Profile { spare: 1, settings: &flags(5000), ..Profile::of(server) })?;
    let load = hosts.load();
    wait::until_blocking(SOON, "the load runs", || {
        let gap = load.longest_gap();
        ensure!(gap > Duration::ZERO);
        Ok::<_, anyhow::Error>(())
    })?;
    let mut longest = Duration::ZERO;
    for &(name, edit) in CHANGES.iter().take(changes) {
        edit(&mut hosts)?;
        hosts.apply()?;
        longest = longest.max(check(&hosts, &load, name, 0)?);
    }
    load.check_on(hosts.urls())?;
    Ok(longest)
}

#[test]
fn a_change_that_goes_well_leaves_no_request_unanswered() -> Result<()> {
    let changes = soak::rounds(2, CHANGES.len());
    let gap = go_well(Kind::Ours, changes)?;
    ensure!(gap < UNANSWERED, "a client got no answer for {gap:?}");
    Ok(())
}

/// The same changes with Debian's etcd, which may itself drop a request when it stops.
#[test]
fn soak_cluster_of_3_4_survives_the_changes() -> Result<()> {
    go_well(Kind::Real34, soak::rounds(1, CHANGES.len()))?;
    Ok(())
}
