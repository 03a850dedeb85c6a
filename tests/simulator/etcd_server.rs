//! Serves the model of etcd over gRPC, so that the agents use their real client. Also stands in for
//! the test member of a verification.

use std::{borrow::Cow, future::ready, io, path::Path};

use disk::Disk;
use futures::{StreamExt as _, stream};
use host::Restored;
use hyper::{body::Incoming, http};
use prost::Message;
use tonic::{Request, Response, Status, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::service_fn;
use verdict::StoreFacts;
use wire::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, HashKvRequest, HashKvResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};

use super::{
    storage::keys::{KeySpace, Row},
    world::{SharedWorld, World, delay},
};

const CHUNK_BYTES: usize = 32 << 10;

/// One member as its clients see it.
struct Member<'a> {
    keys: Cow<'a, KeySpace>,
    header: Option<ResponseHeader>,
    leader: u64,
}

impl<'a> Member<'a> {
    fn of(world: &'a World, index: usize) -> Result<Self, Status> {
        let etcd =
            world.serving(index).ok_or_else(|| Status::unavailable("etcdserver: no leader"))?;
        let disk = &world.nodes[index].disk;
        let data = disk.member.expect("a serving node has data");
        let keys = match disk.corrupt_since.filter(|(member, _)| *member == data.member) {
            Some((_, since)) => Cow::Owned(etcd.keys.corrupted(since)),
            None => Cow::Borrowed(&etcd.keys),
        };
        let (cluster_id, member_id) = (data.cluster.get(), data.member.get());
        let header =
            Some(ResponseHeader { cluster_id, member_id, revision: keys.revision, raft_term: 1 });
        Ok(Self { keys, header, leader: etcd.leader.map_or(0, base::MemberId::get) })
    }

    fn readable(&self, revision: i64) -> Result<i64, Status> {
        let refused =
            |why| Err(Status::out_of_range(format!("etcdserver: mvcc: required revision {why}")));
        match revision {
            ..=0 => Ok(self.keys.revision),
            _ if revision < self.keys.compacted => refused("has been compacted"),
            _ if revision > self.keys.revision => refused("is a future revision"),
            _ => Ok(revision),
        }
    }
}

/// Answers one call to the member on a host.
pub(super) async fn answer(
    world: SharedWorld,
    index: usize,
    request: http::Request<Incoming>,
) -> http::Response<Body> {
    delay(&world, 1..20).await;
    let call = Call { world, index, request };
    match call.request.uri().path().rsplit('/').next().unwrap_or_default() {
        "Range" => call.unary(range).await,
        "Status" => call.unary(status).await,
        "HashKV" => call.unary(hash).await,
        "LeaseTimeToLive" => call.unary(lease).await,
        "AuthStatus" => {
            call.unary(|_, _: AuthStatusRequest| Ok(AuthStatusResponse::default())).await
        }
        "Snapshot" => call.streaming(snapshot).await,
        "Watch" => call.streaming(watch).await,
        other => Status::unimplemented(other).into_http(),
    }
}

type Responses<T> = stream::BoxStream<'static, Result<T, Status>>;

struct Call {
    world: SharedWorld,
    index: usize,
    request: http::Request<Incoming>,
}

