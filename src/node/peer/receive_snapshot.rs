//! Receives a snapshot from a peer: first the message, then the database, which is streamed to
//! disk. Raft gets the message only once the file is durable under its final name.

use std::{io::Read, path::Path, sync::Arc, time::Duration};

use axum::body::Body;
use base::{ErrorChain, MemberId};
use bytes::Bytes;
use http::StatusCode;
use tokio::time::Instant;
use wire::raftpb::{self, MessageType};

use crate::{
    budget::{self, Buffer},
    codec::take_length_prefixed,
    events::Encoding,
    link::Shared,
    metrics::PeerCounters,
    refusal::Refusal,
    snapshot_directory::Load,
};

/// Receives one snapshot from a request body.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    mut body: Body,
    encoding: Encoding,
) -> Result<(), Refusal> {
    let started = Instant::now();
    let mut start = shared.posted.buffer();
    let message = read_message(&mut body, &mut start, shared.config.timeouts.read).await.map_err(
        |reason| {
            shared.counters(MemberId::default()).snapshot_receive.failures.add(1);
            let text = format!("failed to decode raft message ({reason})");
            Refusal::new(StatusCode::BAD_REQUEST, text)
        },
    )?;
    let from = MemberId::new(message.from);
    let counters = shared.counters(from);
    let result =
        take(shared, message, start.bytes.split().freeze(), body, encoding, &counters).await;
    match &result {
        Ok(()) => {
            counters.snapshot_receive.success.add(1);
            counters.snapshot_receive.duration.observe(started.elapsed());
        }
        Err(refusal) => {
            counters.snapshot_receive.failures.add(1);
            tracing::warn!(peer = %from, ?refusal, "refused a snapshot");
        }
    }
    result
}

/// Reads the leading message of a body. Any bytes after it remain in `start`.
pub(crate) async fn read_message(
    body: &mut Body,
    start: &mut Buffer<'_>,
    limit: Duration,
) -> Result<raftpb::Message, String> {
    loop {
        let taken = take_length_prefixed(&mut start.bytes)
            .map_err(|error| ErrorChain(&error).to_string())?;
        if let Some(message) = taken {
            return budget::decode(message);
        }
        if !start.fill(body, limit).await? {
            return Err("unexpected EOF".to_owned());
        }
    }
}

async fn take(
    shared: &Arc<Shared>,
    message: raftpb::Message,
    start: Bytes,
    body: Body,
    encoding: Encoding,
    counters: &PeerCounters,
) -> Result<(), Refusal> {
    check(shared, &message)?;
    let internal = |text: String| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text);
    let _in_flight = counters.snapshot_receive.in_flight.hold();
    let Ok(_permit) = shared.receiving.try_acquire() else {
        return Err(internal(
            "failed to save KV snapshot (too many snapshots are being received)".to_owned(),
        ));
    };
    let index = message.snapshot.metadata.index;
    tracing::info!(from = message.from, index, ?encoding, "receiving a snapshot");
    let events = Arc::clone(&shared.events);
    let load: Load =
        Box::new(move |rows: &mut dyn Read, db: &Path| events.load_rows(rows, index, db));
    let load = (encoding == Encoding::Rows).then_some(load);
    let (db, bytes) = shared
        .config
        .snapshots
        .save(index, start, body, shared.config.timeouts.read, load)
        .await
        .map_err(|reason| internal(format!("failed to save KV snapshot ({reason})")))?;
    counters.received_bytes.add(bytes);
    tracing::info!(from = message.from, index, bytes, "received a snapshot");
    shared.events.receive_snapshot(message, db).await.map_err(|error| {
        internal(format!("failed to process raft message ({})", ErrorChain(&error)))
    })
}

fn check(shared: &Shared, message: &raftpb::Message) -> Result<(), Refusal> {
    if message.r#type != i32::from(MessageType::MsgSnap) {
        return Err(Refusal::new(StatusCode::BAD_REQUEST, "wrong raft message type"));
    }
    if message.snapshot.metadata.index == 0 {
        let text = "failed to decode raft message (the snapshot has no index)";
        return Err(Refusal::new(StatusCode::BAD_REQUEST, text));
    }
    if shared.events.is_removed(MemberId::new(message.from)) {
        return Err(Refusal::removed_sender());
    }
    if message.to != shared.config.member.get() {
        let text = "failed to process raft message (it is for another member)";
        return Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text));
    }
    Ok(())
}
