//! Counts gRPC calls, their messages and how they ended, on their way through the client port.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use axum::{body::Body, extract::Request, http::HeaderMap, response::Response};
use bytes::Bytes;
use http_body::Frame;

use super::messages::Messages;
use crate::server::{GrpcMetrics, Server};

/// The code of a call whose client left while it was being answered, as streams usually end.
const CANCELED: usize = 1;
/// The code of a call whose client left before any answer, as in etcd. Its alert rules take this one for a failure.
const UNKNOWN: usize = 2;

/// Counts one call.
pub(super) async fn measure(
    server: &Arc<Server>,
    request: Request,
    answer: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    let Some(place) = GrpcMetrics::place(request.uri().path()) else {
        return answer(request).await;
    };
    let version = request.headers().get("client-api-version");
    server.grpc().client(place, version.and_then(|version| version.to_str().ok()));
    if let Some(counts) = server.grpc().method(place) {
        counts.started.add(1);
    }
    let started = server.now();
    let counted = |body, direction| {
        let (server, messages) = (Arc::clone(server), Messages::default());
        Body::new(Counted { body, server, place, direction, messages })
    };
    let mut end =
        End { server: Arc::clone(server), place, started, if_dropped: UNKNOWN, told: false };
    let response = answer(request.map(|body| counted(body, Direction::Received))).await;
    end.if_dropped = CANCELED;
    // An answer without a body tells its end in its head.
    if let Some(code) = code_of(response.headers()) {
        end.tell(code);
    }
    response.map(|body| counted(body, Direction::Sent { end }))
}

fn code_of(headers: &HeaderMap) -> Option<usize> {
    headers.get("grpc-status")?.to_str().ok()?.parse().ok()
}

#[derive(Debug)]
enum Direction {
    Received,
    Sent { end: End },
}

/// Tells the end of a call once; at the latest when its answer is dropped.
#[derive(Debug)]
struct End {
    server: Arc<Server>,
    place: usize,
    started: Instant,
    /// The code that is told if no other was.
    if_dropped: usize,
    told: bool,
}

impl End {
    fn tell(&mut self, code: usize) {
        if std::mem::replace(&mut self.told, true) {
            return;
        }
        let took = self.server.now().saturating_duration_since(self.started);
        if let Some(counts) = self.server.grpc().method(self.place) {
            counts.handled(code, took);
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.tell(self.if_dropped);
    }
}

/// A body whose messages are counted.
#[derive(Debug)]
struct Counted {
    body: Body,
    server: Arc<Server>,
    place: usize,
    direction: Direction,
    messages: Messages,
}

impl Counted {
    fn count(&mut self, piece: &[u8]) {
        let (messages, bytes) = self.messages.take(piece);
        let grpc = self.server.grpc();
        let Some(counts) = grpc.method(self.place) else { return };
        match self.direction {
            Direction::Received => {
                counts.messages_received.add(messages);
                grpc.received_bytes.add(bytes);
            }
            Direction::Sent { .. } => {
                counts.messages_sent.add(messages);
                grpc.sent_bytes.add(bytes);
            }
        }
    }
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            if let Some(piece) = frame.data_ref() {
                this.count(piece);
            }
            if let (Some(trailers), Direction::Sent { end }) =
                (frame.trailers_ref(), &mut this.direction)
                && let Some(code) = code_of(trailers)
            {
                end.tell(code);
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
