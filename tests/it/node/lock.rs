//! Compares the Lock and Election services with stock etcd, and tests `etcdctl lock` and `etcdctl
//! elect`.

mod ctl;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::task::JoinHandle;
use tonic::{Code, Response, Status};
use wire::{
    etcdserverpb::{LeaseRevokeRequest, RangeRequest},
    v3electionpb::{
        CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest},
};

use crate::{
    harness::{api::Api, cluster::Cluster, http, oracle::Kind, reference, safety, wait},
    node::{
        auth::{CHEAP, checks::prepare, session::Session},
        lease::grant,
    },
};

const SOON: Duration = Duration::from_secs(20);

fn refusal<T>(answer: Result<Response<T>, Status>) -> String {
    match answer {
        Ok(_) => "no refusal".to_owned(),
        Err(status) => format!("{:?} {}", status.code(), status.message()),
    }
}

/// Waits until `prefix` has `length` keys, one per holder or waiter.
async fn queue(api: &Api, prefix: &str, length: usize) -> Result<()> {
    wait::until(SOON, "the queue has its length", async || {
        let range = RangeRequest {
            key: prefix.to_owned().into(),
            range_end: prefix.replace('/', "0").into(),
            ..Default::default()
        };
        let found = api.clone().kv.range(range).await?.into_inner().kvs.len();
        ensure!(found == length, "{found} of {length}");
        Ok(())
    })
    .await
}

/// Waits until `count` calls are blocked, each watching its predecessor's key.
async fn waiting(url: &str, count: usize) -> Result<()> {
    wait::until(SOON, "the calls wait for their turn", async || {
        let page = http::request("GET", url, "/metrics")?.body;
        let name = "etcd_debugging_mvcc_watcher_total ";
        let found = page.lines().find_map(|line| line.strip_prefix(name)).context(name)?;
        ensure!(found == count.to_string(), "{found} of {count}");
        Ok(())
    })
    .await
}

fn lock(api: &Api, lease: i64) -> JoinHandle<Result<Response<LockResponse>, Status>> {
    let mut client = api.lock.clone();
    tokio::spawn(async move { client.lock(LockRequest { name: "l".into(), lease }).await })
}

