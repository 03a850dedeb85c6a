//! The KV service: reads after a read-index barrier, writes through the log.

use std::sync::Arc;

use base::versions::NodeVersion;
use port::{admission::Reservation, large};
use state::{ApiError, Response as Applied, quota, validate};
use tonic::{Request, Response, Status};
use wire::etcdserverpb::{
    AlarmType, CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    InternalRaftRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse, kv_server::Kv, request_op::Request as Op,
};

use super::{
    guard::{OnLearner, admit, admit_management, credentials, only_admin},
    keys_only, range_stream,
    status::{mismatch, refuse},
};
use crate::{auth::Credentials, server::Server};

#[derive(Debug)]
pub(super) struct KvService {
    server: Arc<Server>,
}

impl KvService {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server }
    }

    /// Proposes a write on behalf of the caller, after checking the quota. An unauthenticated write
    /// is rejected first, so that it can neither fill the log nor raise an alarm. Key permissions
    /// are checked when the entry is applied.
    ///
    /// `fill` builds the request in place, because as an argument it would add a kilobyte to this
    /// future and its callers'.
    async fn write(
        &self,
        caller: &Credentials,
        fill: impl FnOnce(&mut InternalRaftRequest),
    ) -> Result<Applied, ApiError> {
        let who = self
            .server
            .identify_somebody(caller)
            .await
            .inspect_err(|error| self.server.log_denial("Write", None, error))?;
        let (cost, doubtful, proposal) = {
            let mut request = InternalRaftRequest::default();
            fill(&mut request);
            // Versions disagree on whether the alarm blocks a nested put, so it must not reach the log.
            if quota::has_only_nested_puts(&request)
                && self.server.alarms().is_active(AlarmType::Nospace)
            {
                return Err(ApiError::NoSpace);
            }
            let doubtful =
                request.txn.as_ref().filter(|it| self.server.has_failing_range(who.as_ref(), it));
            (
                quota::cost(&request),
                doubtful.cloned(),
                self.server.propose_as(who.as_ref(), request),
            )
        };
        self.server.admit_cost(cost).await?;
        if let Some(txn) = doubtful {
            Box::pin(self.server.check_txn(who.as_ref(), txn)).await?;
        }
        proposal.await
    }

    /// Waits for the memory to return `ranges` from a write.
    async fn reserve(
        &self,
        caller: &Credentials,
        ranges: Vec<RangeRequest>,
        memory: &mut Reservation,
    ) -> Result<(), Status> {
        if ranges.is_empty() {
            return Ok(());
        }
        let reserving = Box::pin(self.server.reserve_for_write(caller, ranges, memory));
        reserving.await.map_err(|error| refuse(&error))
    }

    fn limits(&self) -> validate::Limits {
        validate::Limits {
            max_txn_ops: self.server.config().max_txn_ops,
            checks_sort_options: self.server.version() >= NodeVersion::V3_6,
        }
    }

    async fn read_txn(
        &self,
        caller: &Credentials,
        request: TxnRequest,
        memory: &mut Reservation,
    ) -> Result<TxnResponse, ApiError> {
        if !validate::txn_is_serializable(&request) {
            self.server.linearizable_read().await?;
        }
        let (who, auth) = (self.server.identify(caller).await?, self.server.auth());
        auth.may_txn(who.as_ref(), &request, self.server.lessor())?;
        let response = self.server.txn_read_only(request, memory).await?;
        auth.is_current(who.as_ref())?;
        Ok(response)
    }

    async fn read_range(
        &self,
        caller: &Credentials,
        request: RangeRequest,
        memory: &mut Reservation,
    ) -> Result<RangeResponse, ApiError> {
        if !request.serializable {
            self.server.linearizable_read().await?;
        }
        let (who, auth) = (self.server.identify(caller).await?, self.server.auth());
        auth.may_range(who.as_ref(), &request.key, &request.range_end)?;
        let omits_leases = keys_only::omits_leases(self.server.version(), &request);
        let mut response = self.server.range(request, memory).await?;
        if omits_leases {
            keys_only::remove_leases(&mut response);
        }
        auth.is_current(who.as_ref())?;
        self.server.fill(&mut response.header);
        Ok(response)
    }
}

/// Recognises the read that the manager uses to check for a quorum. `etcdctl endpoint health`
/// differs by also asking for the value.
fn is_health_probe(range: &RangeRequest) -> bool {
    range.keys_only && range.limit == 1 && range.range_end.is_empty() && *range.key == *b"health"
}

