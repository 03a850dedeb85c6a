//! Follows who leads an election and what it proclaims. Not every value of the past is told, but always the newest.

use bytes::Bytes;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use wire::{
    etcdserverpb::{ResponseHeader, WatchCreateRequest},
    mvccpb::{KeyValue, event::EventType},
    v3electionpb::LeaderResponse,
};

use crate::api::grpc::loopback::{Loopback, end_of, first};

type Told = Sender<Result<LeaderResponse, Status>>;

/// Tells until something fails; that is returned. Whoever calls looks whether anybody still listens.
pub(super) async fn run(loopback: &Loopback, prefix: &Bytes, told: &Told) -> Status {
    loop {
        if let Err(end) = follow_one(loopback, prefix, told).await {
            return end;
        }
    }
}

/// One leader, from the look at who leads to its end.
async fn follow_one(loopback: &Loopback, prefix: &Bytes, told: &Told) -> Result<(), Status> {
    let answer = loopback.range(first(prefix)).await?;
    let found = match answer.kvs.into_iter().next() {
        Some(kv) => Some((answer.header, kv)),
        None => first_put(loopback, prefix, answer.header).await?,
    };
    // None: the history is gone, so look again.
    let Some((header, kv)) = found else { return Ok(()) };
    let (key, seen) = (kv.key.clone(), header.map_or(0, |header| header.revision));
    tell(told, header, kv).await;
    let start_revision = seen + 1;
    let mut watching =
        loopback.watch(WatchCreateRequest { key, start_revision, ..Default::default() }).await?;
    while let Some(reply) = watching.next().await? {
        for event in reply.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            if let Some(kv) = event.kv {
                tell(told, reply.header, kv).await;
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

async fn tell(told: &Told, header: Option<ResponseHeader>, kv: KeyValue) {
    // Nobody listens any more: whoever runs this ends it.
    drop(told.send(Ok(LeaderResponse { header, kv: Some(kv) })).await);
}
