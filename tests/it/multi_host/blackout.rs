//! All hosts lose power at once, and boot one by one.

use anyhow::{Context, Result, ensure};
use base::Epoch;
use disk::RealDisk;
use lineage::{Attempt, Fence, Hold};
use records::Record;
use serde_json::Value;
use uuid::Uuid;

use super::{SOON, flags};
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases,
    safety::ensure_safety,
    wait,
};

fn member<'a>(status: &'a Value, name: &str) -> Result<&'a Value> {
    let mut members = status["members"].as_array().context("members")?.iter();
    members.find(|member| member["name"] == name).context("the node")
}

/// A single host starts its own node, which is safe, and reports that no changes are possible. Two
/// hosts serve.
#[test]
fn after_a_power_cut_of_all_each_host_starts_its_own_node_and_two_serve() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let load = hosts.load();
    let before = hosts.await_converged(15)?;
    for number in [15, 16, 17] {
        hosts.power_off(number)?;
    }
    hosts.start_agent(15)?;
    let status = wait::until_blocking(SOON, "the host's node runs alone", || {
        let status = hosts.status_of(15)?;
        let own = member(&status, "n1")?;
        ensure!(own["pid"].is_i64(), "{own}");
        ensure!(own["health"] != "healthy", "{own}");
        Ok::<_, anyhow::Error>(status)
    })?;
    ensure!(member(&status, "n1")?["pid"] != member(&before, "n1")?["pid"], "a new process");
    ensure!(status["control_quorum_lost"] == true, "{status:#}");
    let agent = "10.0.34.15:2378";
    let output = hosts.run(&["restart", "n1", "--agent", agent])?;
    ensure!(output.code == 9, "{output:?}");
    hosts.start_agent(16)?;
    wait::until_blocking(SOON, "two of three serve", || {
        let status = hosts.status_of(16)?;
        for name in ["n1", "n2"] {
            let own = member(&status, name)?;
            ensure!(own["health"] == "healthy", "{own}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    let third = hosts.status_of(16)?;
    ensure!(
        member(&third, "n3")?["state"] == "unknown",
        "an unreachable node's state is unknown: {third:#}"
    );
    hosts.start_agent(17)?;
    hosts.await_converged(17)?;
    load.check()?;
    Ok(())
}

/// R3: a fenced node stays down, even if its agent cannot reach any other agent.
#[test]
fn a_host_that_promised_a_recovery_starts_nothing_after_a_power_cut() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    let status = hosts.await_converged(15)?;
    let cluster: Uuid = status["uuid"].as_str().context("uuid")?.parse()?;
    for number in [15, 16, 17] {
        hosts.power_off(number)?;
    }
    let dir = records::record_dir(&hosts.records_dir(15), cluster, "n1")?;
    let record = Record::open_read_only(std::sync::Arc::new(RealDisk), &dir);
    let fence: Fence = record.read()?.context("a fence")?;
    let promised = Attempt { epoch: Epoch::new(2), by: Uuid::new_v4() };
    record.write(&Fence { promised, hold: Hold::Promised, ..fence })?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    wait::until_blocking(SOON, "the others serve without it", || {
        let status = hosts.status_of(16)?;
        for name in ["n2", "n3"] {
            let own = member(&status, name)?;
            ensure!(own["health"] == "healthy", "{own}");
        }
        let fenced = member(&status, "n1")?;
        ensure!(fenced["pid"].is_null() && fenced["state"] == "held", "{fenced}");
        ensure!(status["notes"].to_string().contains(phrases::recovery::FENCED), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let output = hosts.run(&["start", "n1", "--timeout", "3s"])?;
    ensure_safety!(output.code != 0, "a fenced node was started: {output:?}");
    ensure!(output.code == 1 && output.err.contains(phrases::recovery::FENCED), "R3: {output:?}");
    record.write(&fence)?;
    let output = hosts.run(&["start", "n1"])?;
    ensure!(output.code == 0, "the node must start once the fence is lifted: {output:?}");
    hosts.await_converged(15)?;
    Ok(())
}
