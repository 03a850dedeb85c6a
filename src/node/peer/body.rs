//! HTTP bodies that are streamed between peers.

use std::{io, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio_stream::wrappers::ReceiverStream;

/// The body of a snapshot transfer.
pub(crate) type SnapshotBody = StreamBody<ReceiverStream<Result<Frame<Bytes>, io::Error>>>;

/// Returns the next chunk of a body, or `None` at its end. Fails if nothing arrives within `limit`.
pub(crate) async fn next_chunk(body: &mut Body, limit: Duration) -> Result<Option<Bytes>, String> {
    loop {
        let frame = tokio::time::timeout(limit, body.frame()).await;
        match frame {
            Err(_elapsed) => return Err(format!("no data received for {limit:?}")),
            Ok(None) => return Ok(None),
            Ok(Some(Err(error))) => return Err(error.to_string()),
            Ok(Some(Ok(frame))) => {
                if let Ok(chunk) = frame.into_data() {
                    return Ok(Some(chunk));
                }
            }
        }
    }
}