impl Call {
    async fn unary<Q: Message + Default + 'static, A: Message + 'static>(
        self,
        handler: fn(&Member<'_>, Q) -> Result<A, Status>,
    ) -> http::Response<Body> {
        let service = service_fn(|request: Request<Q>| {
            let world = self.world.lock();
            ready(
                Member::of(&world, self.index)
                    .and_then(|it| handler(&it, request.into_inner()))
                    .map(Response::new),
            )
        });
        Grpc::new(ProstCodec::<A, Q>::default()).unary(service, self.request).await
    }

    async fn streaming<Q: Message + Default + 'static, A: Message + 'static>(
        self,
        handler: fn(&SharedWorld, usize, Q) -> Result<Responses<A>, Status>,
    ) -> http::Response<Body> {
        let service = service_fn(|request: Request<Q>| {
            ready(handler(&self.world, self.index, request.into_inner()).map(Response::new))
        });
        Grpc::new(ProstCodec::<A, Q>::default()).server_streaming(service, self.request).await
    }
}

/// The agents only count keys, or read one that does not exist.
fn range(
    member: &Member<'_>,
    RangeRequest { revision, range_end, .. }: RangeRequest,
) -> Result<RangeResponse, Status> {
    let revision = member.readable(revision)?;
    let count = if range_end.is_empty() { 0 } else { member.keys.content_at(revision).len() };
    Ok(RangeResponse {
        header: member.header,
        count: count.try_into().unwrap_or(i64::MAX),
        ..RangeResponse::default()
    })
}

fn status(member: &Member<'_>, _: StatusRequest) -> Result<StatusResponse, Status> {
    Ok(StatusResponse {
        header: member.header,
        version: "3.6.0".to_owned(),
        leader: member.leader,
        ..StatusResponse::default()
    })
}

fn hash(member: &Member<'_>, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let found = member.keys.hash(member.readable(request.revision)?, member.keys.compacted);
    Ok(HashKvResponse {
        header: member.header,
        hash: found.hash,
        compact_revision: found.compact_revision,
        ..HashKvResponse::default()
    })
}

fn lease(
    member: &Member<'_>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let granted_ttl = member.keys.leases.get(&request.id).copied().unwrap_or(0);
    Ok(LeaseTimeToLiveResponse { header: member.header, granted_ttl, ..Default::default() })
}

fn snapshot(
    world: &SharedWorld,
    index: usize,
    _: SnapshotRequest,
) -> Result<Responses<SnapshotResponse>, Status> {
    let mut file = Member::of(&world.lock(), index)?.keys.snapshot();
    let chunks = std::iter::from_fn(move || {
        let blob = file.split_to(CHUNK_BYTES.min(file.len()));
        (!blob.is_empty()).then(|| SnapshotResponse {
            blob,
            remaining_bytes: file.len() as u64,
            ..Default::default()
        })
    });
    let world = world.clone();
    let sent = stream::iter(chunks).then(move |chunk| {
        let world = world.clone();
        async move {
            delay(&world, 1..300).await;
            Ok(chunk)
        }
    });
    Ok(sent.boxed())
}

/// As in etcd, only a watch that has not caught up can miss a compacted revision.
fn watch(
    world: &SharedWorld,
    index: usize,
    WatchRequest { request_union }: WatchRequest,
) -> Result<Responses<WatchResponse>, Status> {
    let Some(RequestUnion::CreateRequest(create)) = request_union else {
        panic!("no watch is created")
    };
    let written = world.lock().storage().written.subscribe();
    let compacted = Member::of(&world.lock(), index)?.keys.compacted;
    let created = stream::once(ready(Ok(WatchResponse { created: true, ..Default::default() })));
    if create.start_revision < compacted {
        let ended =
            WatchResponse { compact_revision: compacted, canceled: true, ..Default::default() };
        return Ok(created.chain(stream::once(ready(Ok(ended)))).chain(stream::pending()).boxed());
    }
    let state = (world.clone(), written, create.start_revision);
    let events = stream::unfold(state, move |(world, mut written, next)| async move {
        loop {
            delay(&world, 1..200).await;
            written.borrow_and_update();
            let response =
                Member::of(&world.lock(), index).ok().map(|Member { keys, header, .. }| {
                    let rows = keys.stored(keys.revision, compacted);
                    let events = rows
                        .iter()
                        .filter(|it| it.pair.mod_revision >= next)
                        .map(Row::event)
                        .collect();
                    (WatchResponse { header, events, ..Default::default() }, keys.revision + 1)
                });
            match response {
                Some((response, next)) if !response.events.is_empty() => {
                    return Some((Ok(response), (world, written, next)));
                }
                Some(_) => written.changed().await.ok()?,
                None => delay(&world, 200..400).await,
            }
        }
    });
    Ok(created.chain(events).boxed())
}

/// What a test member would report.
pub(super) fn test_member(
    disk: &dyn Disk,
    snapshot: &Path,
    revision: i64,
    compacted: i64,
) -> io::Result<Restored> {
    let keys = KeySpace::read(disk, snapshot)?;
    let store = StoreFacts {
        revision: keys.revision,
        key_rows: keys.rows.len() as u64,
        leases: keys.leases.len() as u64,
    };
    let read = (
        keys.content_at(revision).len() as u64,
        keys.hash(revision, keys.compacted.max(compacted)),
    );
    Ok(Restored { store, keys: Ok(read), v2: Default::default() })
}
