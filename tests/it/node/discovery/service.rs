//! `--discovery`.

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::harness::{
    child::Process,
    cluster::{Cluster, Node, READY},
    ctl, http,
    oracle::{Kind, Version},
    wait,
};

/// Starts a stock etcd as the discovery service. Returns it and a token URL for `size` members.
async fn service(size: &str) -> Result<(Cluster, String)> {
    let service = Cluster::start(Kind::Real35, 1, &["--enable-v2=true"]).await?;
    let dir = format!("{}/v2/keys/discovery/t", service.nodes[0].url());
    let rest = format!("Content-Type: application/x-www-form-urlencoded\r\n\r\nvalue={size}");
    let answer = http::request_with(
        "PUT",
        &service.nodes[0].url(),
        "/v2/keys/discovery/t/_config/size",
        &rest,
    )?;
    ensure!(answer.code == 201, "{answer:?}");
    Ok((service, dir))
}

/// Nodes that are configured only with the token URL.
fn nodes(kinds: &[Kind], dir: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(kinds, &[])?;
    for node in &mut cluster.nodes {
        node.drop_flag("--initial-cluster");
        node.drop_flag("--initial-cluster-token");
        node.set_flag("--discovery", dir);
        node.set_flag("--discovery-fallback", "exit");
    }
    Ok(cluster)
}

fn ended(node: &mut Node) -> Result<(Option<i32>, String)> {
    let process = node.process.as_mut().expect("it was started");
    let status = process.wait(READY)?;
    Ok((status.code(), process.log()))
}

async fn serves(cluster: &Cluster) -> Result<Value> {
    wait::until(READY, "all are healthy", async || {
        ctl::ok(Version::V35, &cluster.endpoints(), &["endpoint", "health"]).map(drop)
    })
    .await?;
    let listed = ctl::ok(Version::V35, &cluster.nodes[0].url(), &["member", "list", "-w", "json"])?;
    Ok(serde_json::from_str(&listed)?)
}

#[tokio::test]
async fn mixed_cluster_bootstraps_from_a_token_and_extra_members_are_rejected() -> Result<()> {
    let (_service, dir) = service("3").await?;
    let kinds = [Kind::Ours, Kind::Real35, Kind::Ours, Kind::Ours, Kind::Real35];
    let mut cluster = nodes(&kinds, &dir)?;
    let mut late = cluster.nodes.split_off(3);
    for node in &mut cluster.nodes {
        node.start()?;
    }
    let members = serves(&cluster).await?;
    ensure!(members["members"].as_array().is_some_and(|all| all.len() == 3), "{members}");
    for node in &mut late {
        node.start()?;
        let (code, log) = ended(node)?;
        ensure!(
            code == Some(1) && log.contains("discovery: cluster is full"),
            "{:?} {log}",
            node.kind
        );
    }
    // A member that has a WAL does not contact the service.
    let ours = &mut cluster.nodes[0];
    ours.stop()?;
    ours.set_flag("--discovery", "http://127.0.0.1:1/v2/keys/none");
    ours.start()?;
    serves(&cluster).await?;
    Ok(())
}

#[tokio::test]
async fn discovery_errors_match_stock_etcd() -> Result<()> {
    let (service, dir) = service("many").await?;
    let unsized_token = format!("{}/v2/keys/discovery/other", service.nodes[0].url());
    let no_service = format!("{}/v3/none", service.nodes[0].url());
    for (dir, words) in [
        (dir.as_str(), "failed to join discovery cluster (discovery: size key is bad)"),
        (
            &unsized_token,
            "failed to join discovery cluster (100: Key not found (/discovery/other) [",
        ),
        (&no_service, "failed to join discovery cluster (discovery: bad discovery endpoint)"),
    ] {
        let mut cluster = nodes(&[Kind::Ours, Kind::Real35], dir)?;
        for node in &mut cluster.nodes {
            node.start()?;
            let (code, log) = ended(node)?;
            ensure!(code == Some(1) && log.contains(words), "{:?} {words}: {log}", node.kind);
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_member_that_lost_its_data_does_not_register_twice() -> Result<()> {
    for kind in [Kind::Ours, Kind::Real35] {
        let (_service, dir) = service("2").await?;
        let mut cluster = nodes(&[kind], &dir)?;
        let node = &mut cluster.nodes[0];
        node.start()?;
        wait::until_blocking(READY, "the node waits for another member", || {
            let log = node.process.as_ref().map_or_default(Process::log);
            ensure!(log.contains("waiting for more"), "{log}");
            anyhow::Ok(())
        })?;
        node.kill();
        node.start()?;
        let (code, log) = ended(node)?;
        ensure!(code == Some(1) && log.contains("discovery: found duplicate id"), "{kind:?} {log}");
    }
    Ok(())
}
