//! v3 discovery, shared with stock etcd 3.6.

use anyhow::{Context, Result, ensure};

use super::additions::certificates;
use crate::harness::{
    child::Process,
    cluster::{Cluster, Node, READY},
    ctl, http,
    oracle::{Kind, Version},
    ports::Port,
    wait,
};

/// Nodes that know only the discovery service.
fn nodes(kinds: &[Kind], endpoints: &str, token: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(kinds, &[])?;
    for node in &mut cluster.nodes {
        node.drop_flag("--initial-cluster");
        node.drop_flag("--initial-cluster-token");
        node.set_flag("--discovery-endpoints", endpoints);
        node.set_flag("--discovery-token", token);
    }
    Ok(cluster)
}

fn fails_with(node: &mut Node, words: &str) -> Result<()> {
    node.start()?;
    let mut process = node.process.take().context("a process")?;
    let (code, log) = (process.wait(READY)?.code(), process.log());
    ensure!(code == Some(1) && log.contains(words), "{:?} {code:?} {words}: {log}", node.kind);
    Ok(())
}

fn logs(node: &Node, words: &str) -> Result<()> {
    wait::until_blocking(READY, words, || {
        let log = node.process.as_ref().map_or_default(Process::log);
        ensure!(log.contains(words), "{log}");
        anyhow::Ok(())
    })
}

#[tokio::test]
async fn a_mixed_cluster_forms_and_errors_match_etcd_3_6() -> Result<()> {
    let service = Cluster::start(Kind::Real37, 1, &[]).await?;
    let mut api = service.nodes[0].api()?;
    api.put("/_etcd/registry/t/_config/size", "3").await?;
    api.put("/_etcd/registry/bad/_config/size", "0").await?;
    let closed = Port::take()?;
    let endpoints = format!("{},{}", closed.url(), service.endpoints());
    let mut cluster = nodes(&[Kind::Ours, Kind::Real36, Kind::Ours], &endpoints, "t")?;
    // A member that is restarted while it waits keeps its one registration.
    cluster.nodes[0].start()?;
    logs(&cluster.nodes[0], "waiting for peers")?;
    cluster.nodes[0].kill();
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    assert_eq!(cluster.nodes[1].api()?.members().await?.len(), 3);

    for (token, words) in
        [("t", "cluster is full"), ("bad", "size key is bad"), ("none", "size key not found")]
    {
        let words = format!("failed to join discovery cluster (discovery: {words})");
        for node in &mut nodes(&[Kind::Ours, Kind::Real36], &service.endpoints(), token)?.nodes {
            fails_with(node, &words)?;
        }
    }

    // A member that has lost its data must not form the cluster again.
    let lost = &mut cluster.nodes[2];
    lost.kill();
    lost.set_flag("--data-dir", &lost.root().join("empty").display().to_string());
    fails_with(lost, "has already been bootstrapped")?;
    // A member that has a log does not contact the service.
    drop(service);
    cluster.nodes[0].stop()?;
    cluster.nodes[0].start()?;
    cluster.ready().await
}

#[tokio::test]
async fn the_service_may_need_tls_and_a_password() -> Result<()> {
    let mut service = Cluster::prepare(&[Kind::Real37], &["--bcrypt-cost=4"])?;
    let (server, secure) = (&mut service.nodes[0], Port::take()?);
    let (directory, address) =
        (server.root().join("pki"), format!("127.0.0.1:{}", secure.number()));
    certificates(&directory)?;
    let file = |name: &str| directory.join(name).display().to_string();
    server.set_flag("--listen-client-urls", &format!("{},https://{address}", server.url()));
    server.set_flag("--cert-file", &file("member.pem"));
    server.set_flag("--key-file", &file("member.key"));
    server.set_flag("--trusted-ca-file", &file("ca.pem"));
    server.start()?;
    service.ready().await?;
    for command in [
        "put /_etcd/registry/t/_config/size 1",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        ctl::ok(Version::V37, &service.endpoints(), &command.split(' ').collect::<Vec<_>>())?;
    }
    let mut cluster = nodes(&[Kind::Ours], &address, "t")?;
    let node = &mut cluster.nodes[0];
    node.set_flag("--discovery-cert", &file("member.pem"));
    node.set_flag("--discovery-key", &file("member.key"));
    node.set_flag("--discovery-user", "root:wrong");

    certificates(&directory.join("other"))?;
    node.set_flag("--discovery-cacert", &file("other/ca.pem"));
    node.start()?;
    logs(node, "certificate")?;
    node.kill();

    node.set_flag("--discovery-insecure-skip-tls-verify", "true");
    fails_with(node, "authentication failed")?;

    node.drop_flag("--discovery-insecure-skip-tls-verify");
    node.set_flag("--discovery-cacert", &file("ca.pem"));
    node.set_flag("--discovery-user", "root");
    node.set_flag("--discovery-password", "secret");
    node.start()?;
    cluster.ready().await?;
    let variables = http::request("GET", &cluster.endpoints(), "/debug/vars")?.body;
    ensure!(variables.contains("--discovery-password") && !variables.contains("secret"));
    Ok(())
}

/// The first endpoint accepts connections but stays silent, so only a timeout gets past it.
#[tokio::test]
async fn a_silent_endpoint_is_abandoned_after_the_configured_timeouts() -> Result<()> {
    let service = Cluster::start(Kind::Ours, 1, &[]).await?;
    let port = Port::take()?;
    let _silent = std::net::TcpListener::bind(("127.0.0.1", port.number()))?;
    for (token, scheme, flags, words) in [
        ("a", "https", &["dial-timeout"][..], "no connection within 250ms"),
        ("b", "http", &["request-timeout"], "no response within 250ms"),
        ("c", "http", &["keepalive-time", "keepalive-timeout"], "failed to use the discovery"),
    ] {
        service.nodes[0].api()?.put(&format!("/_etcd/registry/{token}/_config/size"), "1").await?;
        let endpoints = format!("{scheme}://127.0.0.1:{},{}", port.number(), service.endpoints());
        let mut cluster = nodes(&[Kind::Ours], &endpoints, token)?;
        let node = &mut cluster.nodes[0];
        node.set_flag("--discovery-insecure-skip-tls-verify", "true");
        for flag in ["dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout"] {
            let value = if flags.contains(&flag) { "250ms" } else { "1h" };
            node.set_flag(&format!("--discovery-{flag}"), value);
        }
        node.start()?;
        logs(node, words)?;
        cluster.ready().await?;
    }
    Ok(())
}
