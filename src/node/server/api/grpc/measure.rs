//! Records the gRPC metrics of the client port: calls, messages and status codes. Also counts
//! the traffic of each client, and logs slow calls.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, header::USER_AGENT},
    response::Response,
};
use base::versions::NodeVersion;
use bytes::Bytes;
use http_body::Frame;
use port::{
    admission::{
        Account,
        census::{Call, Traffic},
    },
    messages::Messages,
};
use wire::etcdserverpb::AuthenticateRequest;

use crate::server::{GrpcMetrics, Server};

/// The code for a call whose client disconnected during the response, which is how streams usually
/// end.
const CANCELED: usize = 1;
/// The code for a call whose client disconnected before any response, as in etcd 3.5. etcd's
/// alert rules count it as a failure.
const UNKNOWN: usize = 2;
/// The start of the manager's user agent. It only labels a client, and grants nothing.
const MANAGER: &[u8] = b"etcd-manager ";

/// Tracks a call until its response starts.
#[derive(Debug)]
pub(super) struct Measured(Option<End>);

impl Measured {
    /// Counts the start of a call, and wraps its body to count request messages.
    pub(super) fn begin(server: &Arc<Server>, mut request: Request) -> (Self, Request) {
        let Some(index) = GrpcMetrics::index(request.uri().path()) else {
            return (Self(None), request);
        };
        let version = request.headers().get("client-api-version");
        server.grpc().client(index, version.and_then(|version| version.to_str().ok()));
        if let Some(counts) = server.grpc().method(index) {
            counts.started.add(1);
        }
        let if_dropped = if server.version() >= NodeVersion::V3_6 { CANCELED } else { UNKNOWN };
        let (server, started) = (Arc::clone(server), server.now());
        let program = request.headers().get(USER_AGENT);
        let is_manager = program.is_some_and(|it| it.as_bytes().starts_with(MANAGER));
        let call =
            request.extensions().get::<Account>().map(|it| Call::new(it.clone(), is_manager));
        if let Some(call) = &call {
            request.extensions_mut().insert(call.clone());
        }
        let direction = Direction::Received { call: call.clone() };
        let request = request.map(|body| Counted::wrap(body, &server, index, direction));
        (Self(Some(End { server, index, call, started, if_dropped, is_recorded: false })), request)
    }

    /// Wraps a response to count its messages and record its status.
    pub(super) fn answer(self, response: Response) -> Response {
        let Some(mut end) = self.0 else { return response };
        end.if_dropped = CANCELED;
        // A response without a body has its status in the headers.
        if let Some(code) = code_of(response.headers()) {
            end.record(code);
        }
        let (server, index) = (Arc::clone(&end.server), end.index);
        response.map(|body| Counted::wrap(body, &server, index, Direction::Sent { end }))
    }
}

/// Counts a login for the user that it names. An unknown name is ignored: it may be a mistyped
/// password, and anyone could fill the list with such names.
pub(super) fn name_login(server: &Server, login: &tonic::Request<AuthenticateRequest>) {
    let name = &login.get_ref().name;
    if let Some(call) = login.extensions().get::<Call>()
        && server.auth().password_of(name).is_ok()
    {
        call.identify(name.as_bytes());
    }
}

fn code_of(headers: &HeaderMap) -> Option<usize> {
    headers.get("grpc-status")?.to_str().ok()?.parse().ok()
}

#[derive(Debug)]
enum Direction {
    Received { call: Option<Call> },
    Sent { end: End },
}

/// Records the end of a call exactly once, at the latest when dropped.
#[derive(Debug)]
struct End {
    server: Arc<Server>,
    index: usize,
    call: Option<Call>,
    started: Instant,
    /// The code to record if no status was seen.
    if_dropped: usize,
    is_recorded: bool,
}

impl End {
    fn record(&mut self, code: usize) {
        if std::mem::replace(&mut self.is_recorded, true) {
            return;
        }
        let took = self.server.now().saturating_duration_since(self.started);
        if let Some(counts) = self.server.grpc().method(self.index) {
            counts.handled(code, took);
        }
        let Some((service, method)) = GrpcMetrics::unary_method(self.index) else { return };
        if let (Some(call), "LeaseGrant", 0) = (&self.call, method, code) {
            call.count(Traffic { leases_granted: 1, ..Traffic::default() });
        }
        let expected = self.server.config().slow_request;
        if took > expected {
            let (user, from, traffic) = self.call.as_ref().map_or_default(Call::describe);
            let remote = from.map_or_else(|| "unix".to_owned(), |from| from.to_string());
            tracing::warn!(
                ?took,
                ?expected,
                service,
                method,
                user,
                remote,
                request_bytes = traffic.received_bytes,
                response_bytes = traffic.sent_bytes,
                "request stats"
            );
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.record(self.if_dropped);
    }
}

/// A body whose messages are counted.
#[derive(Debug)]
struct Counted {
    body: Body,
    server: Arc<Server>,
    index: usize,
    direction: Direction,
    messages: Messages,
}

impl Counted {
    fn wrap(body: Body, server: &Arc<Server>, index: usize, direction: Direction) -> Body {
        let (server, messages) = (Arc::clone(server), Messages::default());
        Body::new(Self { body, server, index, direction, messages })
    }

    fn count(&mut self, chunk: &[u8]) {
        let (messages, bytes) = self.messages.take(chunk);
        let grpc = self.server.grpc();
        let Some(counts) = grpc.method(self.index) else { return };
        let (call, traffic) = match &self.direction {
            Direction::Received { call } => {
                counts.messages_received.add(messages);
                grpc.received_bytes.add(bytes);
                (call, Traffic { requests: messages, received_bytes: bytes, ..Traffic::default() })
            }
            Direction::Sent { end } => {
                counts.messages_sent.add(messages);
                grpc.sent_bytes.add(bytes);
                (&end.call, Traffic { sent_bytes: bytes, ..Traffic::default() })
            }
        };
        if let Some(call) = call {
            call.count(traffic);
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
            if let Some(chunk) = frame.data_ref() {
                this.count(chunk);
            }
            if let (Some(trailers), Direction::Sent { end }) =
                (frame.trailers_ref(), &mut this.direction)
                && let Some(code) = code_of(trailers)
            {
                end.record(code);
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
