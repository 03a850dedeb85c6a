//! The member on the leader agent's host is replaced under load, on request and automatically. That
//! agent then has no running node, and no certificates but its own.

use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{SOON, disaster::wipe};
use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    phrases, wait,
};

fn lose_disk(hosts: &Hosts, number: u8) -> Result<()> {
    let node = Pid::from_raw(hosts.node_pid(number)?);
    // Frozen first, so that the node is not restarted before its data is gone.
    kill(node, Signal::SIGSTOP)?;
    wipe(&hosts.data_dir(number))?;
    Ok(kill(node, Signal::SIGKILL)?)
}

/// Waits until the cluster has converged with a new member on this host and the same on the others.
fn await_replaced(hosts: &Hosts, number: u8, before: &Value) -> Result<Value> {
    wait::until_blocking(SOON, "the member has been replaced", || {
        let status = hosts.status_of(number)?;
        ensure!(status["converged"] == true && status["quorum"]["healthy"] == 3, "{status:#}");
        ensure!(status["cluster_id"] == before["cluster_id"], "{status:#}");
        for (at, host) in hosts.numbers.iter().enumerate() {
            let is_new = status["members"][at]["id"] != before["members"][at]["id"];
            ensure!(is_new == (*host == number), "host {host}: {status:#}");
        }
        Ok(status)
    })
}

/// A quorum is serving, so a replacement loses nothing. A second failure of the same disk needs an
/// operator (R16).
fn is_replaced(server: Kind) -> Result<()> {
    let settings = "[recovery]\nmode = \"auto\"\n";
    let hosts = Hosts::new(Profile { settings, ..Profile::of(server) })?;
    let load = hosts.load();
    let status = hosts.await_converged(15)?;
    let leader = hosts.leader()?;
    hosts.succeed(&["member", "replace", &hosts.node(leader), "--timeout", "90s"])?;
    let status = await_replaced(&hosts, leader, &status)?;

    let leader = hosts.leader()?;
    lose_disk(&hosts, leader)?;
    let status = await_replaced(&hosts, leader, &status)?;
    let events = hosts.succeed(&["events"])?;
    ensure!(events.contains(phrases::recovery::AUTOMATIC_REPLACEMENT), "{events}");

    lose_disk(&hosts, leader)?;
    wait::until_blocking(SOON, "an operator is asked to act", || {
        let events = hosts.succeed(&["events"])?;
        ensure!(events.contains(phrases::recovery::REPLACE_AGAIN), "{events}");
        Ok(())
    })?;
    hosts.apply()?;
    await_replaced(&hosts, leader, &status)?;
    load.check().map(drop)
}

#[test]
fn a_member_is_replaced_on_request_and_automatically_once_a_day() -> Result<()> {
    is_replaced(Kind::Ours)
}

#[test]
fn soak_a_stock_member_is_replaced_on_request_and_automatically_once_a_day() -> Result<()> {
    is_replaced(Kind::Real37)
}
