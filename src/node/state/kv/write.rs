//! The single writer of the store. Called by the applier for each entry; [`Writer::publish`] ends a batch.

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

use backend::{Bucket, WriteBatch};
use bytes::Bytes;
use wire::{
    etcdserverpb::{
        DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};

use super::{
    NEVER_CANCELED, ReadError, Store, View,
    index::Span,
    record,
    revision::Rev,
    txn::{CheckOrder, Path, Steps},
};
use crate::{
    error::{ApiError, StateError},
    lease::Lessor,
};

/// The meta row that holds the revision of the last requested compaction.
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";

/// The applier's write handle to the store.
#[derive(Debug)]
pub(crate) struct Writer {
    store: Arc<Store>,
    /// The pending writes. Other parts of the state machine add theirs too.
    pub(crate) batch: WriteBatch,
    /// The key rows in `batch`, so that the applier can read them before they reach the backend.
    pending: Vec<(Rev, Bytes)>,
    revision: i64,
    compacted: i64,
    /// Bytes of keys and values put since the last `take_put_bytes`.
    put_bytes: usize,
}

/// Separates errors for the client (inner) from errors that stop the node (outer).
fn refusal<T>(result: Result<T, ReadError>) -> Result<Result<T, ApiError>, StateError> {
    match result {
        Ok(answer) => Ok(Ok(answer)),
        Err(ReadError::Api(error)) => Ok(Err(error)),
        Err(ReadError::State(error)) => Err(error),
        // This cannot happen: the applier schedules compactions itself, and rows are deleted only
        // afterwards.
        Err(ReadError::Overtaken) => Err(StateError::Damaged(
            "a row was compacted while the applier was reading it".to_owned(),
        )),
    }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

impl Writer {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        let revision = store.published.load(Ordering::Acquire);
        let compacted = store.compacted.load(Ordering::Acquire);
        let (batch, pending) = (WriteBatch::default(), Vec::new());
        Self { store, batch, pending, revision, compacted, put_bytes: 0 }
    }

    /// The current revision, writes of this batch included.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// The state as the applier sees it.
    pub(crate) fn view(&self) -> View<'_> {
        View {
            store: &self.store,
            pending: &self.pending,
            revision: self.revision,
            compacted: self.compacted,
            canceled: &NEVER_CANCELED,
        }
    }

    /// Hands the batch to the backend, then lets readers see it.
    pub(crate) fn publish(&mut self) -> Result<(), StateError> {
        self.store.backend.write(std::mem::take(&mut self.batch))?;
        self.pending.clear();
        self.store.published.store(self.revision, Ordering::Release);
        self.store.compacted.store(self.compacted, Ordering::Release);
        Ok(())
    }

    /// Evaluates a read that came through the log.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
    ) -> Result<Result<RangeResponse, ApiError>, StateError> {
        refusal(self.view().range(request))
    }

    pub(crate) fn put(
        &mut self,
        request: &PutRequest,
        lessor: &Lessor,
        desired: bool,
    ) -> Result<Result<PutResponse, ApiError>, StateError> {
        if request.lease != 0 && lessor.lookup(request.lease).is_none() {
            return Ok(Err(ApiError::LeaseNotFound));
        }
        if (request.ignore_value || request.ignore_lease)
            && self.view().find(&request.key).is_none()
        {
            return Ok(Err(ApiError::KeyNotFound));
        }
        let mut transaction = Transaction::begin(self, lessor, desired);
        let answer = refusal(transaction.put(request));
        transaction.end();
        answer
    }

    /// Bytes of keys and values put since the last call.
    pub(crate) fn take_put_bytes(&mut self) -> u64 {
        u64::try_from(std::mem::take(&mut self.put_bytes)).unwrap_or(u64::MAX)
    }

    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        lessor: &Lessor,
        desired: bool,
    ) -> Result<Result<DeleteRangeResponse, ApiError>, StateError> {
        let mut transaction = Transaction::begin(self, lessor, desired);
        let answer = refusal(transaction.delete_range(request));
        transaction.end();
        answer
    }

    /// Deletes single keys in one revision, in the given order.
    pub(crate) fn delete_keys(&mut self, keys: &[Bytes], lessor: &Lessor) {
        let mut transaction = Transaction::begin(self, lessor, false);
        for key in keys {
            transaction.delete(key);
        }
        transaction.end();
    }

    pub(crate) fn txn(
        &mut self,
        request: &TxnRequest,
        lessor: &Lessor,
        order: CheckOrder,
        desired: bool,
    ) -> Result<Result<TxnResponse, ApiError>, StateError> {
        let path = match refusal(self.view().path(request))? {
            Ok(path) => path,
            Err(error) => return Ok(Err(error)),
        };
        if let Err(error) = self.view().check(request, &path, lessor, order) {
            return Ok(Err(error));
        }
        let mut transaction = Transaction::begin(self, lessor, desired);
        let answer = transaction.run_checked(request, &path);
        transaction.end();
        let mut answer = refusal(answer)?;
        if let Ok(response) = &mut answer {
            response.header = header(self.revision);
        }
        Ok(answer)
    }

    /// Schedules a compaction. It is recorded in the meta bucket first, and its rows are deleted
    /// later in steps.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), ApiError> {
        if revision <= self.compacted {
            return Err(ApiError::Compacted);
        }
        if revision > self.revision {
            return Err(ApiError::FutureRevision);
        }
        self.compacted = revision;
        let scheduled = Bytes::copy_from_slice(&Rev::new(revision, 0).encode());
        self.batch.put(Bucket::Meta, Bytes::from_static(SCHEDULED_COMPACTION), scheduled);
        Ok(())
    }
}

