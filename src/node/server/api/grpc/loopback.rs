//! In-process calls to this member's KV, Lease and Watch services, on behalf of a caller. Lock and
//! Election are built on them, so those services perform all checks, including permissions. etcd
//! likewise uses an internal client.

use axum::Router;
use bytes::Bytes;
use port::{
    CertifiedName,
    admission::{Account, census::Call},
};
use tokio_stream::StreamExt;
use tonic::{Extensions, Request, Status, Streaming, metadata::MetadataMap};
use wire::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, PutRequest,
        RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
        WatchRequest, WatchResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        lease_client::LeaseClient,
        range_request::{SortOrder, SortTarget},
        request_op,
        watch_client::WatchClient,
        watch_create_request::FilterType,
        watch_request::RequestUnion,
    },
    mvccpb::event::EventType,
};

use super::guard::{OnLearner, admit};
use crate::server::Server;

/// The metadata that identifies the caller, which is copied to the internal calls.
const PASSED_ON: [&str; 3] = ["token", "authorization", "grpcgateway-accept"];

/// TTL in seconds of the lease created for a call that names none. It is never renewed.
const SESSION_SECONDS: i64 = 60;

/// An in-process client with the credentials of one call.
#[derive(Debug, Clone)]
pub(super) struct Loopback {
    services: Router,
    metadata: MetadataMap,
    certified: Option<CertifiedName>,
    account: Option<Account>,
    counted: Option<Call>,
}

impl Loopback {
    /// Admits a call, and returns a client with its credentials.
    ///
    /// # Errors
    /// As [`admit`] for calls that a learner refuses.
    pub(super) fn admit<T>(
        server: &Server,
        services: &Router,
        call: &Request<T>,
    ) -> Result<Self, Status> {
        admit(server, call, OnLearner::Refuses)?;
        let mut metadata = MetadataMap::new();
        for name in PASSED_ON {
            if let Some(value) = call.metadata().get(name) {
                metadata.insert(name, value.clone());
            }
        }
        let certified = call.extensions().get::<CertifiedName>().cloned();
        Ok(Self {
            services: services.clone(),
            metadata,
            certified,
            counted: call.extensions().get().cloned(),
            account: call.extensions().get().cloned(),
        })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut extensions = Extensions::new();
        if let Some(name) = &self.certified {
            extensions.insert(name.clone());
        }
        if let Some(account) = &self.account {
            extensions.insert(account.clone());
        }
        if let Some(counted) = &self.counted {
            extensions.insert(counted.clone());
        }
        Request::from_parts(self.metadata.clone(), extensions, message)
    }

    fn kv(&self) -> KvClient<Router> {
        KvClient::new(self.services.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns `named`, or grants a new lease if it is 0.
    pub(super) async fn lease(&self, named: i64) -> Result<i64, Status> {
        if named != 0 {
            return Ok(named);
        }
        let grant = LeaseGrantRequest { ttl: SESSION_SECONDS, id: 0 };
        let mut client = LeaseClient::new(self.services.clone());
        let granted = client.lease_grant(self.request(grant)).await;
        Ok(granted.map_err(strip_etcd_code)?.into_inner().id)
    }

    pub(super) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        let answer = self.kv().range(self.request(range)).await;
        Ok(answer.map_err(strip_etcd_code)?.into_inner())
    }

    pub(super) async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let answer = self.kv().txn(self.request(txn)).await;
        Ok(answer.map_err(strip_etcd_code)?.into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let delete = DeleteRangeRequest { key, ..Default::default() };
        let answer = self.kv().delete_range(self.request(delete)).await;
        Ok(answer.map_err(strip_etcd_code)?.into_inner())
    }

    /// Starts a watch. Its creation response is skipped.
    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Result<Watching, Status> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client =
            WatchClient::new(self.services.clone()).max_decoding_message_size(usize::MAX);
        let replies = client.watch(self.request(tokio_stream::once(request))).await?.into_inner();
        Ok(Watching(replies))
    }

    /// Waits until no key under the prefix was created before `revision`.
    pub(super) async fn wait_for_turn(&self, prefix: &Bytes, revision: i64) -> Result<(), Status> {
        loop {
            let before = RangeRequest {
                sort_order: SortOrder::Descend.into(),
                max_create_revision: revision - 1,
                ..first(prefix)
            };
            let answer = self.range(before).await?;
            let Some(last) = answer.kvs.into_iter().next() else { return Ok(()) };
            let seen = answer.header.map_or(0, |header| header.revision);
            self.wait_for_delete(last.key, seen).await?;
        }
    }

