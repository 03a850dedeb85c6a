//! Refuses a write transaction with an invalid or forbidden range before it is logged. Members of
//! etcd 3.5 and 3.6 that have no waiting client skip such a range, and would apply the writes.
//!
//! Also reserves memory for the ranges that a write returns, because the applier cannot wait.

use std::sync::Arc;

use port::admission::Reservation;
use state::{ApiError, Identity};
use wire::etcdserverpb::{InternalRaftRequest, RangeRequest, TxnRequest, request_op::Request};

use super::Server;
use crate::auth::Credentials;

impl Server {
    /// Reserves memory for those of a write's `ranges` that the caller may read. Refusing the
    /// others is left to the write itself.
    ///
    /// # Errors
    /// As [`Server::reserve`].
    pub(crate) async fn reserve_for_write(
        &self,
        caller: &Credentials,
        mut ranges: Vec<RangeRequest>,
        memory: &mut Reservation,
    ) -> Result<(), ApiError> {
        let Ok(who) = self.identify(caller).await else { return Ok(()) };
        ranges.retain(|it| self.auth().may_range(who.as_ref(), &it.key, &it.range_end).is_ok());
        self.reserve(ranges, memory).await
    }

    /// Whether a range of either branch would fail in this member's current state.
    pub(crate) fn has_failing_range(&self, who: Option<&Identity>, txn: &TxnRequest) -> bool {
        let fails = |range: &RangeRequest| {
            let is_stored = (self.kv.compacted()..=self.kv.revision()).contains(&range.revision);
            range.revision != 0 && !is_stored
                || self.auth().may_range(who, &range.key, &range.range_end).is_err()
        };
        let mut ops = txn.success.iter().chain(&txn.failure);
        ops.any(|op| matches!(&op.request, Some(Request::RequestRange(range)) if fails(range)))
    }

    /// Runs the state machine's checks after a linearizable read.
    ///
    /// # Errors
    /// The error that applying the transaction would give; as [`Server::linearizable_read`].
    pub(crate) async fn check_txn(
        self: &Arc<Self>,
        who: Option<&Identity>,
        txn: TxnRequest,
    ) -> Result<(), ApiError> {
        self.linearizable_read().await?;
        let request = InternalRaftRequest { txn: Some(txn.clone()), ..Default::default() };
        self.alarms.forbid(&request).map_or(Ok(()), Err)?;
        self.auth()
            .may_txn(who, &txn, &self.lessor)
            .inspect_err(|error| self.log_denial("Txn", who, error))?;
        let server = Arc::clone(self);
        let check =
            move || server.kv.check_txn(&txn, &server.lessor, server.membership.cluster_release());
        tokio::task::spawn_blocking(check).await.map_err(|_stopping| ApiError::Stopped)?
    }
}
