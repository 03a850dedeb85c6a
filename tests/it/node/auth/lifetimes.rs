//! How long access lasts: watches end with their permissions, and tokens survive a clean restart.

use anyhow::{Context, Result};
use tonic::{Code, Status, Streaming};
use wire::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

use super::{CHEAP, checks::prepare, session::Session};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    ctl,
    oracle::{Kind, Version},
    safety, wait,
};

fn as_root(node: &Node, line: &str) -> Result<()> {
    let arguments: Vec<&str> = line.split(' ').chain(["--user=root:root"]).collect();
    ctl::ok(Version::V35, &node.url(), &arguments)?;
    Ok(())
}

/// Watches each key on one stream, with IDs from 0.
async fn watch(session: &mut Session, keys: &[&'static str]) -> Result<Streaming<WatchResponse>> {
    let requests = Vec::from_iter(keys.iter().map(|&key| {
        let create = WatchCreateRequest { key: key.into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }));
    let request = session.call("ann", tokio_stream::iter(requests));
    let mut stream = session.api.watch.watch(request).await?.into_inner();
    for _ in keys {
        let reply = next(&mut stream).await?;
        assert!(reply.created && !reply.canceled, "{reply:?}");
    }
    Ok(stream)
}

async fn next(stream: &mut Streaming<WatchResponse>) -> Result<WatchResponse> {
    tokio::time::timeout(READY, stream.message()).await??.context("the stream has ended")
}

async fn change_password(session: &mut Session) -> Result<()> {
    let change = wire::etcdserverpb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: "new".to_owned(),
        ..Default::default()
    };
    let request = session.call("root", change);
    session.api.auth.user_change_password(request).await?;
    Ok(())
}

async fn read(session: &mut Session, who: &str) -> Result<(), Status> {
    let request = session.call(who, RangeRequest { key: "k".into(), ..Default::default() });
    session.api.kv.range(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_with_its_permission_but_not_with_its_token() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[CHEAP]).await?;
    let node = &cluster.nodes[0];
    let mut session = Session::open(node)?;
    let anonymous = watch(&mut session, &["k"]).await?;
    prepare(&mut session).await?;
    as_root(node, "role grant-permission r read z")?;
    let mut stream = watch(&mut session, &["k", "z"]).await?;
    change_password(&mut session).await?;
    for line in ["role revoke-permission r z", "put z 1", "put k 1"] {
        as_root(node, line)?;
    }
    let denied = next(&mut stream).await?;
    safety::check_access(denied.canceled.then_some(denied.watch_id), Some(1))?;
    assert!(denied.cancel_reason.ends_with("permission denied"), "{denied:?}");
    let kept = next(&mut stream).await?;
    assert_eq!((kept.watch_id, kept.events.len()), (0, 1));

    as_root(node, "user delete ann")?;
    as_root(node, "put k 2")?;
    for mut ended in [stream, anonymous] {
        let reply = tokio::time::timeout(READY, ended.message()).await?;
        assert_eq!(safety::refused("a watch without a user", reply)?.code(), Code::Unavailable);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_restart_keeps_only_the_valid_tokens() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[CHEAP]).await?;
    wait::until(READY, "the first member is the leader", || cluster.lead(0)).await?;
    let mut session = Session::open(&cluster.nodes[0])?;
    prepare(&mut session).await?;
    let old = session.login("ann", "ann").await?;
    session.set_token("old", &old);
    session.api = cluster.nodes[2].api()?;
    read(&mut session, "old").await?;

    cluster.nodes[2].stop()?;
    session.api = cluster.nodes[0].api()?;
    change_password(&mut session).await?;
    session.login("ann", "new").await?;
    // The second start replays the log with all of these entries.
    for _ in 0..2 {
        cluster.nodes[2].start()?;
        let ready = || Session::of(&cluster.nodes[2], "root", "root");
        session.api = wait::until(READY, "the member serves", ready).await?.api;
        read(&mut session, "root").await?;
        read(&mut session, "ann").await?;
        let refused = safety::refused("an invalidated token", read(&mut session, "old").await)?;
        assert_eq!(refused.code(), Code::Unauthenticated);
        cluster.nodes[2].stop()?;
    }
    Ok(())
}

#[tokio::test]
async fn a_token_of_the_latest_release_survives_an_upgrade_and_its_rollback() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[CHEAP])?;
    cluster.nodes[0].is_released = true;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let node = &mut cluster.nodes[0];
    let mut session = Session::open(node)?;
    prepare(&mut session).await?;
    for is_released in [false, true] {
        node.stop()?;
        node.is_released = is_released;
        node.start()?;
        let ready = || Session::of(node, "root", "root");
        session.api = wait::until(READY, "the member serves", ready).await?.api;
        read(&mut session, "ann").await.with_context(|| format!("released: {is_released}"))?;
    }
    Ok(())
}
