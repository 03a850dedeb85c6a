//! Streams an election's leader and its value. Older values may be skipped, but the newest is
//! always sent.

use bytes::Bytes;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use wire::{
    etcdserverpb::{ResponseHeader, WatchCreateRequest},
    mvccpb::{KeyValue, event::EventType},
    v3electionpb::LeaderResponse,
};

use crate::api::grpc::loopback::{Loopback, end_of, first};

type Observer = Sender<Result<LeaderResponse, Status>>;

/// Sends updates until a call fails, and returns that error. The caller must cancel this when the
/// client disconnects.
pub(super) async fn run(loopback: &Loopback, prefix: &Bytes, observer: &Observer) -> Status {
    loop {
        if let Err(end) = follow_one(loopback, prefix, observer).await {
            return end;
        }
    }
}

/// Follows one leader until its key is deleted.
async fn follow_one(
    loopback: &Loopback,
    prefix: &Bytes,
    observer: &Observer,
) -> Result<(), Status> {
    let answer = loopback.range(first(prefix)).await?;
    let found = match answer.kvs.into_iter().next() {
        Some(kv) => Some((answer.header, kv)),
        None => first_put(loopback, prefix, answer.header).await?,
    };
    // The history was compacted, so start over.
    let Some((header, kv)) = found else { return Ok(()) };
    let (key, seen) = (kv.key.clone(), header.map_or(0, |header| header.revision));
    send(observer, header, kv).await;
    let start_revision = seen + 1;
    let mut watching =
        loopback.watch(WatchCreateRequest { key, start_revision, ..Default::default() }).await?;
    while let Some(reply) = watching.next().await? {
        for event in reply.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            if let Some(kv) = event.kv {
                send(observer, reply.header, kv).await;
            }
        }
    }
    Ok(())
}

/// Waits for the first candidate. The header's revision is that of its put.
async fn first_put(
    loopback: &Loopback,
    prefix: &Bytes,
    header: Option<ResponseHeader>,
) -> Result<Option<(Option<ResponseHeader>, KeyValue)>, Status> {
    let create = WatchCreateRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        start_revision: header.map_or(0, |header| header.revision),
        ..Default::default()
    };
    let mut watching = loopback.watch(create).await?;
    while let Some(reply) = watching.next().await? {
        let mut puts = reply.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        if let Some(kv) = puts.next().and_then(|event| event.kv) {
            let revision = kv.mod_revision;
            return Ok(Some((
                reply.header.map(|header| ResponseHeader { revision, ..header }),
                kv,
            )));
        }
    }
    Ok(None)
}

async fn send(observer: &Observer, header: Option<ResponseHeader>, kv: KeyValue) {
    // If the client has disconnected, the caller cancels this task.
    drop(observer.send(Ok(LeaderResponse { header, kv: Some(kv) })).await);
}
