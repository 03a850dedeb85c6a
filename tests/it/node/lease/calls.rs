//! Compares lease calls with stock etcd, through gRPC and etcdctl, and tests lease permissions.

use anyhow::{Context, Result, ensure};
use tonic::Code;
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest,
};

use super::{put, renew, time_to_live};
use crate::{
    harness::{
        cluster::Cluster,
        ctl,
        oracle::{Kind, Version},
        reference, safety,
    },
    node::auth::{CHEAP, checks::prepare, session::Session},
};

/// Formats a response's content, or its error code and message.
macro_rules! say {
    ($answer:expr, $content:expr) => {
        match $answer {
            Ok(answer) => format!("{:?}", $content(answer)),
            Err(status) => format!("{:?} {}", status.code(), status.message()),
        }
    };
}

async fn answers(kind: Kind) -> Result<Vec<String>> {
    let cluster = Cluster::start(kind, 1, &[]).await?;
    let api = cluster.nodes[0].api()?;
    let mut output = Vec::new();
    for (id, ttl) in [
        (7, 100),
        (7, 100),
        (8, 0),
        (9, -5),
        (-3, 60),
        (i64::MAX, 9_000_000_000),
        (10, 9_000_000_001),
    ] {
        let granted = api.clone().lease.lease_grant(LeaseGrantRequest { ttl, id }).await;
        output.push(say!(granted, |answer: tonic::Response<_>| {
            let answer: wire::etcdserverpb::LeaseGrantResponse = answer.into_inner();
            (answer.id, answer.ttl, answer.error, answer.header.map(|header| header.revision))
        }));
    }
    put(&api, "b", 7).await?;
    put(&api, "a", 7).await?;
    put(&api, "a2", i64::MAX).await?;
    let unknown = PutRequest { key: "x".into(), lease: 99, ..Default::default() };
    output.push(say!(api.clone().kv.put(unknown).await, |_| "put"));
    for id in [7, 8, -3, i64::MAX, 99, 0] {
        output.push(say!(renew(&api, id).await, |ttl| ttl));
        output.push(say!(
            time_to_live(&api, id).await,
            |mut known: wire::etcdserverpb::LeaseTimeToLiveResponse| {
                known.keys.sort();
                ensure!(known.ttl >= known.granted_ttl - 1 && known.header.is_some(), "{known:?}");
                Ok((known.id, known.granted_ttl, known.ttl == -1, known.keys))
            }
        ));
    }
    let listed = api.clone().lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner();
    // The leases with the shortest TTL may have expired.
    let lasting = listed.leases.iter().map(|lease| lease.id).filter(|id| ![8, 9].contains(id));
    let mut ids: Vec<i64> = lasting.collect();
    ids.sort_unstable();
    output.push(format!("{ids:?} {:?}", listed.header.map(|header| header.revision)));
    for id in [7, 7, -3, 99] {
        let revoked = api.clone().lease.lease_revoke(LeaseRevokeRequest { id }).await;
        output.push(say!(revoked, |answer: tonic::Response<_>| {
            let answer: wire::etcdserverpb::LeaseRevokeResponse = answer.into_inner();
            answer.header.map(|header| header.revision)
        }));
    }
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    output.push(format!("{:?}", api.clone().kv.range(all).await?.into_inner().kvs));
    Ok(output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_responses_match_stock_etcd() -> Result<()> {
    let ours = answers(Kind::Ours).await?;
    assert_eq!(ours, answers(reference::kind()).await?);
    assert_eq!(ours, answers(Kind::Real34).await?);
    Ok(())
}

const COMMANDS: &[&[&str]] = &[
    &["lease", "timetolive", "4d2"],
    &["lease", "timetolive", "4d2", "--keys"],
    &["lease", "keep-alive", "--once", "4d2"],
    &["lease", "keep-alive", "--once", "4d3"],
    &["lease", "timetolive", "4d3", "--keys"],
    &["lease", "list"],
    &["put", "other", "1", "--lease=4d3"],
    &["lease", "timetolive", "4d2", "-w", "fields"],
    &["lease", "revoke", "4d3"],
    &["lease", "revoke", "4d2"],
    &["get", "", "--prefix"],
];

/// Rounds a remaining TTL within a minute of 500 s up to 500, because it depends on machine load.
fn whole_ttl(line: &str) -> String {
    (440..500).fold(line.to_owned(), |line, left| {
        line.replace(&format!("remaining({left}s)"), "remaining(500s)")
            .replace(&format!("\"TTL\" : {left}"), "\"TTL\" : 500")
    })
}

fn printed(version: Version, cluster: &Cluster) -> Result<Vec<String>> {
    let url = cluster.nodes[0].url();
    let mut printed = Vec::new();
    let granted = ctl::ok(version, &url, &["lease", "grant", "500"])?;
    ensure!(granted.contains("granted with TTL(500s)"), "{granted}");
    let id = granted.split(' ').nth(1).unwrap_or_default();
    ctl::ok(version, &url, &["lease", "revoke", id])?;
    for arguments in COMMANDS {
        let output = ctl::run(version, &url, arguments)?;
        let errors: Vec<&str> = output.err.lines().filter(|line| !line.starts_with('{')).collect();
        let lines = output.out.lines().filter(|line| {
            !["\"ClusterID\"", "\"MemberID\"", "\"RaftTerm\""]
                .iter()
                .any(|name| line.starts_with(name))
        });
        let out: Vec<String> = lines.map(whole_ttl).collect();
        printed.push(format!("{} {out:?} {errors:?}", output.code));
    }
    Ok(printed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_output_matches_stock_etcd() -> Result<()> {
    let mut clusters = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        clusters.push(Cluster::start(kind, 1, &[]).await?);
    }
    for version in Version::ALL {
        let mut all = Vec::new();
        for cluster in &clusters {
            let api = cluster.nodes[0].api()?;
            super::grant(&api, 0x4d2, 500).await?;
            put(&api, "k", 0x4d2).await?;
            all.push(printed(version, cluster)?);
        }
        assert_eq!(all[0], all[1], "etcdctl {version:?}");
    }
    Ok(())
}

/// As in etcd 3.5.33, access to a lease requires access to its keys (docs/etcd-node/compatibility.md).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_access_requires_write_permission_on_its_keys() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[CHEAP]).await?;
    let mut session = Session::open(&cluster.nodes[0])?;
    for (id, key) in [(1, "k"), (2, "z")] {
        super::grant(&session.api, id, 500).await?;
        put(&session.api, key, id).await?;
    }
    prepare(&mut session).await?;
    let empty = Some(Code::InvalidArgument);
    let denied = Some(Code::PermissionDenied);
    for (who, id, expected) in
        [("", 1, empty), ("", 2, empty), ("ann", 1, None), ("ann", 2, denied), ("root", 2, None)]
    {
        let mut lease = session.api.lease.clone();
        let renewal = wire::etcdserverpb::LeaseKeepAliveRequest { id };
        let request = session.call(who, tokio_stream::once(renewal));
        let renewed = async { lease.lease_keep_alive(request).await?.into_inner().message().await };
        safety::check_access(renewed.await.err().map(|status| status.code()), expected)
            .with_context(|| format!("user {who:?}"))?;
        let request = session.call(who, LeaseTimeToLiveRequest { id, keys: true });
        let known = lease.lease_time_to_live(request).await;
        safety::check_access(known.err().map(|status| status.code()), expected)
            .with_context(|| format!("user {who:?}"))?;
    }
    for (who, expected) in [("", empty), ("ann", denied), ("root", None)] {
        let mut lease = session.api.lease.clone();
        let listed = lease.lease_leases(session.call(who, LeaseLeasesRequest {})).await;
        safety::check_access(listed.err().map(|status| status.code()), expected)
            .with_context(|| format!("user {who:?}"))?;
        let request = session.call(who, LeaseRevokeRequest { id: 2 });
        let revoked = lease.lease_revoke(request).await;
        safety::check_access(revoked.err().map(|status| status.code()), expected)
            .with_context(|| format!("user {who:?}"))?;
    }
    let grant = session.call("", LeaseGrantRequest { ttl: 100, id: 3 });
    let refused = session
        .api
        .lease
        .clone()
        .lease_grant(grant)
        .await
        .expect_err("the lease grant must be refused");
    ensure!(refused.message() == "etcdserver: user name is empty", "{refused}");
    Ok(())
}
