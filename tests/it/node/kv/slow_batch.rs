//! Entries that are committed together are published in parts, so that a response does not wait
//! for all later entries. The TTL of a granted lease would otherwise run out unseen.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use wire::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
};

use crate::harness::{api::Api, cluster::Cluster, oracle::Kind};

const KEYS: usize = 500;
const TRANSACTIONS: usize = 40;

/// A write that is quick to log and slow to apply, because it compares every value many times.
fn slow_write() -> TxnRequest {
    let all_unchanged = Compare {
        key: "k/".into(),
        range_end: "k0".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("v".into())),
        ..Compare::default()
    };
    let put = Request::RequestPut(PutRequest { key: "done".into(), ..PutRequest::default() });
    let success = vec![RequestOp { request: Some(put) }];
    TxnRequest { compare: vec![all_unchanged; 50], success, failure: Vec::new() }
}

#[tokio::test]
async fn a_response_does_not_wait_for_the_later_entries_of_its_batch() -> Result<()> {
    // The election timeout lengthens the time that a request may wait on a busy machine.
    let cluster = Cluster::start(Kind::Ours, 1, &["--election-timeout=50000"]).await?;
    let mut api = Api::with_timeout(&cluster.nodes[0].url(), Duration::from_secs(120))?;
    for number in 0..KEYS {
        api.put(&format!("k/{number}"), "v").await?;
    }
    let mut writes = JoinSet::new();
    for _ in 0..TRANSACTIONS {
        let mut kv = api.kv.clone();
        writes.spawn(async move { kv.txn(slow_write()).await });
    }
    // A read after a response sees at least the whole part that the response belongs to.
    let mut revisions = BTreeSet::new();
    while let Some(response) = writes.join_next().await {
        ensure!(response??.into_inner().succeeded, "a value has changed");
        let read = RangeRequest { key: "done".into(), serializable: true, ..Default::default() };
        let header = api.kv.range(read).await?.into_inner().header;
        revisions.insert(header.context("no header")?.revision);
    }
    ensure!(revisions.len() >= TRANSACTIONS / 4, "only {revisions:?} were visible");
    Ok(())
}
