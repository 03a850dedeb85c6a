//! Makes the calls whose results differ between etcd 3.5, 3.6 and 3.7, and compares `etcd-node` at
//! each `--etcd-version` with that stock release.

use anyhow::{Result, ensure};
use tonic::{Request, Response, Status, metadata::MetadataMap};
use wire::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthStatusRequest, DefragmentRequest, HashKvRequest,
    HashRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    StatusRequest, TxnRequest, request_op,
};

use crate::{
    harness::{
        api::Api,
        cluster::{Cluster, Node},
        http,
        oracle::Kind,
        reference,
    },
    node::auth::{CHEAP, checks::prepare, session::Session},
};

/// Gateway requests that one of the two JSON parsers treats specially.
const BODIES: &[(&str, &str)] = &[
    ("kv/range", r#"{"key":"aw"}"#),
    ("kv/range", r#"{"key":"aw==","range_end":"_-8","count_only":true}"#),
    ("kv/range", r#"{"key":"aw==","limit":1.0,"revision":"0.2e1"}"#),
    ("kv/range", r#"{"key":"aw==","sort_order":"SIDEWAYS"}"#),
    ("kv/range", r#"{"key":"aw==","keys_only":true,"keysOnly":true}"#),
    ("kv/range", "{\"é\":1,\n  \"é\":2, \"key\":5}"),
    ("kv/txn", r#"{"compare":[{"key":"aw==","version":"1","mod_revision":"2"}]}"#),
    ("kv/range", "{}"),
    ("kv/nothing", "{}"),
];

#[tokio::test]
async fn each_version_answers_like_its_stock_release() -> Result<()> {
    let mut earlier: Vec<String> = Vec::new();
    for (version, stock) in reference::ALL {
        let flag = format!("--etcd-version={version}");
        let ours = Cluster::start(Kind::Ours, 1, &[CHEAP, &flag]).await?;
        let flags = [CHEAP, "--enable-v2=true"];
        let real = Cluster::start(stock, 1, &flags[..if version == "3.5" { 2 } else { 1 }]).await?;
        let (mine, theirs) = (answers(&ours.nodes[0]).await?, answers(&real.nodes[0]).await?);
        let different: Vec<_> = mine.iter().zip(&theirs).filter(|(a, b)| a != b).collect();
        ensure!(different.is_empty(), "ours and stock at {version}: {different:#?}");
        ensure!(mine[1..] != earlier[..], "{version} must differ from its predecessor");
        earlier = mine[1..].to_vec();
    }
    Ok(())
}

/// The first answer is the minor version that the member reports.
async fn answers(node: &Node) -> Result<Vec<String>> {
    let mut api = node.api()?;
    let status = api.maintenance.status(StatusRequest {}).await?.into_inner();
    let mut answers = vec![status.version.split('.').take(2).collect::<String>()];
    answers.extend(ranges(&mut api).await?);
    for path in ["/v2/members", "/v2/members/leader", "/v3/kv/range"] {
        answers.push(format!("{path}: {}", http::request("GET", &node.url(), path)?.code));
    }
    for (call, body) in BODIES {
        let rest = format!("X: y\r\n\r\n{body}");
        let answer = http::request_with("POST", &node.url(), &format!("/v3/{call}"), &rest)?;
        answers.push(format!(
            "{body}: {} {}",
            answer.code,
            crate::node::gateway::masked(&answer.body)
        ));
    }
    api.auth.role_add(AuthRoleAddRequest { name: "root".to_owned() }).await?;
    let root = api.auth.role_get(AuthRoleGetRequest { role: "root".to_owned() }).await;
    answers.push(outcome(root, |it| it.perm));
    prepare(&mut Session::open(node)?).await?;
    let mut session = Session::of(node, "ann", "ann").await?;
    session.set_token("forger", "x.1");
    for who in ["ann", "nobody", "forger"] {
        let (auth, maintenance) = (&mut api.auth, &mut api.maintenance);
        answers.extend([
            outcome(auth.auth_status(session.call(who, AuthStatusRequest {})).await, |it| {
                it.enabled
            }),
            outcome(maintenance.hash(session.call(who, HashRequest {})).await, drop),
            outcome(maintenance.hash_kv(session.call(who, HashKvRequest::default())).await, drop),
            outcome(maintenance.defragment(session.call(who, DefragmentRequest {})).await, drop),
            outcome(maintenance.snapshot(session.call(who, SnapshotRequest {})).await, drop),
        ]);
    }
    Ok(answers)
}

/// Reads a key that has a lease, directly and in transactions.
async fn ranges(api: &mut Api) -> Result<Vec<String>> {
    api.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await?;
    api.kv.put(PutRequest { key: "k".into(), lease: 7, ..Default::default() }).await?;
    let plain = || RangeRequest { key: "k".into(), ..Default::default() };
    let op = |request| RequestOp { request: Some(request) };
    let mut answers = Vec::new();
    for range in [
        RangeRequest { keys_only: true, ..plain() },
        RangeRequest { keys_only: true, sort_target: 4, ..plain() },
        RangeRequest { sort_order: 9, ..plain() },
        // With a valid order, an unknown target crashes stock 3.5.
        RangeRequest { sort_order: 9, sort_target: 9, ..plain() },
    ] {
        answers.push(outcome(api.kv.range(range.clone()).await, |it| it.kvs));
        let success = [plain(), range].map(request_op::Request::RequestRange).map(op).to_vec();
        let reads = TxnRequest { success, ..Default::default() };
        let success = vec![op(request_op::Request::RequestTxn(reads.clone()))];
        for txn in [reads, TxnRequest { success, ..Default::default() }] {
            answers.push(outcome(api.kv.txn(txn).await, |it| it.responses));
        }
    }
    Ok(answers)
}

fn outcome<T, U: std::fmt::Debug>(
    result: Result<Response<T>, Status>,
    part: impl FnOnce(T) -> U,
) -> String {
    match result {
        Ok(response) => format!("{:?}", part(response.into_inner())),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// Stock 3.5 is not asked, because it has no such check.
#[tokio::test]
async fn a_client_api_version_that_is_not_utf_8_is_refused_from_3_6_on() -> Result<()> {
    let mut answers = Vec::new();
    for (kind, flags) in [
        (Kind::Real36, &[][..]),
        (Kind::Ours, &["--etcd-version=3.6"]),
        (Kind::Ours, &["--etcd-version=3.5"]),
    ] {
        let cluster = Cluster::start(kind, 1, flags).await?;
        let mut headers = MetadataMap::new().into_headers();
        headers.insert("client-api-version", b"3.\xff".as_slice().try_into()?);
        let mut request = Request::new(StatusRequest {});
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        answers.push(outcome(cluster.nodes[0].api()?.maintenance.status(request).await, drop));
    }
    let refused = "InvalidArgument: etcdserver: invalid client api version";
    assert_eq!(answers, [refused, refused, "()"]);
    Ok(())
}
