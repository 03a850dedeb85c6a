//! Distributed tracing (`--experimental-enable-distributed-tracing`). The [`follow`] middleware
//! creates a span for each gRPC call, like etcd's interceptor, and [`export`] sends the spans in
//! batches to an OpenTelemetry collector.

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

/// Maximum spans queued for the exporter. More are dropped, as in OpenTelemetry's batch processor.
pub(crate) const SPANS_MAX: usize = 2048;

/// The collector and the sampling rate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracesConfig {
    /// `--experimental-distributed-tracing-address`: `host:port` of the collector.
    pub address: String,
    /// `--experimental-distributed-tracing-service-name`.
    pub service_name: String,
    /// `--experimental-distributed-tracing-instance-id`; empty if there is none.
    pub instance_id: String,
    /// `--experimental-distributed-tracing-sampling-rate`: sampled calls per million, among those
    /// without a parent span.
    pub per_million: u32,
}

/// Creates spans. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Tracer {
    per_million: u32,
    clock: Arc<dyn Clock>,
    finished: mpsc::Sender<Span>,
}

impl Tracer {
    /// Finished spans are sent to `finished`, which [`run`] reads.
    pub(crate) fn new(
        per_million: u32,
        clock: Arc<dyn Clock>,
        finished: mpsc::Sender<Span>,
    ) -> Self {
        Self { per_million, clock, finished }
    }

    /// Starts a span if the call is sampled. A parent span's decision takes precedence.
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
            trace_state: parent.map_or_default(|parent| parent.state),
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

/// Builds a string attribute.
fn text(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value) }
}

/// The span of an active call.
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
        // Drop the span if the queue is full. A collector must not slow the member down.
        drop(self.tracer.finished.try_send(self.span));
    }
}

/// Whether OpenTelemetry's conventions mark a server span with this code as failed.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// Middleware that traces a call until its trailers are sent.
pub(crate) async fn follow(State(tracer): State<Tracer>, request: Request, next: Next) -> Response {
    let Some(span) = tracer.begin(request.headers(), request.uri().path()) else {
        return next.run(request).await;
    };
    // If the client disconnects before the response, dropping this ends the span.
    let mut followed = Followed { body: Body::empty(), span: Some(span) };
    let response = next.run(request).await;
    // A response without a body has its status in the headers.
    followed.observe(response.headers());
    response.map(|body| {
        followed.body = body;
        Body::new(followed)
    })
}

/// A response body that ends its span when it finishes.
#[derive(Debug)]
struct Followed {
    body: Body,
    span: Option<OpenSpan>,
}

impl Followed {
    fn observe(&mut self, headers: &HeaderMap) {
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
            this.observe(trailers);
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
