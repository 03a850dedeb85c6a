//! Serves `GET /members/snapshot` to a member that has lost its key space but still has its log.
//! The response has the format of a leader's snapshot. Go etcd has no such endpoint. See
//! docs/internals/decisions/0027-a-lost-key-space-is-taken-from-another-member.md.

use std::sync::Arc;

use axum::{body::Body, response::Response};
use base::ErrorChain;
use http::{HeaderMap, StatusCode, header};
use wire::raftpb::{self, MessageType};

use crate::{Encoding, Inner, headers::sender_of, refusal::Refusal, send_snapshot::Transfer};

/// Responds with this member's applied state, whether or not it is the leader.
pub(crate) async fn run(inner: &Inner, headers: &HeaderMap) -> Result<Response, Refusal> {
    let shared = &inner.shared;
    let from = sender_of(headers);
    if shared.events.is_removed(from) {
        return Err(Refusal::removed_sender());
    }
    if inner.directory.load().peer(from).is_none() {
        return Err(Refusal::new(StatusCode::NOT_FOUND, "error sender not found"));
    }
    let Ok(permit) = Arc::clone(&shared.giving).try_acquire_owned() else {
        return Err(Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many snapshots are being sent",
        ));
    };
    let request = raftpb::Message {
        r#type: MessageType::MsgSnap.into(),
        from: shared.config.member.get(),
        to: from.get(),
        ..raftpb::Message::default()
    };
    let snapshot = shared.events.snapshot_for(request, Encoding::Bolt).await.map_err(|error| {
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, ErrorChain(&error).to_string())
    })?;
    let index = snapshot.message.snapshot.metadata.index;
    let Transfer { body, bytes, feeding, guard, .. } = Transfer::begin(&shared.runtime, snapshot);
    tracing::info!(peer = %from, index, bytes, "sending a snapshot to a member that has lost its key space");
    let cancel = shared.cancel.clone();
    shared.tasks.spawn(async move {
        if let Some(Err(error)) = cancel.run_until_cancelled(feeding).await {
            tracing::error!(%error, "failed to generate the snapshot file");
        }
        drop((guard, permit));
    });
    let mut response = Response::new(Body::new(body));
    if let Some(bytes) = bytes {
        response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    }
    Ok(response)
}
