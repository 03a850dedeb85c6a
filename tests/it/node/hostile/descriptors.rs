//! With more connections than file descriptors, a node keeps its reserve and still serves new
//! clients.

use anyhow::{Context, Result, ensure};
use tokio::{io::AsyncWriteExt, task::JoinSet};

use super::{call, log_of, raw};
use crate::{
    harness::{
        api::Api,
        cluster::{Cluster, Node, READY},
        oracle::Kind,
        phrases, wait,
    },
    node::lease,
};

/// The hard limit of open files, and the share of it for clients.
const FILES: usize = 256;
const CLIENTS: usize = FILES - 150;

async fn with_few_files(kinds: &[Kind]) -> Result<Cluster> {
    // Each snapshot needs a new file.
    let mut cluster = Cluster::prepare(kinds, &["--snapshot-count=10"])?;
    for node in &mut cluster.nodes {
        match node.kind {
            Kind::Ours => node.start_with_open_files(64, FILES)?,
            _ => node.start()?,
        }
    }
    cluster.ready().await?;
    Ok(cluster)
}

/// Checks that new clients can write enough for several snapshots, and that the node never ran out
/// of descriptors.
async fn new_clients_are_served(node: &Node) -> Result<()> {
    for _ in 0..30 {
        call(&mut node.api()?).await.context("a new client")?;
    }
    let log = log_of(node)?;
    ensure!(!log.contains("Too many open files"), "{log}");
    Ok(())
}

#[tokio::test]
async fn the_soft_limit_is_raised_and_all_but_150_descriptors_are_for_clients() -> Result<()> {
    let mut cluster = with_few_files(&[Kind::Ours]).await?;
    let node = &mut cluster.nodes[0];
    let log = log_of(node)?;
    ensure!(log.contains(&format!("\"connections\":{CLIENTS}")), "{log}");
    node.stop()?;
    node.start_with_open_files(64, 150)?;
    let ended = node.process.as_mut().context("a process")?.wait(READY)?;
    let log = log_of(node)?;
    ensure!(ended.code() == Some(1), "{ended}: {log}");
    ensure!(log.contains("file descriptor limit[150] of etcd process is too low"), "{log}");
    Ok(())
}

#[tokio::test]
async fn idle_connections_to_either_port_are_evicted_for_new_clients() -> Result<()> {
    let cluster = with_few_files(&[Kind::Ours]).await?;
    let node = &cluster.nodes[0];
    let mut idle = Vec::new();
    for (url, output) in
        [(node.peer_url(), b"P".as_slice()), (node.url(), b""), (node.url(), raw::HELLO)]
    {
        for _ in 0..FILES {
            let mut stream = raw::connect(&url).await?;
            raw::flood(&mut stream, output).await?;
            idle.push(stream);
        }
        new_clients_are_served(node).await?;
    }
    ensure!(log_of(node)?.contains(phrases::node::TOO_MANY_CONNECTIONS));
    drop(idle);
    Ok(())
}

#[tokio::test]
async fn one_address_cannot_keep_all_connections() -> Result<()> {
    let cluster = with_few_files(&[Kind::Ours]).await?;
    let node = &cluster.nodes[0];
    let watch = raw::call_of("/etcdserverpb.Watch/Watch");
    let watch = [raw::HELLO, &raw::frame(raw::HEADERS, raw::END_HEADERS, 1, &watch)].concat();
    let (mut in_use, mut refused) = (Vec::new(), 0);
    for _ in 0..FILES {
        let mut stream = raw::connect_from([127, 0, 0, 2], &node.url()).await?;
        drop(stream.write_all(&watch).await);
        match raw::is_answered(&mut stream).await? {
            true => in_use.push(stream),
            false => refused += 1,
        }
    }
    // The harness's readiness check may still hold a connection.
    ensure!((CLIENTS - 1..=CLIENTS).contains(&in_use.len()), "{refused} were refused");
    new_clients_are_served(node).await
}

/// A follower forwards lease requests to the leader's peer port.
async fn requests_about_leases_take_few_descriptors(leader: Kind) -> Result<()> {
    let cluster = with_few_files(&[leader, Kind::Ours]).await?;
    wait::until(READY, "the member is the leader", || cluster.lead(0)).await?;
    let api = Api::with_timeout(&cluster.nodes[1].url(), READY)?;
    lease::grant(&api, 1, 300).await?;
    let mut calls = JoinSet::new();
    for number in 0..3 * FILES {
        let api = api.clone();
        calls.spawn(async move {
            let (ttl, expected) = match number % 3 {
                0 => (lease::renew(&api, 1).await?, 300),
                1 => (lease::renew(&api, 2).await?, 0),
                _ => (lease::time_to_live(&api, 1).await?.granted_ttl, 300),
            };
            ensure!(ttl == expected, "call {number}: {ttl}");
            Ok(())
        });
    }
    calls.join_all().await.into_iter().collect::<Result<()>>()?;
    let pid = cluster.nodes[1].process.as_ref().context("it runs")?.pid();
    // Connections to the leader stay open for a few seconds.
    let open = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    ensure!(open < 150, "{open} descriptors");
    new_clients_are_served(&cluster.nodes[1]).await
}

#[tokio::test]
async fn forwarded_lease_requests_use_few_descriptors() -> Result<()> {
    requests_about_leases_take_few_descriptors(Kind::Ours).await
}

#[tokio::test]
async fn forwarded_lease_requests_use_few_descriptors_with_a_stock_leader() -> Result<()> {
    requests_about_leases_take_few_descriptors(Kind::Real35).await
}