/// The changes of one entry: one main revision, a sub revision each.
struct Transaction<'w> {
    writer: &'w mut Writer,
    lessor: &'w Lessor,
    /// Whether a client is waiting for the response. If not, reads that only serve the response are
    /// skipped.
    desired: bool,
    /// Revision before the transaction.
    before: i64,
    changes: i64,
}

impl<'w> Transaction<'w> {
    fn begin(writer: &'w mut Writer, lessor: &'w Lessor, desired: bool) -> Self {
        let before = writer.revision;
        Self { writer, lessor, desired, before, changes: 0 }
    }

    /// Finishes the transaction. Readers see none of it before the batch is published.
    fn end(self) {
        debug_assert!(self.writer.revision == self.before + i64::from(self.changes > 0));
    }

    /// Allocates the revision of the next change. From then on, the transaction sees its own
    /// writes.
    fn next_rev(&mut self) -> Rev {
        let rev = Rev::new(self.before + 1, self.changes);
        self.changes += 1;
        self.writer.revision = rev.main;
        rev
    }

    fn run_checked(&mut self, request: &TxnRequest, path: &Path) -> Result<TxnResponse, ReadError> {
        self.run(request, &mut path.steps())
    }

    fn run(
        &mut self,
        request: &TxnRequest,
        steps: &mut Steps<'_>,
    ) -> Result<TxnResponse, ReadError> {
        let (succeeded, ops) = steps.enter(request);
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            let response = match &op.request {
                Some(Request::RequestRange(_)) if !self.desired => None,
                Some(Request::RequestRange(range)) => {
                    Some(Response::ResponseRange(self.writer.view().range(range)?))
                }
                Some(Request::RequestPut(put)) => Some(Response::ResponsePut(self.put(put)?)),
                Some(Request::RequestDeleteRange(delete)) => {
                    Some(Response::ResponseDeleteRange(self.delete_range(delete)?))
                }
                Some(Request::RequestTxn(nested)) => {
                    Some(Response::ResponseTxn(self.run(nested, steps)?))
                }
                None => None,
            };
            responses.push(ResponseOp { response });
        }
        // Nested responses have an empty header; the outermost gets its revision from the caller.
        Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    fn put(&mut self, request: &PutRequest) -> Result<PutResponse, ReadError> {
        let (mut value, mut lease) = (request.value.clone(), request.lease);
        let mut prev_kv = None;
        let prev_desired = request.prev_kv && self.desired;
        if prev_desired || request.ignore_value || request.ignore_lease {
            let current = self.writer.view().current(&request.key)?;
            // The key existed when the transaction was checked. If the transaction has since
            // deleted it, use an empty value and no lease. A Go member would panic.
            if request.ignore_value {
                value = current.as_ref().map_or_default(|kv| kv.value.clone());
            }
            if request.ignore_lease {
                lease = current.as_ref().map_or(0, |kv| kv.lease);
            }
            if prev_desired {
                prev_kv = current;
            }
        }
        let rev = self.next_rev();
        let found = self.writer.store.index.write().put(&request.key, rev, lease);
        self.writer.put_bytes += request.key.len() + value.len();
        let row = record::encode(&KeyValue {
            key: request.key.clone(),
            create_revision: found.created,
            mod_revision: rev.main,
            version: found.version,
            value,
            lease,
        });
        self.push_row(rev, Bytes::copy_from_slice(&rev.encode()), row);
        self.lessor.bind(&request.key, lease);
        Ok(PutResponse { header: header(rev.main), prev_kv })
    }

    fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ReadError> {
        let view = self.writer.view();
        let span = Span::new(&request.key, &request.range_end);
        let (mut keys, mut found) = (Vec::new(), Vec::new());
        let deleted = view.walk(span, view.revision, &mut |key, at| {
            keys.push(Bytes::copy_from_slice(key));
            found.push(at);
            ControlFlow::Continue(())
        })?;
        let mut prev_kvs = Vec::new();
        if request.prev_kv && self.desired {
            for found in &found {
                prev_kvs.push(view.record(found, view.revision)?);
            }
        }
        for key in &keys {
            self.delete(key);
        }
        let header = header(self.writer.revision);
        Ok(DeleteRangeResponse { header, deleted, prev_kvs })
    }

    /// Deletes one key, if it exists.
    fn delete(&mut self, key: &Bytes) {
        let rev = Rev::new(self.before + 1, self.changes);
        if !self.writer.store.index.write().tombstone(key, rev) {
            return;
        }
        let rev = self.next_rev();
        let row = record::encode(&KeyValue { key: key.clone(), ..Default::default() });
        self.push_row(rev, Bytes::copy_from_slice(&rev.encode_tombstone()), row);
        self.lessor.bind(key, 0);
    }

    fn push_row(&mut self, rev: Rev, key: Bytes, row: Bytes) {
        self.writer.pending.push((rev, row.clone()));
        self.writer.batch.put(Bucket::Key, key, row);
    }
}
