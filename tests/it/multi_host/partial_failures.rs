//! Blocked and unstable links, and members that crash or hang, while every agent answers.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::SOON;
use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    wait,
};

const SERVERS: [Kind; 2] = [Kind::Ours, Kind::Real37];
const RESTART_HUNG: &str = "[supervise]\nrestart-hung-after = '5s'\nstop-timeout = '5s'\n";

fn cluster(server: Kind, settings: &str) -> Result<Hosts> {
    let hosts = Hosts::initialized_with(Profile { settings, ..Profile::of(server) }, &["--auth"])?;
    hosts.apply()?;
    Ok(hosts)
}

fn has(status: &Value, code: &str) -> bool {
    status["problems"].as_array().into_iter().flatten().any(|it| it["code"] == code)
}

fn await_status(hosts: &Hosts, holds: impl Fn(&Value) -> bool) -> Result<()> {
    wait::until_blocking(2 * SOON, "the status changes", || {
        let status = hosts.status_of(15)?;
        ensure!(holds(&status), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Drops the packets to a host's peer port that match the nftables expression.
fn block(hosts: &Hosts, host: u8, packets: &str) -> Result<()> {
    block_port(hosts, host, 2380, packets)
}

fn block_port(hosts: &Hosts, host: u8, port: u16, packets: &str) -> Result<()> {
    let chain = "add table inet f; add chain inet f i { type filter hook input priority 0; }";
    hosts.shell(
        host,
        &format!("/usr/sbin/nft '{chain}; add rule inet f i tcp dport {port} {packets} drop'"),
    )
}

fn unblock(hosts: &Hosts, host: u8) -> Result<()> {
    hosts.shell(host, "/usr/sbin/nft delete table inet f")
}

fn can_drain(hosts: &Hosts, host: u8) -> Result<bool> {
    Ok(hosts.run(&["drain", &hosts.host(host), "--dry-run"])?.code == 0)
}

fn separate_the_followers(server: Kind) -> Result<()> {
    let hosts = cluster(server, "")?;
    let status = hosts.await_converged(15)?;
    let mut order = [15_u8, 16, 17];
    order.sort_by_key(|host| status["members"][usize::from(*host - 15)]["role"] == "leader");
    let [one, other, leader] = order;
    block(&hosts, one, &format!("ip saddr {}", hosts.host(other)))?;
    await_status(&hosts, |it| has(it, "link-down") && it["quorum"]["tolerance"] == 0)?;
    ensure!(!can_drain(&hosts, leader)?);
    unblock(&hosts, one)?;
    await_status(&hosts, |it| !has(it, "link-down"))?;
    ensure!(can_drain(&hosts, leader)?);
    block_port(&hosts, 16, 2379, "iif eth0")?;
    await_status(&hosts, |it| has(it, "client-port-blocked"))?;
    unblock(&hosts, 16)?;
    await_status(&hosts, |it| !has(it, "client-port-blocked"))
}

#[test]
fn a_blocked_peer_port_between_followers_is_reported_and_delays_a_drain() -> Result<()> {
    separate_the_followers(Kind::Ours)
}

#[test]
fn soak_a_blocked_peer_port_between_stock_followers_is_reported() -> Result<()> {
    separate_the_followers(Kind::Real37)
}

#[test]
fn soak_packet_loss_is_reported_until_it_ends() -> Result<()> {
    let hosts = cluster(Kind::Real37, "")?;
    block(&hosts, 17, "numgen random mod 100 lt 25")?;
    await_status(&hosts, |it| has(it, "link-unstable"))?;
    unblock(&hosts, 17)?;
    await_status(&hosts, |it| !has(it, "link-unstable"))
}

#[test]
fn soak_a_host_that_drops_large_packets_does_not_speak_for_the_cluster() -> Result<()> {
    let hosts = cluster(Kind::Ours, "")?;
    let chain = "add table inet f; add chain inet f i { type filter hook input priority 0; }";
    let rule =
        format!("ip saddr {{ {}, {} }} meta length gt 1300 drop", hosts.host(16), hosts.host(17));
    hosts.shell(15, &format!("/usr/sbin/nft '{chain}; add rule inet f i {rule}'"))?;
    wait::until_blocking(SOON, "the majority reports", || {
        let status: Value = serde_json::from_str(&hosts.run(&["status", "--output", "json"])?.out)?;
        ensure!(
            status["agent"]["host"] != hosts.host(15)
                && status["quorum"]["healthy"].as_u64() >= Some(2),
            "{status:#}"
        );
        Ok(())
    })
}

fn await_restart(hosts: &Hosts, pid: i32) -> Result<()> {
    await_status(hosts, |it| it["members"][2]["pid"] != pid && it["quorum"]["healthy"] == 3)
}

#[test]
fn soak_a_crashing_member_delays_everything_but_its_own_restart() -> Result<()> {
    for server in SERVERS {
        let hosts = cluster(server, "")?;
        for _ in 0..3 {
            let pid = hosts.node_pid(17)?;
            kill(Pid::from_raw(pid), Signal::SIGKILL)?;
            await_restart(&hosts, pid)?;
        }
        ensure!(has(&hosts.status_of(15)?, "member-crashing") && !can_drain(&hosts, 15)?);
        let pid = hosts.node_pid(15)?;
        let output = hosts.run(&["restart", "n1", "--yes", "--timeout", "3s"])?;
        ensure!(output.code != 0 && hosts.node_pid(15)? == pid, "{output:?}");
        hosts.succeed(&["restart", "n3", "--yes"])?;
        ensure!(!can_drain(&hosts, 15)?, "a restart has erased the crashes");
        await_status(&hosts, |it| !has(it, "member-crashing"))?;
        ensure!(can_drain(&hosts, 15)?);
    }
    Ok(())
}

#[test]
fn soak_a_hung_member_is_restarted_except_during_a_pause() -> Result<()> {
    for server in SERVERS {
        let hosts = cluster(server, RESTART_HUNG)?;
        wait::until_blocking(SOON, "the first backup is over", || {
            hosts.succeed(&["backup", "create"])
        })?;
        hosts.succeed(&["pause", "--reason", "test"])?;
        let pid = hosts.node_pid(17)?;
        kill(Pid::from_raw(pid), Signal::SIGSTOP)?;
        await_status(&hosts, |it| has(it, "member-hung"))?;
        let stopped = wait::until_blocking(Duration::from_secs(25), "the process is gone", || {
            kill(Pid::from_raw(pid), None).err().ok_or("it runs")
        });
        ensure!(stopped.is_err(), "a pause must prevent the restart");
        hosts.succeed(&["resume"])?;
        await_restart(&hosts, pid)?;
        ensure!(hosts.succeed(&["events"])?.contains("restart-hung-after"));
    }
    Ok(())
}

#[test]
fn soak_the_first_check_after_two_members_hang_is_critical() -> Result<()> {
    let hosts = cluster(Kind::Ours, "")?;
    for number in [16, 17] {
        kill(Pid::from_raw(hosts.node_pid(number)?), Signal::SIGSTOP)?;
    }
    let output = hosts.run(&["status", "--check"])?;
    ensure!(output.code == 2, "{output:?}");
    Ok(())
}
