//! Users and tokens across members: in mixed clusters, after snapshots and after leader changes.

use std::io::Write;

use anyhow::{Context, Result, ensure};
use tonic::Code;
use wire::etcdserverpb::{AuthStatusRequest, PutRequest, RangeRequest};

use super::{CHEAP, checks::prepare, session::Session};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    oracle::Kind,
    reference, safety, wait,
};

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.as_bytes().to_vec().into(), value: "v".into(), ..Default::default() }
}

/// Checks that a member knows the user, who may write `k` but not `z`.
async fn knows(node: &Node, user: &str, password: &str) -> Result<Session> {
    let session = wait::until(READY, "the user can log in", || Session::of(node, user, password));
    let mut session = session.await.with_context(|| format!("{:?} {}", node.kind, node.name))?;
    wait::until(READY, "the user writes its key", || {
        let (mut kv, request) = (session.api.kv.clone(), session.call(user, put("k")));
        async move { kv.put(request).await }
    })
    .await?;
    let refused = session.call(user, put("z"));
    let refused = safety::refused("a write without permission", session.api.kv.put(refused).await)?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused}");
    let nobody = session.call("", put("k"));
    let refused = safety::refused("a write without a user", session.api.kv.put(nobody).await)?;
    ensure!(refused.message() == "etcdserver: user name is empty", "{refused}");
    Ok(session)
}

/// Checks that every member accepts every other member's tokens.
async fn tokens_are_everywhere(cluster: &Cluster) -> Result<()> {
    for giver in &cluster.nodes {
        let mut session = knows(giver, "ann", "ann").await?;
        let token = session.login("ann", "ann").await?;
        for node in &cluster.nodes {
            let mut other = Session::open(node)?;
            other.enabled = true;
            other.set_token("ann", &token);
            let read = RangeRequest { key: "k".into(), ..Default::default() };
            let request = other.call("ann", read);
            let answer = other.api.kv.range(request).await;
            let kinds = format!("{:?}'s token at {:?}", giver.kind, node.kind);
            ensure!(answer.with_context(|| kinds)?.into_inner().count == 1);
        }
    }
    Ok(())
}

/// Each implementation verifies the other's tokens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwt_tokens_work_in_a_mixed_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secret = dir.path().join("secret");
    std::fs::File::create(&secret)?.write_all(b"a secret that all members share")?;
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1m", secret.display());
    let kinds = [Kind::Ours, reference::kind(), Kind::Ours];
    let cluster = Cluster::start_mixed(&kinds, &[CHEAP, &flag]).await?;
    prepare(&mut Session::open(&cluster.nodes[0])?).await?;
    tokens_are_everywhere(&cluster).await
}

async fn mixed(kinds: &[Kind]) -> Result<()> {
    let mut cluster = Cluster::start_mixed(kinds, &[CHEAP, "--pre-vote=true"]).await?;
    let leader = cluster.leader().await?;
    prepare(&mut Session::open(&cluster.nodes[0])?).await?;
    tokens_are_everywhere(&cluster).await?;
    // Tokens outlive the leader.
    let survivor = (leader + 1) % cluster.nodes.len();
    let session = knows(&cluster.nodes[survivor], "ann", "ann").await?;
    cluster.nodes[leader].kill();
    wait::until(READY, "the other members accept the same token", || {
        let (mut kv, request) = (session.api.kv.clone(), session.call("ann", put("k")));
        async move { kv.put(request).await }
    })
    .await?;
    cluster.nodes[leader].start()?;
    knows(&cluster.nodes[leader], "ann", "ann").await?;
    // An empty password is rejected on every member, whichever one hashed the real password.
    for node in &cluster.nodes {
        let refused = Session::of(node, "ann", "").await.err().context("let in")?;
        ensure!(refused.to_string().contains("authentication failed"), "{refused}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_tokens_work_in_a_mixed_cluster() -> Result<()> {
    mixed(&[Kind::Ours, reference::kind(), Kind::Ours]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_tokens_work_in_a_cluster_with_3_4() -> Result<()> {
    mixed(&[Kind::Ours, Kind::Real34, Kind::Ours]).await
}

/// The third member misses the creation of the users, and gets them in a snapshot from the second.
/// The first is a stock member, which can enable auth while a member is down.
async fn snapshot_carries_users(kinds: [Kind; 3], entries: usize) -> Result<()> {
    let mut cluster = Cluster::prepare(&kinds, &[CHEAP, "--snapshot-count=200"])?;
    for node in cluster.nodes.iter_mut().filter(|node| node.kind == Kind::Ours) {
        node.set_flag("--experimental-snapshot-catchup-entries", "100");
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    cluster.nodes[2].stop()?;
    cluster.ready().await?;
    wait::until(READY, "the second member is the leader", || cluster.lead(1)).await?;
    prepare(&mut Session::open(&cluster.nodes[0])?).await?;
    let session = knows(&cluster.nodes[0], "ann", "ann").await?;
    let mut writers = Vec::new();
    for _ in 0..50 {
        let mut kv = session.api.kv.clone();
        let requests: Vec<_> =
            (0..entries.div_ceil(50)).map(|_| session.call("ann", put("k"))).collect();
        writers.push(tokio::spawn(async move {
            for request in requests {
                kv.put(request).await?;
            }
            Ok::<_, tonic::Status>(())
        }));
    }
    for writer in writers {
        writer.await??;
    }
    cluster.nodes[2].start()?;
    wait::until_blocking(READY, "the member receives a snapshot", || {
        ensure!(cluster.nodes[2].snapshots_received()? > 0, "not yet");
        Ok(())
    })?;
    knows(&cluster.nodes[2], "ann", "ann").await?;
    let mut revisions = Vec::new();
    for node in &cluster.nodes {
        let mut session = Session::of(node, "root", "root").await?;
        let request = session.call("root", AuthStatusRequest {});
        let status = session.api.auth.auth_status(request).await?.into_inner();
        revisions.push((status.enabled, status.auth_revision));
    }
    revisions.dedup();
    ensure!(revisions.len() == 1 && revisions[0].0, "{revisions:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_snapshot_carries_users_to_3_5() -> Result<()> {
    snapshot_carries_users([Kind::Real35, Kind::Ours, Kind::Real35], 1500).await
}

/// Stock etcd keeps 5000 entries for slow followers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_3_5_carries_users_to_ours() -> Result<()> {
    snapshot_carries_users([Kind::Real35, Kind::Real35, Kind::Ours], 6000).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_learns_that_auth_is_enabled() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[CHEAP]).await?;
    cluster.nodes[2].stop()?;
    cluster.ready().await?;
    let mut session = Session::open(&cluster.nodes[0])?;
    prepare(&mut session).await?;
    cluster.nodes[2].start()?;
    knows(&cluster.nodes[2], "ann", "ann").await.map(drop)
}