/// The ranges that either branch of a transaction returns. Single keys are left out, so that locks
/// and conditional updates do not read them twice.
fn returned_ranges(txn: &TxnRequest) -> Vec<RangeRequest> {
    let is_wide = |it: &RangeRequest| !it.range_end.is_empty() && !it.count_only && it.limit != 1;
    let mut ranges = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestRange(range)) if is_wide(range) => ranges.push(range.clone()),
            Some(Op::RequestDeleteRange(delete)) => ranges.extend(deleted_range(delete)),
            Some(Op::RequestTxn(nested)) => ranges.extend(returned_ranges(nested)),
            _ => {}
        }
    }
    ranges
}

/// The range whose previous values a delete returns, unless it is a single key.
fn deleted_range(delete: &DeleteRangeRequest) -> Option<RangeRequest> {
    (delete.prev_kv && !delete.range_end.is_empty()).then(|| RangeRequest {
        key: delete.key.clone(),
        range_end: delete.range_end.clone(),
        ..RangeRequest::default()
    })
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = range_stream::Responses;

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let on_learner =
            if request.get_ref().serializable { OnLearner::Answers } else { OnLearner::Refuses };
        if is_health_probe(request.get_ref()) {
            admit_management(&self.server, &request, on_learner)?;
        } else {
            admit(&self.server, &request, on_learner)?;
        }
        let caller = credentials(&request);
        let mut memory = Reservation::new(request.extensions());
        let range = request.into_inner();
        validate::range(&range, &self.limits()).map_err(|error| refuse(&error))?;
        let started = self.server.now();
        let answer = self.read_range(&caller, range, &mut memory).await;
        self.server.latencies().request("Range", answer.is_ok(), self.server.since(started));
        Ok(large::answer_reserved(answer.map_err(|error| refuse(&error))?, memory))
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<range_stream::Responses>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let server = Arc::clone(&self.server);
        let memory = Reservation::new(request.extensions());
        range_stream::open(server, &caller, request.into_inner(), memory).await.map(Response::new)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let put = request.into_inner();
        validate::put(&put).map_err(|error| refuse(&error))?;
        let written = self.write(&caller, |request| request.put = Some(put)).await;
        let Applied::Put(mut response) = written.map_err(|error| refuse(&error))? else {
            return Err(mismatch());
        };
        self.server.fill(&mut response.header);
        Ok(Response::new(response))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let mut memory = Reservation::new(request.extensions());
        let delete = request.into_inner();
        validate::delete_range(&delete).map_err(|error| refuse(&error))?;
        let ranges = deleted_range(&delete).into_iter().collect();
        self.reserve(&caller, ranges, &mut memory).await?;
        let written = self.write(&caller, |request| request.delete_range = Some(delete)).await;
        let Applied::DeleteRange(mut response) = written.map_err(|error| refuse(&error))? else {
            return Err(mismatch());
        };
        self.server.fill(&mut response.header);
        Ok(large::answer_reserved(response, memory))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let mut memory = Reservation::new(request.extensions());
        let txn = request.into_inner();
        validate::txn(&txn, &self.limits()).map_err(|error| refuse(&error))?;
        let version = self.server.version();
        let without_leases = keys_only::txn_omits_leases(version, &txn).then(|| txn.clone());
        let mut response = if validate::txn_is_read_only(&txn) {
            let started = self.server.now();
            let read = self.read_txn(&caller, txn, &mut memory).await;
            self.server.latencies().request(
                "ReadonlyTxn",
                read.is_ok(),
                self.server.since(started),
            );
            read.map_err(|error| refuse(&error))?
        } else {
            self.reserve(&caller, returned_ranges(&txn), &mut memory).await?;
            let written = self.write(&caller, |request| request.txn = Some(txn)).await;
            let Applied::Txn(response) = written.map_err(|error| refuse(&error))? else {
                return Err(mismatch());
            };
            response
        };
        if let Some(txn) = without_leases {
            keys_only::remove_txn_leases(version, &txn, &mut response);
        }
        self.server.fill(&mut response.header);
        Ok(large::answer_reserved(response, memory))
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        only_admin(&self.server, &caller).await?;
        let compaction = request.into_inner();
        let written = self.write(&caller, |request| request.compaction = Some(compaction)).await;
        let Applied::Compaction(mut response) = written.map_err(|error| refuse(&error))? else {
            return Err(mismatch());
        };
        if compaction.physical {
            self.server
                .compaction_finished(compaction.revision)
                .await
                .map_err(|error| refuse(&error))?;
        }
        self.server.fill(&mut response.header);
        Ok(Response::new(response))
    }
}
