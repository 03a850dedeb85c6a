//! What Lock and Election are made of: calls of this member's own KV, Lease and Watch services in the caller's name,
//! without a connection. So every check, of permissions too, is theirs. As etcd, whose two services go through a client
//! of their own.

use axum::Router;
use bytes::Bytes;
use port::{CertifiedName, admission::Account};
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

/// What a call says of who makes it: that goes along with the calls made for it.
const PASSED_ON: [&str; 3] = ["token", "authorization", "grpcgateway-accept"];

/// Life of a lease made for a call that names none, in seconds. Nobody renews it.
const SESSION_SECONDS: i64 = 60;

/// Calls in the name of whoever made a call.
#[derive(Debug, Clone)]
pub(super) struct Loopback {
    services: Router,
    metadata: MetadataMap,
    certified: Option<CertifiedName>,
    account: Option<Account>,
}

impl Loopback {
    /// Lets a call in, and makes others for whoever made it.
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
        Request::from_parts(self.metadata.clone(), extensions, message)
    }

    fn kv(&self) -> KvClient<Router> {
        KvClient::new(self.services.clone()).max_decoding_message_size(usize::MAX)
    }

    /// The lease that a call names, or a new one.
    pub(super) async fn lease(&self, named: i64) -> Result<i64, Status> {
        if named != 0 {
            return Ok(named);
        }
        let grant = LeaseGrantRequest { ttl: SESSION_SECONDS, id: 0 };
        let mut client = LeaseClient::new(self.services.clone());
        let granted = client.lease_grant(self.request(grant)).await;
        Ok(granted.map_err(as_a_client_says)?.into_inner().id)
    }

    pub(super) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        let answer = self.kv().range(self.request(range)).await;
        Ok(answer.map_err(as_a_client_says)?.into_inner())
    }

    pub(super) async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let answer = self.kv().txn(self.request(txn)).await;
        Ok(answer.map_err(as_a_client_says)?.into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let delete = DeleteRangeRequest { key, ..Default::default() };
        let answer = self.kv().delete_range(self.request(delete)).await;
        Ok(answer.map_err(as_a_client_says)?.into_inner())
    }

    /// Watches; the first reply, which says that the watch is there, is not among them.
    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Result<Watching, Status> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client =
            WatchClient::new(self.services.clone()).max_decoding_message_size(usize::MAX);
        let replies = client.watch(self.request(tokio_stream::once(request))).await?.into_inner();
        Ok(Watching(replies))
    }

    /// Waits until nothing of the prefix is left that was created before the revision.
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

    /// Waits until a key is deleted, or its history is: then one has to look again.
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

    /// Takes a key away if it is still the one that was created at this revision.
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
    /// The next reply; none if the history that is wanted is gone.
    ///
    /// # Errors
    /// The watch was refused, or the stream ended.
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

/// A place in the queue: a key that a call made. Unless it is [`kept`](Place::keep) it is given up when this is dropped,
/// which is also what happens when the client has gone.
pub(super) struct Place {
    loopback: Loopback,
    key: Bytes,
    revision: i64,
    kept: bool,
}

impl Place {
    pub(super) fn new(loopback: &Loopback, key: Bytes, revision: i64) -> Self {
        Self { loopback: loopback.clone(), key, revision, kept: false }
    }

    pub(super) fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.kept {
            return;
        }
        let (loopback, key) = (self.loopback.clone(), std::mem::take(&mut self.key));
        let revision = self.revision;
        runtime.spawn(async move {
            if let Err(error) = loopback.withdraw(key, revision).await {
                tracing::warn!(%error, "could not delete an unused lock or election key; it stays until its lease ends");
            }
        });
    }
}

/// What etcd's own client makes of etcd's errors: the text without the code.
fn as_a_client_says(status: Status) -> Status {
    if status.message().starts_with("etcdserver: ") {
        return Status::unknown(status.message());
    }
    status
}

/// The keys of a lock or an election lie below its name.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key of a lease in a queue.
pub(super) fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Reads the key of the prefix that was created first.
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

/// The end of the keys with a prefix, which ends with a slash.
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

/// Whether the key is the one that was created at this revision; 0: that there is none.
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
        let lost = as_a_client_says(Status::not_found("etcdserver: requested lease not found"));
        assert_eq!(lost.code(), tonic::Code::Unknown);
        let kept = as_a_client_says(Status::resource_exhausted("grpc: too large"));
        assert_eq!(kept.code(), tonic::Code::ResourceExhausted);
    }
}
