//! Turns a watch stream's outbox into the body of its response. The body is written in small chunks
//! from the shared events, so a stream needs little memory of its own and never occupies a worker
//! for long.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use base::limits;
use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use http_body::Frame;
use port::admission::{Charge, Reservation};
use tokio::task::{JoinHandle, coop};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use wire::etcdserverpb::{ResponseHeader, WatchResponse};

use super::{
    deferred::{self, Held},
    message::Outgoing,
};
use crate::{
    api::grpc::status::refuse,
    server::Server,
    watch::{End, Events, PAGE_BYTES_MAX, Reply, StreamHandle},
};

/// Responses that are ready together are sent in chunks of this size.
const CHUNK_BYTES: usize = 64 * 1024;
/// The watch ID of responses that concern no particular watcher.
const NO_WATCHER: i64 = -1;
/// etcd's cancel reason for a missing permission.
pub(super) const DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// The responses of one stream. Dropping it cancels the stream's watchers.
#[derive(Debug)]
pub(crate) struct Replies {
    server: Arc<Server>,
    stream: StreamHandle,
    reader: JoinHandle<()>,
    /// Stays empty. Each deferred response gets another like it.
    memory: Reservation,
    phase: Phase,
    /// Kept for the next reply, which often has the same events.
    held: Option<Held>,
    /// This stream's share of the events that it is sending.
    charge: Charge,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// The previous values of this reply are being read.
    Completing(Reply, AbortOnDropHandle<Result<Held, Status>>),
    /// The reply is kept so that the streams can count how many share its events.
    Sending(Reply, Outgoing),
    Ending(Status),
    Ended,
}

impl Replies {
    pub(super) fn new(
        server: Arc<Server>,
        stream: StreamHandle,
        reader: JoinHandle<()>,
        memory: Reservation,
    ) -> Self {
        let charge = Charge::new(memory.account());
        Self { server, stream, reader, memory, phase: Phase::Idle, held: None, charge }
    }

    fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..self.server.header() })
    }

    /// Builds a response without its events.
    fn head(&self, reply: &Reply) -> WatchResponse {
        let plain = |watch_id, revision| WatchResponse {
            header: self.header(revision),
            watch_id,
            ..Default::default()
        };
        match *reply {
            Reply::Created { watch_id, revision } => {
                WatchResponse { created: true, ..plain(watch_id, revision) }
            }
            Reply::Refused { reason, revision } => WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..plain(NO_WATCHER, revision)
            },
            Reply::Canceled { watch_id, revision } => {
                WatchResponse { canceled: true, ..plain(watch_id, revision) }
            }
            Reply::Denied { watch_id, revision } => WatchResponse {
                canceled: true,
                cancel_reason: DENIED.to_owned(),
                ..plain(watch_id, revision)
            },
            // etcd sends no revision here.
            Reply::Compacted { watch_id, compact_revision } => {
                WatchResponse { canceled: true, compact_revision, ..plain(watch_id, 0) }
            }
            Reply::Progress { watch_id, revision }
            | Reply::Events(Events { watch_id, revision, .. }) => plain(watch_id, revision),
        }
    }

    /// Starts to send a reply, or to read what it lacks.
    fn start(&mut self, reply: Reply) -> Phase {
        let started = self.server.now();
        let events = if let Reply::Events(events) = &reply { Some(events) } else { None };
        let content = events.map(|events| &events.content);
        self.held.take_if(|held| content.is_none_or(|it| !Arc::ptr_eq(it, &held.content)));
        let encoded = match (&self.held, content) {
            (Some(held), _) => held.completed.encoded.clone(),
            (None, Some(content)) if content.deferred.is_some() => {
                let (server, content) = (Arc::clone(&self.server), Arc::clone(content));
                let task =
                    tokio::spawn(deferred::complete(server, content, self.memory.for_events()));
                return Phase::Completing(reply, AbortOnDropHandle::new(task));
            }
            (None, content) => content.map_or_default(|it| it.encoded.clone()),
        };
        let limit = self.server.config().max_request_bytes + limits::GRPC_OVERHEAD_BYTES;
        let limit = events.is_some_and(|events| events.fragment).then_some(limit);
        let outgoing = Outgoing::new(self.head(&reply), encoded, limit);
        let count = content.map_or(0, |content| content.count);
        self.server.latencies().watch_response(count, self.server.since(started));
        Phase::Sending(reply, outgoing)
    }

    fn poll_end(&self, context: &Context<'_>) -> Poll<Phase> {
        self.stream.outbox.poll_end(context).map(|end| match end {
            End::Api(error) => Phase::Ending(refuse(&error)),
            End::Status(status) => Phase::Ending(status),
        })
    }

    /// Adds responses to `chunk` until it is full or the stream ends.
    fn poll_fill(&mut self, context: &mut Context<'_>, chunk: &mut Vec<u8>) -> Poll<()> {
        while chunk.len() < CHUNK_BYTES {
            self.phase = match &mut self.phase {
                // The gateway asks for the next chunk only when it has converted and sent this one.
                Phase::Idle if self.held.is_some() && !chunk.is_empty() => break,
                Phase::Idle => match self.stream.outbox.pop(context) {
                    Poll::Ready(Some((reply, freed))) => {
                        if freed {
                            self.server.watches().resume(&self.stream);
                        }
                        self.start(reply)
                    }
                    Poll::Ready(None) => ready!(self.poll_end(context)),
                    Poll::Pending => {
                        self.held = None;
                        return Poll::Pending;
                    }
                },
                Phase::Completing(reply, task) => match task.poll_unpin(context) {
                    Poll::Ready(Ok(Ok(held))) => {
                        self.held = Some(held);
                        let reply = reply.clone();
                        self.start(reply)
                    }
                    Poll::Ready(Ok(Err(status))) => Phase::Ending(status),
                    Poll::Ready(Err(error)) => Phase::Ending(Status::internal(error.to_string())),
                    Poll::Pending => ready!(self.poll_end(context)),
                },
                Phase::Sending(_, outgoing) => {
                    if !outgoing.write(chunk, CHUNK_BYTES - chunk.len()) {
                        continue;
                    }
                    Phase::Idle
                }
                Phase::Ending(_) | Phase::Ended => break,
            };
        }
        Poll::Ready(())
    }

    /// The memory to charge for the current reply. The streams divide that of a large revision.
    fn share(&self) -> usize {
        let (Phase::Completing(Reply::Events(Events { content, .. }), _)
        | Phase::Sending(Reply::Events(Events { content, .. }), _)) = &self.phase
        else {
            return 0;
        };
        let bytes = content.encoded.len();
        if bytes > PAGE_BYTES_MAX { bytes / Arc::strong_count(content) } else { bytes }
    }
}

impl http_body::Body for Replies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let budget = ready!(coop::poll_proceed(context));
        let (this, mut chunk) = (self.get_mut(), Vec::new());
        let filled = this.poll_fill(context, &mut chunk);
        this.charge.set(this.share());
        if !chunk.is_empty() {
            budget.made_progress();
            if let Some(delivery) = this.held.as_ref().and_then(|held| held.delivery.as_ref()) {
                delivery.advance(chunk.len());
            }
            return Poll::Ready(Some(Ok(Frame::data(chunk.into_boxed_slice().into()))));
        }
        ready!(filled);
        let Phase::Ending(status) = std::mem::replace(&mut this.phase, Phase::Ended) else {
            return Poll::Ready(None);
        };
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.reader.abort();
        self.server.watches().close(&self.stream);
    }
}
