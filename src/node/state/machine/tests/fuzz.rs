//! The fuzz target `entry`. The input is a series of length-prefixed `InternalRaftRequest`s. Those
//! that a client could cause are validated, logged and applied by two members, of which only one
//! has the waiting client.

use fuzzer::Outcome;

use super::*;
use crate::{CompactStep, entry::Command, v3_op, validate};

#[test]
fn entry_from_any_valid_request_is_applied_alike_by_all_members() {
    fuzzer::run("entry", check);
}

/// Whether a member would propose this payload for a client.
fn is_proposed(entry: &Entry) -> bool {
    let Ok(Command::V3(request)) = Command::decode(entry) else { return false };
    let limits = validate::Limits::default();
    v3_op(&request).is_some()
        && request.v2.is_empty()
        && request.cluster_version_set.is_none()
        && request.cluster_member_attr_set.is_none()
        && request.put.iter().all(|it| validate::put(it).is_ok())
        && request.delete_range.iter().all(|it| validate::delete_range(it).is_ok())
        && request.txn.iter().all(|it| validate::txn(it, &limits).is_ok())
}

fn check(mut input: &[u8]) -> Outcome {
    let mut log = Vec::new();
    while let Ok(length) = prost::decode_length_delimiter(&mut input) {
        let payload = input.split_off(..length.min(input.len())).unwrap();
        log.push(normal(log.len() as u64 + 1, payload.to_vec()));
    }
    let given = log.len();
    log.retain(is_proposed);
    if log.is_empty() {
        return Outcome::Refused;
    }
    let [mut proposer, mut other] = [(); 2].map(|()| open(&Arc::new(SimDisk::new())));
    for entry in &log {
        // The proposer logs what it has decoded. A stock member also keeps unknown fields.
        let Ok(Command::V3(request)) = Command::decode(entry) else { unreachable!() };
        proposer.apply(&normal(entry.index, request.encode_to_vec()), &|_| true).unwrap();
        proposer.finish_batch().unwrap();
        other.apply(entry, &|_| false).unwrap();
    }
    other.finish_batch().unwrap();
    let restarted = Machine::open(other.backend, options(-1)).unwrap();
    assert_eq!(state(&proposer), state(&restarted));
    Outcome::accepted_if(log.len() == given)
}

fn state(machine: &Machine) -> String {
    while machine.kv.compact_step(1000, i64::MAX).unwrap() != CompactStep::Idle {}
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let Machine { kv, lessor, auth, alarms, .. } = machine;
    let mut leases = lessor.list();
    leases.sort_by_key(|(id, _)| *id);
    let leases: Vec<_> = leases.iter().map(|(id, terms)| (id, terms, lessor.keys(*id))).collect();
    let access = (auth.is_enabled(), auth.revision(), auth.users(), auth.roles());
    format!("{:?}", (kv.range(&all), kv.hash_all(), leases, access, alarms.list()))
}
