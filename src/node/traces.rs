//! Distributed tracing (`--experimental-enable-distributed-tracing`): a span for each gRPC call of a client, as etcd's
//! interceptor makes it, sent in batches to an OpenTelemetry collector ([`export`]). [`follow`] lies round the services.

mod context;
mod export;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use axum::{
    body::Body,
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use base::Clock;
use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use tokio::sync::mpsc;
use tonic::{Code, Status};
use wire::otlp::{AnyValue, KeyValue, Span, SpanStatus, any_value::Value, span::Kind, span_status};

use self::context::Parent;
pub(crate) use self::export::run;

/// Spans that may wait for the exporter; more are dropped, as by OpenTelemetry's own batches.
pub(crate) const SPANS_MAX: usize = 2048;

/// Where traces go, and which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracesConfig {
    /// `--experimental-distributed-tracing-address`: `host:port` of the collector.
    pub address: String,
    /// `--experimental-distributed-tracing-service-name`.
    pub service_name: String,
    /// `--experimental-distributed-tracing-instance-id`; empty if there is none.
    pub instance_id: String,
    /// `--experimental-distributed-tracing-sampling-rate`: of a million calls without a caller's decision.
    pub per_million: u32,
}

/// Begins spans. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Tracer {
    per_million: u32,
    clock: Arc<dyn Clock>,
    finished: mpsc::Sender<Span>,
}

impl Tracer {
    /// `finished` is what [`run`] reads.
    pub(crate) fn new(
        per_million: u32,
        clock: Arc<dyn Clock>,
        finished: mpsc::Sender<Span>,
    ) -> Self {
        Self { per_million, clock, finished }
    }

    /// The caller's decision counts, if it has made one.
    fn begin(&self, headers: &HeaderMap, path: &str) -> Option<OpenSpan> {
        let parent = Parent::of(headers);
        let trace_id = parent.as_ref().map_or_else(rand::random, |parent| parent.trace_id);
        let sampled = match &parent {
            Some(parent) => parent.sampled,
            None => context::is_sampled(trace_id, self.per_million),
        };
        if !sampled {
            return None;
        }
        let name = path.trim_start_matches('/');
        let (service, method) = name.rsplit_once('/').unwrap_or(("", name));
        let attributes = [("rpc.system", "grpc"), ("rpc.service", service), ("rpc.method", method)];
        let parent_span_id = parent.as_ref().map(|parent| parent.span_id.to_vec());
        let span = Span {
            trace_id: trace_id.to_vec().into(),
            span_id: rand::random::<[u8; 8]>().to_vec().into(),
            trace_state: parent.map(|parent| parent.state).unwrap_or_default(),
            parent_span_id: parent_span_id.unwrap_or_default().into(),
            name: name.to_owned(),
            kind: Kind::Server.into(),
            start_time_unix_nano: nanoseconds(self.clock.wall()),
            attributes: attributes.map(|(key, value)| text(key, value)).into(),
            ..Default::default()
        };
        Some(OpenSpan { tracer: self.clone(), span, started: self.clock.now() })
    }
}

fn nanoseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// An attribute.
fn text(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value) }
}

/// A call under way.
#[derive(Debug)]
struct OpenSpan {
    tracer: Tracer,
    span: Span,
    started: Instant,
}

impl OpenSpan {
    fn end(mut self, status: &Status) {
        let took = self.tracer.clock.now().saturating_duration_since(self.started);
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.span.end_time_unix_nano = self.span.start_time_unix_nano.saturating_add(took);
        let code = i32::from(status.code());
        let value = AnyValue { value: Some(Value::IntValue(code.into())) };
        let key = "rpc.grpc.status_code".to_owned();
        self.span.attributes.push(KeyValue { key, value: Some(value) });
        if is_server_error(status.code()) {
            let code = span_status::Code::Error.into();
            self.span.status = Some(SpanStatus { message: status.message().to_owned(), code });
        }
        // Without room it is dropped: a collector must not slow the member down.
        drop(self.tracer.finished.try_send(self.span));
    }
}

/// Whether OpenTelemetry's conventions mark a server span with this code as failed.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// Makes a span of a call, until its trailers.
pub(crate) async fn follow(State(tracer): State<Tracer>, request: Request, next: Next) -> Response {
    let Some(span) = tracer.begin(request.headers(), request.uri().path()) else {
        return next.run(request).await;
    };
    // A client that goes away before there is an answer drops it.
    let mut followed = Followed { body: Body::empty(), span: Some(span) };
    let response = next.run(request).await;
    // An answer without a body tells its end in its head.
    followed.look_at(response.headers());
    response.map(|body| {
        followed.body = body;
        Body::new(followed)
    })
}

/// An answer whose end ends the span.
#[derive(Debug)]
struct Followed {
    body: Body,
    span: Option<OpenSpan>,
}

impl Followed {
    fn look_at(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers)
            && let Some(span) = self.span.take()
        {
            span.end(&status);
        }
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        if let Some(span) = self.span.take() {
            span.end(&Status::cancelled("context canceled"));
        }
    }
}

impl http_body::Body for Followed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(trailers) = frame.trailers_ref()
        {
            this.look_at(trailers);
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
