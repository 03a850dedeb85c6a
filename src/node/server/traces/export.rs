//! Sends finished spans to the collector: OTLP over gRPC, in batches, at least every five seconds.

use std::time::Duration;

use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tonic::transport::{Channel, Endpoint};
use wire::otlp::{
    ExportTraceServiceRequest, Resource, ResourceSpans, Scope, ScopeSpans, Span,
    trace_service_client::TraceServiceClient,
};

use super::{TracesConfig, text};

/// Maximum spans per request.
const BATCH_MAX: usize = 512;
/// How long a span waits for its batch to fill.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for connecting to the collector, and for each request.
const LIMIT: Duration = Duration::from_secs(10);
/// On shutdown, the time for active calls to finish, and again for sending the last batch.
const FAREWELL: Duration = Duration::from_secs(1);

/// Exports spans until `stop` turns true. A failed batch is lost, and only the first of consecutive
/// failures is logged.
pub(crate) async fn run(
    config: TracesConfig,
    endpoint: Endpoint,
    mut finished: mpsc::Receiver<Span>,
    mut stop: watch::Receiver<bool>,
) {
    let channel = endpoint.connect_timeout(LIMIT).timeout(LIMIT).connect_lazy();
    let mut exporter =
        Exporter { client: TraceServiceClient::new(channel), config, failing: false };
    loop {
        let mut batch = Vec::new();
        let stops = tokio::select! {
            () = collect(&mut finished, &mut batch) => false,
            stopped = async { stop.wait_for(|stop| *stop).await.is_ok() } => stopped,
        };
        if stops {
            drop(timeout(FAREWELL, finished.recv_many(&mut batch, BATCH_MAX)).await);
            drop(timeout(FAREWELL, exporter.send(batch)).await);
            return;
        }
        if batch.is_empty() {
            return;
        }
        exporter.send(batch).await;
    }
}

/// Collects spans until the batch is full or its time is up. Leaves it empty if the channel is
/// closed.
async fn collect(finished: &mut mpsc::Receiver<Span>, batch: &mut Vec<Span>) {
    let Some(first) = finished.recv().await else { return };
    batch.push(first);
    let rest = async {
        while batch.len() < BATCH_MAX {
            let Some(span) = finished.recv().await else { return };
            batch.push(span);
        }
    };
    drop(timeout(TIMEOUT, rest).await);
}

struct Exporter {
    client: TraceServiceClient<Channel>,
    config: TracesConfig,
    failing: bool,
}

impl Exporter {
    async fn send(&mut self, spans: Vec<Span>) {
        if spans.is_empty() {
            return;
        }
        let count = spans.len();
        match self.client.export(self.request(spans)).await {
            Ok(_) => self.failing = false,
            Err(status) => {
                if !std::mem::replace(&mut self.failing, true) {
                    let address = &self.config.address;
                    tracing::warn!(address, %status, spans = count, "cannot send traces to the collector");
                }
            }
        }
    }

    fn request(&self, spans: Vec<Span>) -> ExportTraceServiceRequest {
        let mut attributes = vec![text("service.name", &self.config.service_name)];
        if !self.config.instance_id.is_empty() {
            attributes.push(text("service.instance.id", &self.config.instance_id));
        }
        let scope = Scope {
            name: env!("CARGO_PKG_NAME").to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans }];
        let resource = Some(Resource { attributes });
        ExportTraceServiceRequest { resource_spans: vec![ResourceSpans { resource, scope_spans }] }
    }
}
