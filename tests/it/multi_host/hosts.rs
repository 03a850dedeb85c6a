//! Hosts are added and removed, and agents lose their state, under write load.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, flags, pids};
use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    phrases, soak, wait,
};

/// The host and role of each agent in a status.
fn agents(status: &Value) -> Vec<(String, String)> {
    let hosts = status["hosts"].as_array().into_iter().flatten();
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    hosts.map(|host| (word(&host["host"]), word(&host["role"]))).collect()
}

/// Waits until the control group consists of exactly these hosts, all voters.
fn await_group(hosts: &Hosts, via: u8, desired: &[u8]) -> Result<()> {
    wait::until_blocking(SOON, "the agents of the spec's hosts are the group", || {
        let status = hosts.status_of(via)?;
        let agents = agents(&status);
        let names: Vec<String> = desired.iter().map(|host| format!("10.0.34.{host}")).collect();
        let found: Vec<&String> = agents.iter().map(|(host, _)| host).collect();
        ensure!(found == names.iter().collect::<Vec<_>>(), "{agents:?}");
        let votes = |role: &str| role == "leader" || role == "follower";
        ensure!(agents.iter().all(|(_, role)| votes(role)), "{agents:?}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn a_cluster_moves_from_three_hosts_over_five_to_three_others() -> Result<()> {
    moves_over_five_hosts(Kind::Ours)
}

#[test]
fn soak_a_stock_cluster_moves_from_three_hosts_over_five_to_three_others() -> Result<()> {
    moves_over_five_hosts(Kind::Real37)
}

fn moves_over_five_hosts(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 2, ..Profile::of(server) })?;
    let load = hosts.load();
    hosts.numbers = vec![15, 16, 17, 18, 19];
    hosts.write_spec("")?;
    hosts.apply()?;
    let status = hosts.await_converged(15)?;
    assert_eq!(status["quorum"]["voters"], 5, "{status:#}");
    await_group(&hosts, 16, &[15, 16, 17, 18, 19])?;
    let via = hosts.leader()?;
    // Remove the leader agent's host and one other.
    let other = if via == 15 { 16 } else { 15 };
    hosts.numbers.retain(|host| *host != via && *host != other);
    hosts.write_spec("")?;
    let agent = format!("10.0.34.{via}:2378");
    let output = hosts.run(&["apply", "cluster.toml", "--agent", &agent, "--timeout", "120s"])?;
    ensure!(output.code == 0, "{output:?}");
    let left = hosts.numbers.clone();
    let status = hosts.await_converged(left[0])?;
    assert_eq!(status["quorum"]["voters"], 3, "{status:#}");
    assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
    await_group(&hosts, left[0], &left)?;
    load.check_on(hosts.urls())?;
    Ok(())
}

/// The data directory is a symlink, so the node's open files do not have the path in the spec.
#[test]
fn an_agent_that_lost_its_records_comes_back_as_another_and_its_node_runs_on() -> Result<()> {
    let mut hosts = Hosts::before_apply(Profile::with(&flags(5000)))?;
    for number in &hosts.numbers {
        let link = hosts.data_dir(*number);
        std::fs::create_dir_all(link.with_file_name("big"))?;
        std::os::unix::fs::symlink("big", &link)?;
    }
    hosts.form()?;
    let load = hosts.load();
    let before = hosts.await_converged(15)?;
    let leader = hosts.leader()?;
    let lost = hosts.numbers.iter().copied().find(|host| *host != leader).unwrap_or(15);
    let index = hosts.numbers.iter().position(|host| *host == lost).unwrap_or(0);
    let agent_of = |status: &Value| status["hosts"][index]["agent"].clone();
    hosts.kill_agent(lost);
    hosts.lose_state(lost)?;
    hosts.start_agent(lost)?;
    wait::until_blocking(SOON, "the agent rejoins the group with a new identity", || {
        let status = hosts.status_of(leader)?;
        ensure!(agent_of(&status) != agent_of(&before), "{status:#}");
        ensure!(status["hosts"][index]["role"] == "follower", "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let status = hosts.await_converged(leader)?;
    assert_eq!(pids(&status), pids(&before), "every node must keep its process");
    let output = hosts.run(&["restart", &hosts.node(lost)])?;
    ensure!(output.code == 0, "adopted nodes can be stopped and started: {output:?}");
    let after = pids(&hosts.await_converged(leader)?);
    ensure!(after[index] != pids(&before)[index], "a new process: {after:?}");
    load.check()?;
    Ok(())
}

/// While replaying its log, an agent sees tasks that it already ran before the restart.
#[test]
fn soak_agents_that_start_again_and_again_touch_no_node() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    for count in [5000, 6000, 7000] {
        hosts.write_spec(&flags(count))?;
        hosts.apply()?;
    }
    let before = pids(&hosts.await_converged(15)?);
    for _ in 0..soak::rounds(2, 5) {
        for number in hosts.numbers.clone() {
            hosts.kill_agent(number);
            hosts.start_agent(number)?;
        }
    }
    assert_eq!(pids(&hosts.await_converged(15)?), before);
    Ok(())
}

/// R17: the agent has forgotten its votes since the copy was made, so it cannot remain the same
/// voter.
#[test]
fn an_agent_whose_state_was_put_back_is_found_out_and_comes_back_as_another() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let load = hosts.load();
    let before = hosts.await_converged(15)?;
    let leader = hosts.leader()?;
    let old = hosts.numbers.iter().copied().find(|host| *host != leader).unwrap_or(15);
    let index = hosts.numbers.iter().position(|host| *host == old).unwrap_or(0);
    let agent_of = |status: &Value| status["hosts"][index]["agent"].clone();
    hosts.kill_agent(old);
    let keep = hosts.copy_control_state(old)?;
    hosts.start_agent(old)?;
    let mark = hosts.control_mark(old)?;
    hosts.write_spec(&flags(6000))?;
    hosts.apply()?;
    wait::until_blocking(SOON, "the high-water mark has advanced", || {
        ensure!(hosts.control_mark(old)? != mark, "the same mark");
        Ok::<_, anyhow::Error>(())
    })?;
    let pids_before = pids(&hosts.status_of(leader)?);
    hosts.kill_agent(old);
    hosts.put_control_state_back(old, &keep)?;
    hosts.start_agent(old)?;
    wait::until_blocking(SOON, "the log reports the finding", || {
        let log = hosts.log_of(old);
        ensure!(log.contains(phrases::agent::STATE_FROM_OLD_COPY), "{log}");
        Ok::<_, anyhow::Error>(())
    })?;
    wait::until_blocking(SOON, "the agent rejoins the group with a new identity", || {
        let status = hosts.status_of(leader)?;
        ensure!(agent_of(&status) != agent_of(&before), "{status:#}");
        ensure!(status["hosts"][index]["role"] == "follower", "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let status = hosts.await_converged(old)?;
    assert_eq!(status["spec_revision"], 2, "the agent must regain its lost state");
    assert_eq!(pids(&status), pids_before, "no node was touched");
    load.check()?;
    Ok(())
}

#[test]
fn a_dead_host_is_replaced_by_another_and_its_agent_leaves_without_it() -> Result<()> {
    replaces_a_dead_host(Kind::Real37)
}

#[test]
fn soak_a_dead_host_of_etcd_node_is_replaced_by_another() -> Result<()> {
    replaces_a_dead_host(Kind::Ours)
}

fn replaces_a_dead_host(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 1, ..Profile::of(server) })?;
    let load = hosts.load();
    hosts.power_off(17)?;
    hosts.numbers = vec![15, 16, 18];
    hosts.write_spec("")?;
    let output = hosts.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(15)?;
    assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
    assert_eq!(status["quorum"]["voters"], 3, "{status:#}");
    await_group(&hosts, 15, &[15, 16, 18])?;
    load.check_on(hosts.urls())?;
    Ok(())
}
