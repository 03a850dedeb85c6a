//! `destroy` on several hosts needs all of them, and completes across changes of the leader agent.

use anyhow::{Context, Result, ensure};

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    note, phrases, wait,
};

const DESTROY: [&str; 5] = ["destroy", "cluster.toml", "--confirm", "many", "--timeout"];

fn destroy(limit: &str) -> Vec<&str> {
    [&DESTROY[..], &[limit]].concat()
}

#[test]
fn destroy_is_blocked_by_an_unreachable_host_but_not_by_killed_leaders() -> Result<()> {
    let mut hosts = Hosts::new(Profile { is_killable: true, ..Profile::with(&flags(5000)) })?;
    let before = wait::until_blocking(SOON, "all agents have reported their state", || {
        let status = hosts.await_converged(15)?;
        let agents = status["hosts"].as_array().context("hosts")?;
        ensure!(agents.iter().all(|agent| agent["entry_version"] != 0), "{agents:?}");
        Ok::<_, anyhow::Error>(status)
    })?;
    hosts.kill_agent(17);
    let output = hosts.run(&destroy("8s"))?;
    ensure!(
        output.code == 1 && format!("{output:?}").contains(phrases::change::TIMED_OUT),
        "{output:?}"
    );
    hosts.start_agent(17)?;
    assert_eq!(pids(&hosts.await_converged(15)?), pids(&before), "nothing was touched");

    let mut ending = hosts.run_in_background(&destroy("120s"));
    for steps in [7, 12] {
        let leader =
            wait::until_blocking(SOON, "an agent is the leader", || hosts.leader_by_anyone())?;
        hosts.kill_at(leader, steps)?;
        let user = hosts.numbers.iter().copied().find(|host| *host != leader).unwrap_or(15);
        wait::until_blocking(SOON, "the agent exits, or the cluster is destroyed", || {
            if hosts.is_dead(leader) {
                return Ok(());
            }
            let status = hosts.status_of(user)?;
            // Killing the previous leader may have lost or failed the request. A destroy is never
            // resumed automatically.
            if ending.is_finished() && status["goal"].is_null() && status["destroyed"].is_null() {
                note(&format!("destroy is repeated after {}", status["last"]));
                ending = hosts.run_in_background(&destroy("120s"));
            }
            ensure!(status["destroyed"].is_object(), "{leader} lives: {status:#}");
            Ok::<_, anyhow::Error>(())
        })?;
        if hosts.spare(leader)? {
            hosts.start_agent(leader)?;
        }
    }
    drop(joined(ending)?);
    wait::until_blocking(SOON, "the cluster is destroyed", || {
        let output = hosts.run(&destroy("60s"))?;
        ensure!(output.code == 0, "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    for number in hosts.numbers.clone() {
        wait::until_blocking(SOON, "each host knows", || {
            let status = hosts.status_of(number)?;
            ensure!(status["destroyed"]["uuid"] == before["uuid"], "{status:#}");
            Ok::<_, anyhow::Error>(())
        })?;
    }
    hosts.apply()?;
    let after = hosts.await_converged(15)?;
    ensure!(after["uuid"] != before["uuid"] && after["cluster_id"] != before["cluster_id"]);
    Ok(())
}
