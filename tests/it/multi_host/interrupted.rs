//! Recoveries that are disturbed by killed agents, a returning host or conflicting confirmations.
//! The cluster must become healthy, and lose no more than it declares.

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use super::{
    SOON, agent,
    disaster::{strike, wipe},
    matrix::{SPEC, await_whole, declared, let_pass},
};
use crate::harness::{
    history::Clients,
    hosts::{Hosts, Profile, joined},
    note, soak, wait,
};

/// The approximate number of journal writes and syncs by the leader agent in a recovery.
const STEPS: u32 = 60;

/// Checks that the cluster is healthy, lost no more than it declared, and needed at most `most`
/// recoveries.
fn check_final_state(hosts: &Hosts, clients: Clients, (what, most): (&str, usize)) -> Result<()> {
    await_whole(hosts)?;
    clients.await_writes(30, SOON)?;
    let gap = clients.longest_gap();
    let outcome = clients.end()?.check(&declared(hosts)?)?;
    ensure!((1..=most).contains(&outcome.recoveries), "{what}: {outcome:?}");
    note(&format!("{what}: {outcome:?}, {gap:.1?}"));
    Ok(())
}

fn begin(hosts: &Hosts) -> Result<Clients> {
    let clients = hosts.clients();
    clients.await_writes(100, SOON)?;
    Ok(clients)
}

#[test]
fn recovery_continues_wherever_the_leader_agent_is_killed() -> Result<()> {
    let (seed, mut random) = soak::random();
    let mut all_ended = 0;
    // Each round covers its own share of the steps.
    let rounds = soak::rounds(1, 20);
    let part = STEPS / u32::try_from(rounds)?;
    for round in 0..rounds {
        let before = part * u32::try_from(round)?;
        let mut hosts = Hosts::new(Profile { is_killable: true, ..Profile::with(SPEC) })?;
        let clients = begin(&hosts)?;
        strike(&hosts, &[16, 17], wipe)?;
        let mut ended = 0;
        for _ in 0..2 {
            let leader =
                wait::until_blocking(SOON, "an agent is the leader", || hosts.leader_by_anyone())?;
            hosts.kill_at(leader, before + random.random_range(1..=part))?;
            wait::until_blocking(SOON * 2, "the agent exits, or the cluster is healthy", || {
                let status = hosts.status_of(hosts.numbers[0]).unwrap_or_default();
                let is_over = hosts.is_dead(leader) || status["quorum"]["healthy"] == 3;
                ensure!(is_over, "{leader} lives");
                Ok::<_, anyhow::Error>(())
            })?;
            if hosts.spare(leader)? {
                ended += 1;
                hosts.start_agent(leader)?;
            }
        }
        check_final_state(&hosts, clients, (&format!("{ended} leader agents exited"), 1))
            .with_context(|| format!("seed {seed}, round {round}"))?;
        all_ended += ended;
    }
    ensure!(all_ended > 0, "no agent exited");
    Ok(())
}

/// Three of five hosts lose their data while a fourth is off. It boots at a random moment of the
/// recovery, with an older log.
#[test]
fn soak_a_host_that_was_off_may_come_back_at_any_moment() -> Result<()> {
    soak::walk((1, 12), |random| {
        let mut hosts = Hosts::new(Profile { hosts: 5, ..Profile::with(SPEC) })?;
        let clients = begin(&hosts)?;
        hosts.power_off(19)?;
        strike(&hosts, &[16, 17, 18], wipe)?;
        let_pass(random, 12_000)?;
        hosts.start_agent(19)?;
        check_final_state(&hosts, clients, ("one host was powered off", 1))
    })
}

/// Two operators each confirm a different unreachable host as lost, through different agents.
#[test]
fn conflicting_confirmations_produce_one_new_cluster() -> Result<()> {
    let spec = SPEC.replace("\"auto\"", "\"ask\"");
    let hosts = Hosts::new(Profile { hosts: 5, ..Profile::with(&spec) })?;
    let clients = begin(&hosts)?;
    hosts.network.cut(18)?;
    hosts.network.cut(19)?;
    strike(&hosts, &[17], wipe)?;
    let recover = |from: u8, lost: &str| {
        let from = agent(from);
        let word = ["recover", "--yes", "--accept-loss", "any", "--timeout", "60s"];
        hosts.run_in_background(&[&word[..], &["--confirm-lost", lost, "--agent", &from]].concat())
    };
    let output = wait::until_blocking(SOON * 2, "one of the agents recovers the cluster", || {
        let both = [recover(15, "10.0.34.18"), recover(16, "10.0.34.19")];
        let both = both.into_iter().map(joined).collect::<Result<Vec<_>>>()?;
        ensure!(both.iter().any(|output| matches!(output.code, 0 | 6)), "{both:?}");
        Ok::<_, anyhow::Error>(both)
    })?;
    note(&format!("{output:?}"));
    hosts.network.heal(18)?;
    hosts.network.heal(19)?;
    check_final_state(&hosts, clients, ("two operators", 1))
}
