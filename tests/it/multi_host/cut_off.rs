//! The spec's first host is cut off from its peers, while the workstation reaches all three.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, agent};
use crate::harness::{
    hosts::{Hosts, Profile},
    oracle::Kind,
    phrases::{
        health::{CUT_OFF, QUORUM_UNKNOWN},
        recovery::NOT_LOST,
    },
    wait,
};

fn await_majority_view(hosts: &Hosts) -> Result<()> {
    wait::until_blocking(SOON, "the majority reports", || {
        let status: Value = serde_json::from_str(&hosts.succeed(&["status", "--output", "json"])?)?;
        ensure!(status["quorum"]["healthy"] == 2, "{status:#}");
        ensure!(status["hosts"][0]["answers_client"] == true, "{status:#}");
        ensure!(status["advice"].to_string().contains("etcd-manager doctor"), "{status:#}");
        let check = hosts.run(&["status", "--check"])?;
        ensure!(check.code == 1 && check.out.contains(CUT_OFF), "{check:?}");
        Ok::<_, anyhow::Error>(())
    })
}

fn cut_off_the_first_host(server: Kind) -> Result<()> {
    let hosts = Hosts::new(Profile::of(server))?;
    hosts.network.part(15, 16)?;
    hosts.network.part(15, 17)?;
    await_majority_view(&hosts)?;
    // A scheduled backup may be in progress.
    wait::until_blocking(SOON, "a backup succeeds", || hosts.succeed(&["backup", "create"]))?;
    let refusal = hosts.run(&["recover", "--lost", "n2,n3", "--dry-run"])?;
    ensure!(refusal.code == 5 && refusal.err.contains(NOT_LOST), "{refusal:?}");
    ensure!(!refusal.err.contains("power"), "{refusal:?}");
    wait::until_blocking(SOON, "the minority claims no loss", || {
        let text = hosts.succeed(&["status", "--agent", &agent(15)])?;
        ensure!(text.contains(QUORUM_UNKNOWN) && !text.contains("--lost"), "{text}");
        Ok::<_, anyhow::Error>(())
    })?;

    // From here on, the context selects the cluster.
    std::fs::remove_file(hosts.spec())?;
    await_majority_view(&hosts)?;
    hosts.network.part(16, 17)?;
    wait::until_blocking(SOON, "the check is critical", || {
        let check = hosts.run(&["status", "--check"])?;
        ensure!(check.code == 2 && check.out.lines().count() == 1, "{check:?}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn a_host_that_is_cut_off_does_not_speak_for_the_cluster_r21() -> Result<()> {
    cut_off_the_first_host(Kind::Ours)
}

#[test]
fn soak_a_stock_host_that_is_cut_off_does_not_speak_for_the_cluster_r21() -> Result<()> {
    cut_off_the_first_host(Kind::Real37)
}
