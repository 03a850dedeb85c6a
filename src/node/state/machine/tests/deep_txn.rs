//! Transactions that are nested more deeply than this member would propose.

use std::thread;

use wire::etcdserverpb::{
    Compare, RequestOp, TxnRequest, compare::CompareResult, request_op::Request,
};

use super::*;
use crate::{machine::deep_txn::DEPTH_MAX, validate::NESTING_MAX};

fn field(tag: u32, body: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(tag, &body.to_vec(), &mut encoded);
    encoded
}

fn put_op(key: &str) -> RequestOp {
    RequestOp { request: put(key, "v").put.map(Request::RequestPut) }
}

/// An entry with `op` below `depth` nested transactions. The path to it alternates between the
/// branches, and the other branch puts the key `wrong`. The generated encoder would recurse.
fn nested(index: u64, depth: usize, op: Vec<u8>) -> Entry {
    let result = CompareResult::NotEqual.into();
    let never = Compare { key: "absent".into(), result, ..Default::default() };
    let wrong = vec![put_op("wrong")];
    let succeeds = TxnRequest { failure: wrong.clone(), ..Default::default() };
    let fails = TxnRequest { compare: vec![never], success: wrong, ..Default::default() };
    let levels = [(succeeds.encode_to_vec(), 2), (fails.encode_to_vec(), 3)];
    let payload = (0..=depth).fold(op, |op, level| {
        let (rest, branch) = &levels[level % 2];
        let txn = [rest.as_slice(), &field(*branch, &op)].concat();
        field(if level == depth { 6 } else { 4 }, &txn)
    });
    normal(index, payload)
}

#[test]
fn a_transaction_has_the_same_effect_at_every_depth_and_needs_little_of_the_callers_stack() {
    let hash_after = |entry: &Entry| {
        let mut machine = open(&Arc::new(SimDisk::new()));
        thread::scope(|scope| {
            let apply = || drop(feed(&mut machine, entry).response.unwrap());
            let small = thread::Builder::new().stack_size(512 * 1024);
            small.spawn_scoped(scope, apply).unwrap();
        });
        machine.finish_batch().unwrap();
        machine.kv.hash_kv(0).unwrap().hash
    };
    let expected = hash_after(&v3(1, &put("k", "v")));
    for depth in [0, NESTING_MAX, NESTING_MAX + 1, 1000, DEPTH_MAX] {
        assert_eq!(hash_after(&nested(1, depth, put_op("k").encode_to_vec())), expected, "{depth}");
    }
}

#[test]
fn a_transaction_beyond_the_limit_or_with_a_malformed_operation_is_fatal_and_changes_nothing() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    let too_deep = nested(1, DEPTH_MAX + 1, put_op("k").encode_to_vec());
    let error = machine.apply(&too_deep, &|_| false).unwrap_err().to_string();
    assert!(error.contains("entry 1 is a transaction nested more than 2000 levels"), "{error}");
    for depth in [0, DEPTH_MAX] {
        let error = machine.apply(&nested(1, depth, vec![0xff]), &|_| false).unwrap_err();
        assert!(matches!(error, StateError::Entry { .. }), "{error}");
    }
    machine.finish_batch().unwrap();
    assert_eq!((machine.consistent_index().get(), machine.kv.revision()), (0, 1));
}

#[test]
fn a_deep_transaction_obeys_alarms() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
    let alarm = Some(AlarmRequest { action, member_id: 1, alarm });
    feed(&mut machine, &v3(1, &InternalRaftRequest { alarm, ..Default::default() }));
    let applied = feed(&mut machine, &nested(2, 1000, put_op("k").encode_to_vec()));
    assert_eq!(applied.response.unwrap_err(), ApiError::Corrupt);
}
