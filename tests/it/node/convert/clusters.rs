//! Conversions of members that have peers.

use std::{fs, ops::ControlFlow};

use anyhow::{Context, Result, ensure};

use super::{
    await_cluster_version, database, exits, fill, offline, refused_start, start_as, visible,
};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    ctl,
    grow::MemberKind,
    oracle::{Kind, Version},
    wait,
};

/// Writes through the first `voters` nodes, and compares their hashes.
async fn ensure_agreement(cluster: &Cluster, voters: usize) -> Result<()> {
    let mut revision = 0;
    for node in &cluster.nodes[..voters] {
        let put = || async { Ok::<_, anyhow::Error>(node.api()?.put(&node.name, "v").await?) };
        revision = wait::until(READY, "the member accepts a write", put).await?;
    }
    cluster.ready().await?;
    let mut hashes = Vec::new();
    for node in &cluster.nodes[..voters] {
        hashes.push(node.api()?.hash_kv(revision).await?);
    }
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    Ok(())
}

/// Converts two of three members in turn, so that they form the quorum, and exports them again.
async fn rolling(kind: Kind, version: &str) -> Result<()> {
    let mut cluster = Cluster::start(kind, 3, &["--snapshot-count=20"]).await?;
    await_cluster_version(&cluster.nodes[0], version).await?;
    fill(&cluster.nodes[0]).await?;
    // A learner that never starts puts a configuration change after the newest snapshot.
    let learner = cluster.reserve(kind)?;
    cluster.announce(0, learner, MemberKind::Learner).await?;
    for program in [Kind::Ours, kind] {
        for index in 0..2 {
            let before = visible(&cluster.nodes[index]).await?;
            cluster.nodes[index].kill();
            if program == kind {
                exits(0, &offline(&cluster.nodes[index], "export", &["--for-etcd", version])?);
            }
            start_as(&mut cluster, index, program).await?;
            assert_eq!(visible(&cluster.nodes[index]).await?, before);
        }
        // Two members are a quorum only if they know that the fourth does not vote.
        cluster.nodes[2].kill();
        ensure_agreement(&cluster, 2).await?;
        start_as(&mut cluster, 2, kind).await?;
        ensure_agreement(&cluster, 3).await?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_members_of_a_running_3_4_cluster_go_there_and_back() -> Result<()> {
    rolling(Kind::Real34, "3.4").await
}

#[tokio::test]
async fn soak_members_of_running_3_5_and_3_6_clusters_go_there_and_back() -> Result<()> {
    rolling(Kind::Real35, "3.5").await?;
    rolling(Kind::Real36, "3.6").await
}

#[tokio::test]
async fn members_of_a_running_3_7_cluster_go_there_and_back() -> Result<()> {
    rolling(Kind::Real37, "3.7").await
}

#[tokio::test]
async fn a_3_3_cluster_is_converted_only_with_all_members_stopped() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real33, 3, &[]).await?;
    fill(&cluster.nodes[0]).await?;
    let before = visible(&cluster.nodes[0]).await?;
    cluster.nodes[1].kill();
    let node = &mut cluster.nodes[0];
    node.kill();
    let original = fs::read(database(node))?;
    let log = refused_start(node)?;
    ensure!(log.contains("--all-members-stopped"), "{log}");
    exits(6, &offline(node, "convert", &[])?);
    ensure!(fs::read(database(node))? == original, "the database changed");

    // Until etcd-node has raised the cluster version, there is a way back to 3.3.
    exits(0, &offline(node, "convert", &["--all-members-stopped"])?);
    exits(0, &offline(node, "export", &["--for-etcd=3.3"])?);
    start_as(&mut cluster, 0, Kind::Real33).await?;
    assert_eq!(visible(&cluster.nodes[0]).await?, before);

    cluster.nodes.iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes {
        exits(0, &offline(node, "convert", &["--all-members-stopped"])?);
        node.kind = Kind::Ours;
        node.start()?;
    }
    cluster.ready().await?;
    assert_eq!(visible(&cluster.nodes[0]).await?, before);
    ensure_agreement(&cluster, 3).await
}

/// etcd 3.3 does not record that its database holds the latest changes to users and roles. Members
/// that applied them again could end with different auth revisions, and reject each other's writes.
#[tokio::test]
async fn the_auth_revision_of_a_3_3_member_does_not_change() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real33, 1, &[]).await?;
    let url = cluster.nodes[0].url();
    let root = |line: &str| {
        // The login, which hashes the password, counts as dialling.
        let flags = ["--user=root:secret", "--dial-timeout=20s", "--command-timeout=20s"];
        let arguments: Vec<&str> = line.split(' ').chain(flags).collect();
        ctl::ok(Version::V35, &url, &arguments)
    };
    for line in ["user add root:secret", "role add app", "auth enable"] {
        ctl::ok(Version::V33, &url, &line.split(' ').collect::<Vec<_>>())?;
    }
    for line in ["put k v", "role grant-permission app read a", "role grant-permission app read b"]
    {
        root(line)?;
    }
    let node = &mut cluster.nodes[0];
    node.stop()?;
    let mut stored = None;
    bolt::Reader::open(&disk::RealDisk, &database(node))?.scan(b"auth", &mut |key, value| {
        if key == b"authRevision" {
            stored = value.first_chunk().copied().map(u64::from_be_bytes);
        }
        ControlFlow::Continue(())
    })?;
    let stored = stored.context("an auth revision")?;

    exits(0, &offline(node, "convert", &[])?);
    node.kind = Kind::Ours;
    node.start()?;
    await_cluster_version(node, "3.5").await?;
    let printed = root("auth status")?;
    ensure!(printed.contains(&format!("AuthRevision: {stored}\n")), "{stored}: {printed}");
    root("put k w").map(drop)
}
