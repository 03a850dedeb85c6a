//! Applies a transaction that is nested too deeply for the generated decoder. Stock members commit
//! such entries, and earlier releases did.
//!
//! Decoding, checking, executing and dropping a transaction all recurse once per level. They run on
//! a thread with a large stack, and neither the request nor the response leaves that thread. No
//! client of this member waits for the response, because it does not propose such a transaction
//! ([`crate::validate::NESTING_MAX`]).

use std::{panic, thread};

use base::Index;
use bytes::Bytes;
use prost::Message;
use wire::{
    etcdserverpb::{Compare, InternalRaftRequest, RequestOp, TxnRequest, request_op::Request},
    raftpb::Entry,
};

use super::{Machine, Response, apply::Outcome};
use crate::{entry::Envelope, error::StateError};

/// The most levels of transactions inside a committed transaction. Stock etcd accepts fewer levels
/// than its `--max-txn-ops`, which is 128 by default.
pub(super) const DEPTH_MAX: usize = 2_000;
/// Enough for an unoptimised build. Only the pages that are used take memory.
const STACK_BYTES: usize = DEPTH_MAX * 16 * 1024;

/// A [`TxnRequest`] whose operations are still encoded.
#[derive(Message)]
struct ShallowTxn {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    failure: Vec<Bytes>,
}

/// The encoded transaction in a [`RequestOp`], if it has one.
#[derive(Message)]
struct ShallowOp {
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

impl Machine {
    pub(super) fn apply_deep_txn(&mut self, entry: &Entry, envelope: Envelope) -> Outcome {
        let index = Index::new(entry.index);
        let apply = move || {
            let txn = Some(decode_txn(envelope.txn, 0, index)?);
            let request =
                InternalRaftRequest { header: envelope.header, txn, ..Default::default() };
            Ok(self.apply_v3(entry, &request, false)?.map(|_nested| Response::None))
        };
        thread::scope(|scope| {
            let builder = thread::Builder::new().name("deep-txn".to_owned());
            let spawned = builder.stack_size(STACK_BYTES).spawn_scoped(scope, apply);
            let thread = spawned.map_err(|source| StateError::Thread { index, source })?;
            thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
        })
    }
}

fn decode_txn(encoded: Bytes, depth: usize, index: Index) -> Result<TxnRequest, StateError> {
    if depth > DEPTH_MAX {
        return Err(StateError::NestedTooDeeply { index, limit: DEPTH_MAX });
    }
    let ShallowTxn { compare, success, failure } = decode(encoded, index)?;
    let success = decode_branch(success, depth, index)?;
    let failure = decode_branch(failure, depth, index)?;
    Ok(TxnRequest { compare, success, failure })
}

fn decode_branch(
    encoded: Vec<Bytes>,
    depth: usize,
    index: Index,
) -> Result<Vec<RequestOp>, StateError> {
    let mut ops = Vec::with_capacity(encoded.len());
    for op in encoded {
        ops.push(match decode::<ShallowOp>(op.clone(), index)?.txn {
            Some(txn) => {
                RequestOp { request: Some(Request::RequestTxn(decode_txn(txn, depth + 1, index)?)) }
            }
            None => decode(op, index)?,
        });
    }
    Ok(ops)
}

fn decode<M: Message + Default>(encoded: Bytes, index: Index) -> Result<M, StateError> {
    M::decode(encoded).map_err(|error| StateError::Entry { index, reason: error.to_string() })
}
