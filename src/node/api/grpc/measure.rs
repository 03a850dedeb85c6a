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
use port::messages::Messages;

use crate::server::{GrpcMetrics, Server};

/// The code of a call whose client left while it was being answered, as streams usually end.
const CANCELED: usize = 1;
/// The code of a call whose client left before any answer, as in etcd. Its alert rules take this one for a failure.
const UNKNOWN: usize = 2;

/// A call that is being counted, until it has its answer.
#[derive(Debug)]
pub(super) struct Measured(Option<End>);

impl Measured {
    /// Counts that a call begins, and the messages of its request.
    pub(super) fn begin(server: &Arc<Server>, request: Request) -> (Self, Request) {
        let Some(place) = GrpcMetrics::place(request.uri().path()) else {
            return (Self(None), request);
        };
        let version = request.headers().get("client-api-version");
        server.grpc().client(place, version.and_then(|version| version.to_str().ok()));
        if let Some(counts) = server.grpc().method(place) {
            counts.started.add(1);
        }
        let (server, started) = (Arc::clone(server), server.now());
        let request = request.map(|body| Counted::wrap(body, &server, place, Direction::Received));
        (Self(Some(End { server, place, started, if_dropped: UNKNOWN, told: false })), request)
    }

    /// Counts the messages of the answer, and how it ends.
    pub(super) fn answer(self, response: Response) -> Response {
        let Some(mut end) = self.0 else { return response };
        end.if_dropped = CANCELED;
        // An answer without a body tells its end in its head.
        if let Some(code) = code_of(response.headers()) {
            end.tell(code);
        }
        let (server, place) = (Arc::clone(&end.server), end.place);
        response.map(|body| Counted::wrap(body, &server, place, Direction::Sent { end }))
    }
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
    fn wrap(body: Body, server: &Arc<Server>, place: usize, direction: Direction) -> Body {
        let (server, messages) = (Arc::clone(server), Messages::default());
        Body::new(Self { body, server, place, direction, messages })
    }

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
