//! The Lock service. The oldest key under the lock's name belongs to the holder, and each waiter
//! waits for the keys before its own. See docs/internals/etcd-behaviour.md, "Locks and elections".

use std::sync::Arc;

use axum::Router;
use tonic::{Request, Response, Status};
use wire::{
    etcdserverpb::{RangeRequest, TxnRequest, TxnResponse, response_op},
    mvccpb::KeyValue,
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock},
};

use super::loopback::{Loopback, QueueEntry, created_at, first, get, key_of, prefix, put};
use crate::server::Server;

/// Implements locks on top of the member's KV, Lease and Watch services.
#[derive(Debug)]
pub(super) struct LockService {
    server: Arc<Server>,
    services: Router,
}

impl LockService {
    pub(super) fn new(server: Arc<Server>, services: Router) -> Self {
        Self { server, services }
    }
}

/// Returns the first key read by the operation at `position` in a transaction.
pub(super) fn read_at(answer: &TxnResponse, position: usize) -> Option<&KeyValue> {
    match answer.responses.get(position)?.response.as_ref()? {
        response_op::Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let LockRequest { name, lease } = request.into_inner();
        let lease = loopback.lease(lease).await?;
        let prefix = prefix(&name);
        let key = key_of(&prefix, lease);
        let own = RangeRequest { key: key.clone(), ..Default::default() };
        let enter = TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: vec![put(key.clone(), "".into(), lease), get(first(&prefix))],
            // A caller that already holds the lock, or waits for it, keeps its key.
            failure: vec![get(own.clone()), get(first(&prefix))],
        };
        let answer = loopback.txn(enter).await?;
        let mut revision = answer.header.map_or(0, |header| header.revision);
        if !answer.succeeded {
            revision = read_at(&answer, 0).map_or(revision, |kv| kv.create_revision);
        }
        let entry = QueueEntry::new(&loopback, key.clone(), revision);
        if read_at(&answer, 1).is_none_or(|oldest| oldest.create_revision == revision) {
            entry.keep();
            return Ok(Response::new(LockResponse { header: answer.header, key }));
        }
        loopback.wait_for_turn(&prefix, revision).await?;
        // The lease may have expired during the wait.
        let answer = loopback.range(own).await?;
        if answer.kvs.is_empty() {
            return Err(Status::unknown("mutex: session is expired"));
        }
        entry.keep();
        Ok(Response::new(LockResponse { header: answer.header, key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let loopback = Loopback::admit(&self.server, &self.services, &request)?;
        let deleted = loopback.delete(request.into_inner().key).await?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}
