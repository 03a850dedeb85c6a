//! Deeply nested transactions: `etcd-node` refuses those that a release could not decode, and
//! applies those that another member has committed.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status};
use wire::etcdserverpb::{MoveLeaderRequest, PutRequest};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        api::Api,
        cluster::{Cluster, Node, READY},
        hosts::copy_dir,
        http,
        oracle::{self, Kind},
        release,
        safety::ensure_safety,
    },
    node::restore::{inspect, run},
};

fn field(tag: u32, body: &Vec<u8>) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(tag, body, &mut encoded);
    encoded
}

/// Puts the key `depth/DEPTH` below that many nested transactions. The generated client would
/// recurse, and could not decode the response.
async fn put_nested(node: &Node, depth: usize) -> Result<Result<(), Status>> {
    let put = PutRequest { key: format!("depth/{depth}").into(), ..Default::default() };
    let innermost = field(2, &field(2, &put.encode_to_vec()));
    let txn = (0..depth).fold(innermost, |txn, _| field(2, &field(4, &txn)));
    let mut api = Api::with_timeout(&node.url(), READY)?;
    Ok(api.call_encoded("/etcdserverpb.KV/Txn", Bytes::from(txn)).await.map(drop))
}

/// Sends `op` below `depth` nested transactions to the JSON gateway.
fn post_nested(node: &Node, depth: usize, op: &str) -> Result<http::Answer> {
    let (open, close) = (r#"{"request_txn":{"success":["#.repeat(depth), "]}}".repeat(depth));
    let rest = format!("Accept: */*\r\n\r\n{{\"success\":[{open}{op}{close}]}}");
    http::request_with("POST", &node.url(), "/v3/kv/txn", &rest)
}

async fn has_key(node: &Node, depth: usize) -> Result<bool> {
    Ok(node.api()?.get(&format!("depth/{depth}")).await?.count == 1)
}

#[tokio::test]
async fn a_transaction_that_a_release_cannot_decode_is_refused() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours; 2], &[])?;
    cluster.nodes[1].is_released = true;
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    cluster.ready().await?;
    let node = &cluster.nodes[0];

    put_nested(node, 48).await??;
    for (depth, code, text) in [
        (49, Code::InvalidArgument, "nested more than 48 levels"),
        (50, Code::Internal, "recursion limit reached"),
        (10_000, Code::Internal, "recursion limit reached"),
    ] {
        let status = put_nested(node, depth).await?.err().context("it was accepted")?;
        ensure!(status.code() == code && status.message().contains(text), "{depth}: {status}");
    }
    let put = r#"{"request_put":{"key":"aw=="}}"#;
    for (depth, op, code, text) in [
        (48, put, 200, "response_put"),
        (49, "", 400, "nested more than 48 levels"),
        (49, put, 400, "depth"),
    ] {
        let answer = post_nested(node, depth, op)?;
        ensure!(answer.code == code && answer.body.contains(text), "{depth}: {answer:?}");
    }

    ensure!(has_key(&cluster.nodes[1], 48).await? && !has_key(&cluster.nodes[1], 49).await?);
    same_hash_everywhere(&cluster).await
}

#[tokio::test]
async fn members_agree_on_a_nested_put_under_nospace() -> Result<()> {
    let others = [(Kind::Real35, false), (Kind::Real34, true), (Kind::Ours, false)];
    for (other, is_applied) in others {
        // With this interval, the restart below replays the entry.
        let mut cluster = Cluster::prepare(&[Kind::Ours, other], &[])?;
        cluster.nodes[0].set_flag("--backend-batch-interval", "10m");
        cluster.nodes[1].is_released = other == Kind::Ours;
        cluster.nodes.iter_mut().try_for_each(Node::start)?;
        cluster.ready().await?;
        let alarm =
            "Accept: */*\r\n\r\n{\"action\":\"ACTIVATE\",\"memberID\":1,\"alarm\":\"NOSPACE\"}";
        let node = &cluster.nodes[0];
        assert_eq!(
            http::request_with("POST", &node.url(), "/v3/maintenance/alarm", alarm)?.code,
            200
        );
        let status = put_nested(node, 1).await?.err().context("it was accepted")?;
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(put_nested(&cluster.nodes[1], 2).await?.is_ok(), is_applied, "{other:?}");
        for is_replay in [false, true] {
            if is_replay {
                cluster.nodes[0].kill();
                cluster.nodes[0].start()?;
                cluster.ready().await?;
            }
            for node in &cluster.nodes {
                let found = (has_key(node, 1).await?, has_key(node, 2).await?);
                ensure_safety!(
                    found == (false, is_applied),
                    "beside {other:?}, {} has {found:?}",
                    node.name
                );
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn transactions_from_a_stock_member_are_applied_up_to_the_limit() -> Result<()> {
    let kinds = [Kind::Ours, Kind::Real35, Kind::Real35];
    let mut cluster = Cluster::start_mixed(&kinds, &["--max-txn-ops=3000"]).await?;
    for depth in [49, 127, 2000] {
        put_nested(&cluster.nodes[1], depth).await??;
        let is_applied = has_key(&cluster.nodes[0], depth).await?;
        ensure_safety!(is_applied, "the write at depth {depth} is lost");
    }
    same_hash_everywhere(&cluster).await?;

    // A leader that exits might not report the commit to the stock members.
    if cluster.leader().await? == 0 {
        let target_id = cluster.id_of(0, 1).await?;
        let request = MoveLeaderRequest { target_id };
        cluster.nodes[0].api()?.maintenance.move_leader(request).await?;
    }
    put_nested(&cluster.nodes[1], 2001).await??;
    let node = &mut cluster.nodes[0];
    // The member would diverge if it skipped the entry, so it also fails after a restart.
    for is_restart in [false, true] {
        if is_restart {
            node.start()?;
        }
        let process = node.process.as_mut().context("a process")?;
        let (status, log) = (process.wait(READY)?, process.log_tail());
        ensure!(
            status.code() == Some(1) && log.contains("more than 2000 levels"),
            "{status}: {log}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_log_on_which_an_early_build_exits_can_be_imaged_and_started() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[])?;
    let node = &mut cluster.nodes[0];
    copy_dir(&release::golden("5c026af", "deep-txn"), &node.data_dir())?;

    let (dir, image) = (node.data_dir(), node.root().join("image.db"));
    let last = &inspect(&dir)?["last"];
    let arguments = [
        "image".to_owned(),
        format!("--data-dir={}", dir.display()),
        format!("--end={}/{}", last["term"], last["index"]),
        format!("--out={}", image.display()),
    ];
    let made = run(oracle::server(Kind::Ours)?, &arguments)?;
    ensure!(made.code == 0, "{made:?}");
    ensure!(String::from_utf8_lossy(&std::fs::read(image)?).contains("depth/49"));

    node.start()?;
    cluster.ready().await?;
    ensure!(has_key(&cluster.nodes[0], 49).await?);
    Ok(())
}