    /// Waits until a key is deleted or its history is compacted. The caller must then read again.
    async fn wait_for_delete(&self, key: Bytes, start_revision: i64) -> Result<(), Status> {
        let filters = vec![FilterType::Noput.into()];
        let create = WatchCreateRequest { key, start_revision, filters, ..Default::default() };
        let mut watching = self.watch(create).await?;
        while let Some(reply) = watching.next().await? {
            if reply.events.iter().any(|event| event.r#type() == EventType::Delete) {
                break;
            }
        }
        Ok(())
    }

    /// Deletes a key if it was created at `revision`.
    pub(super) async fn withdraw(&self, key: Bytes, revision: i64) -> Result<TxnResponse, Status> {
        let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let success = vec![op(request_op::Request::RequestDeleteRange(delete))];
        let compare = vec![created_at(key, revision)];
        self.txn(TxnRequest { compare, success, failure: Vec::new() }).await
    }
}

/// The replies of one watch.
pub(super) struct Watching(Streaming<WatchResponse>);

impl Watching {
    /// Returns the next response, or `None` if the requested history was compacted.
    ///
    /// # Errors
    /// If the watch was refused or the stream ended.
    pub(super) async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            let Some(reply) = self.0.next().await.transpose()? else {
                return Err(Status::unknown("lost watcher waiting for delete"));
            };
            if reply.canceled && reply.compact_revision != 0 {
                return Ok(None);
            }
            if reply.canceled {
                return Err(Status::unknown(reply.cancel_reason));
            }
            if !reply.created {
                return Ok(Some(reply));
            }
        }
    }
}

/// A key that a call created to wait in a queue. Dropping it deletes the key, unless
/// [`QueueEntry::keep`] was called. This cleans up after a client that disconnects.
pub(super) struct QueueEntry {
    loopback: Loopback,
    key: Bytes,
    revision: i64,
    kept: bool,
}

impl QueueEntry {
    pub(super) fn new(loopback: &Loopback, key: Bytes, revision: i64) -> Self {
        Self { loopback: loopback.clone(), key, revision, kept: false }
    }

    pub(super) fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.kept {
            return;
        }
        let (loopback, key) = (self.loopback.clone(), std::mem::take(&mut self.key));
        let revision = self.revision;
        runtime.spawn(async move {
            if let Err(error) = loopback.withdraw(key, revision).await {
                tracing::warn!(%error, "could not delete an unused lock or election key; it remains until its lease expires");
            }
        });
    }
}

/// Strips the code from an etcd error, as etcd's internal client does.
fn strip_etcd_code(status: Status) -> Status {
    if status.message().starts_with("etcdserver: ") {
        return Status::unknown(status.message());
    }
    status
}

/// Returns the prefix of the keys of a lock or election.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a lease's key in a queue.
pub(super) fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Builds a request for the oldest key under the prefix.
pub(super) fn first(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Returns the range end for a prefix that ends with a slash.
pub(super) fn end_of(prefix: &[u8]) -> Bytes {
    let name = prefix.strip_suffix(b"/").unwrap_or(prefix);
    [name, b"0"].concat().into()
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(super) fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    op(request_op::Request::RequestPut(PutRequest { key, value, lease, ..Default::default() }))
}

pub(super) fn get(range: RangeRequest) -> RequestOp {
    op(request_op::Request::RequestRange(range))
}

/// Builds a comparison of a key's creation revision. Revision 0 means that the key does not exist.
pub(super) fn created_at(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_the_name_and_the_lease_as_go_prints_it() {
        let prefix = prefix(b"n\xff");
        assert_eq!(prefix, &b"n\xff/"[..]);
        assert_eq!(end_of(&prefix), &b"n\xff0"[..]);
        assert_eq!(key_of(&prefix, 0x1234_abcd), &b"n\xff/1234abcd"[..]);
        assert_eq!(key_of(b"/", -31), &b"/-1f"[..]);
        assert_eq!(key_of(b"/", i64::MIN), &b"/-8000000000000000"[..]);
    }

    #[test]
    fn etcds_errors_lose_their_code_and_others_keep_it() {
        let lost = strip_etcd_code(Status::not_found("etcdserver: requested lease not found"));
        assert_eq!(lost.code(), tonic::Code::Unknown);
        let kept = strip_etcd_code(Status::resource_exhausted("grpc: too large"));
        assert_eq!(kept.code(), tonic::Code::ResourceExhausted);
    }
}
