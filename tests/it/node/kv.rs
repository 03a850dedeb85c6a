//! Sends random KV call sequences to stock etcd and etcd-node. All responses must match except
//! for IDs and terms, and so must `HashKV` at every compared revision.

mod calls;
mod concurrency;
mod slow_batch;
mod texts;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use anyhow::Result;
use proptest::{prelude::*, test_runner::Config};
use tokio::runtime::Runtime;
use wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op::Request,
};

use crate::harness::{api::Api, cluster::Cluster, oracle::Kind, reference, soak};
use calls::{Answer, Call};

/// The two servers, at the same revision before and after each case.
struct Pair {
    runtime: Runtime,
    ours: Cluster,
    real: Cluster,
    /// The revisions at which a transaction may have deleted a key and put it again.
    recreated: RefCell<BTreeSet<i64>>,
    /// The last compaction that stock etcd accepted. Its `HashKV` cannot tell: after a compaction at
    /// revision 0, a request for the current revision gets the cached hash of that compaction.
    compacted: Cell<i64>,
}

fn pair(other: Kind) -> Result<Pair> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let flags = ["--experimental-initial-corrupt-check=true", "--max-txn-ops=16"];
    let (ours, real) = runtime.block_on(async {
        anyhow::Ok((
            Cluster::start(Kind::Ours, 1, &flags).await?,
            Cluster::start(other, 1, &flags).await?,
        ))
    })?;
    Ok(Pair { runtime, ours, real, recreated: RefCell::default(), compacted: Cell::new(-1) })
}

impl Pair {
    /// Moves a compaction back from a revision that recreated a key, which stock etcd would lose.
    /// `only_stock_etcd_loses_a_key_recreated_at_the_compacted_revision` covers that case.
    fn survivable(&self, call: &Call, revision: i64) -> Call {
        let mut call = call.clone();
        while let Call::Compact { behind } = &mut call
            && self.recreated.borrow().contains(&(revision - *behind))
        {
            *behind += 1;
        }
        call
    }

    /// Runs the calls on both servers, and returns the first difference as an error.
    fn compare(&self, sequence: &[Call]) -> Result<(), String> {
        self.runtime.block_on(async {
            let mut ours = self.ours.nodes[0].api().map_err(|error| error.to_string())?;
            let mut real = self.real.nodes[0].api().map_err(|error| error.to_string())?;
            let mut revision = current(&mut real).await?;
            let mine = current(&mut ours).await?;
            if mine != revision {
                return Err(format!("revisions before: ours {mine}, real {revision}"));
            }
            let start = revision;
            for (at, call) in sequence.iter().enumerate() {
                let call = &self.survivable(call, revision);
                let expected = calls::run(&mut real, call, revision).await;
                let answer = calls::run(&mut ours, call, revision).await;
                if answer != expected {
                    return Err(format!(
                        "call {at} at revision {revision}: {call:?}\n ours: {answer:?}\n real: {expected:?}"
                    ));
                }
                if let (Call::Compact { behind }, Answer::Ok { .. }) = (call, &expected) {
                    self.compacted.set(revision - behind);
                }
                if let Answer::Ok { revision: now, .. } = expected
                    && now > 0
                {
                    if now > revision && matches!(call, Call::Txn(txn) if calls::may_recreate(txn)) {
                        self.recreated.borrow_mut().insert(now);
                    }
                    revision = now;
                }
            }
            let compacted = self.compacted.get();
            let latest = calls::hash(&mut ours, 0).await;
            if !matches!(latest, Answer::Ok { revision, .. } if revision == compacted) {
                return Err(format!("HashKV(0): ours {latest:?}, but compacted at {compacted}"));
            }
            for at in start..=revision {
                let expected = calls::hash(&mut real, at).await;
                // etcd remembers the hashes of its recent compactions (docs/etcd-node/compatibility.md).
                if matches!(expected, Answer::Ok { .. }) && at <= compacted {
                    continue;
                }
                let answer = calls::hash(&mut ours, at).await;
                if answer != expected {
                    return Err(format!("HashKV({at}): ours {answer:?}, real {expected:?}"));
                }
            }
            Ok(())
        })
    }
}

async fn current(api: &mut Api) -> Result<i64, String> {
    let answer = api.get("x").await.map_err(|status| status.to_string())?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

#[test]
fn every_kv_answer_matches_stock_etcd() {
    let pair = pair(reference::kind()).expect("both servers start");
    let cases = u32::try_from(soak::rounds(64, 1024)).expect("a number of cases");
    let config = Config { cases, max_shrink_iters: 200, ..Config::default() };
    let mut runner = proptest::test_runner::TestRunner::new(config);
    let outcome = runner.run(&prop::collection::vec(calls::call(), 1..40), |sequence| {
        pair.compare(&sequence).map_err(TestCaseError::fail)
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}

fn put_request() -> PutRequest {
    PutRequest { key: "a".into(), value: "1".into(), ..Default::default() }
}

fn txn(ops: [Request; 2]) -> Call {
    let success = ops.map(|request| RequestOp { request: Some(request) }).to_vec();
    Call::Txn(TxnRequest { success, ..Default::default() })
}

/// Deletes all keys and puts one again.
fn recreate() -> Call {
    let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    txn([Request::RequestDeleteRange(all), Request::RequestPut(put_request())])
}

#[test]
fn rare_transactions_match_stock_etcd() -> Result<()> {
    let future = RangeRequest { key: "a".into(), revision: -1, ..Default::default() };
    let no_lease = PutRequest { lease: 77, ..put_request() };
    let calls = [
        Call::Put(put_request()),
        txn([Request::RequestRange(future), Request::RequestPut(no_lease)]),
        Call::Compact { behind: 0 },
        recreate(),
    ];
    pair(reference::kind())?.compare(&calls).map_err(anyhow::Error::msg)
}

#[test]
fn only_stock_etcd_loses_a_key_recreated_at_the_compacted_revision() -> Result<()> {
    let pair = pair(reference::kind())?;
    pair.compare(&[Call::Put(put_request()), recreate()]).map_err(anyhow::Error::msg)?;
    let survives = async |cluster: &Cluster| {
        let mut api = cluster.nodes[0].api()?;
        let revision = current(&mut api).await.map_err(anyhow::Error::msg)?;
        api.kv.compact(CompactionRequest { revision, physical: true }).await?;
        // Stock etcd exits when it misses the row.
        anyhow::Ok(api.get("a").await.is_ok_and(|answer| answer.kvs.len() == 1))
    };
    assert!(pair.runtime.block_on(survives(&pair.ours))?);
    assert!(!pair.runtime.block_on(survives(&pair.real))?);
    Ok(())
}