async fn locks(kind: Kind) -> Result<Vec<String>> {
    let cluster = Cluster::start(kind, 1, &[]).await?;
    let api = cluster.nodes[0].api()?;
    let mut output = Vec::new();
    for id in [0x10, 0x11, 0x12, -0x13] {
        grant(&api, id, 300).await?;
    }
    let first = lock(&api, 0x10).await??.into_inner();
    output.push(format!("{:?} {:?}", first.key, first.header.map(|header| header.revision)));
    let again = lock(&api, 0x10).await??.into_inner();
    output.push(format!("again {:?}", again.key));
    let second = lock(&api, 0x11);
    queue(&api, "l/", 2).await?;
    let third = lock(&api, -0x13);
    queue(&api, "l/", 3).await?;
    // A client that gives up leaves the queue.
    let gone = lock(&api, 0x12);
    queue(&api, "l/", 4).await?;
    // A key is visible before its call has the response. If the client disconnects in between, the
    // key stays, as in etcd.
    waiting(&cluster.nodes[0].url(), 3).await?;
    gone.abort();
    queue(&api, "l/", 3).await?;
    ensure!(!second.is_finished() && !third.is_finished(), "they have to wait");
    api.clone().lock.unlock(UnlockRequest { key: first.key }).await?;
    output.push(format!("second {:?}", second.await??.into_inner().key));
    // Revoking the lease releases the lock.
    api.clone().lease.lease_revoke(LeaseRevokeRequest { id: 0x11 }).await?;
    output.push(format!("third {:?}", third.await??.into_inner().key));
    output.push(refusal(lock(&api, 99).await?));
    let nothing = api.clone().lock.unlock(UnlockRequest { key: "nothing".into() }).await?;
    output.push(format!("{:?}", nothing.into_inner().header.map(|header| header.revision)));
    output.push(refusal(api.clone().lock.unlock(UnlockRequest::default()).await));
    // Without a lease, the server grants one.
    let other = LockRequest { name: "other".into(), lease: 0 };
    let own = api.clone().lock.lock(other).await?.into_inner();
    ensure!(own.key.starts_with(b"other/"), "{:?}", own.key);
    Ok(output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_match_stock_etcd() -> Result<()> {
    let ours = locks(Kind::Ours).await.context("ours")?;
    assert_eq!(ours, locks(reference::kind()).await.context("the reference version")?);
    assert_eq!(ours, locks(Kind::Real34).await.context("3.4")?);
    Ok(())
}

fn campaign(api: &Api, lease: i64, value: &str) -> JoinHandle<Result<LeaderKey, Status>> {
    let (mut client, value) = (api.election.clone(), value.to_owned().into());
    tokio::spawn(async move {
        let request = CampaignRequest { name: "e".into(), lease, value };
        let won = client.campaign(request).await?.into_inner();
        won.leader.ok_or_else(|| Status::unknown("no leader key"))
    })
}

async fn next(reported: &mut tonic::Streaming<LeaderResponse>) -> Result<String> {
    let reported = tokio::time::timeout(SOON, reported.message()).await??;
    let kv = reported.and_then(|reported| reported.kv).unwrap_or_default();
    Ok(format!("{:?} {:?}", kv.key, kv.value))
}

async fn elections(kind: Kind) -> Result<Vec<String>> {
    let cluster = Cluster::start(kind, 1, &[]).await?;
    let api = cluster.nodes[0].api()?;
    let mut client = api.election.clone();
    let mut output = Vec::new();
    let name = || LeaderRequest { name: "e".into() };
    grant(&api, 1, 300).await?;
    grant(&api, 2, 300).await?;
    output.push(refusal(client.leader(name()).await));
    output.push(refusal(client.proclaim(ProclaimRequest::default()).await));
    output.push(refusal(client.resign(ResignRequest::default()).await));
    output.push(refusal(
        client.campaign(CampaignRequest { name: "e".into(), lease: 99, value: "".into() }).await,
    ));
    // Stock etcd does not respond until there is a leader.
    let (mut observer, observed) = (api.election.clone(), name());
    let observing = tokio::spawn(async move { observer.observe(observed).await });
    let first = campaign(&api, 1, "one").await??;
    let mut reported = observing.await??.into_inner();
    output.push(format!("{first:?} {}", next(&mut reported).await?));
    let second = campaign(&api, 2, "two");
    queue(&api, "e/", 2).await?;
    let proclaim = |leader: &LeaderKey, value: &str| ProclaimRequest {
        leader: Some(leader.clone()),
        value: value.to_owned().into(),
    };
    client.proclaim(proclaim(&first, "uno")).await?;
    output.push(next(&mut reported).await?);
    // Campaigning again with the same lease proclaims the new value.
    campaign(&api, 1, "eins").await??;
    output.push(next(&mut reported).await?);
    let leader = client.leader(name()).await?.into_inner();
    output.push(format!("{:?}", leader.kv.map(|kv| (kv.key, kv.value, kv.version))));
    client.resign(ResignRequest { leader: Some(first.clone()) }).await?;
    let won = second.await??;
    output.push(format!("{won:?} {}", next(&mut reported).await?));
    output.push(refusal(client.proclaim(proclaim(&first, "late")).await));
    let late = client.resign(ResignRequest { leader: Some(first) }).await?.into_inner();
    output.push(format!("{:?}", late.header.map(|header| header.revision)));
    Ok(output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn elections_match_stock_etcd() -> Result<()> {
    let ours = elections(Kind::Ours).await?;
    assert_eq!(ours, elections(reference::kind()).await?);
    assert_eq!(ours, elections(Kind::Real34).await?);
    Ok(())
}

/// Every operation runs as the calling user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_and_elections_require_write_permission() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[CHEAP]).await?;
    let mut session = Session::open(&cluster.nodes[0])?;
    prepare(&mut session).await?;
    for (who, name, code) in
        [("ann", "k", None), ("ann", "z", Some(Code::Unknown)), ("", "k", Some(Code::Unknown))]
    {
        let mut api = session.api.clone();
        let request = session.call(who, LockRequest { name: name.into(), lease: 0 });
        let locked = api.lock.lock(request).await.err();
        safety::check_access(locked.as_ref().map(Status::code), code)
            .with_context(|| format!("user {who:?}"))?;
        let candidate = CampaignRequest { name: format!("{name}e").into(), ..Default::default() };
        let won = api.election.campaign(session.call(who, candidate)).await.err();
        safety::check_access(won.map(|status| status.code()), code)
            .with_context(|| format!("user {who:?}"))?;
        let name = LeaderRequest { name: format!("{name}e").into() };
        let led = api.election.leader(session.call(who, name)).await.err();
        safety::check_access(led.map(|status| status.code()), code)
            .with_context(|| format!("user {who:?}"))?;
    }
    Ok(())
}
