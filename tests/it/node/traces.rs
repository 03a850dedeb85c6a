//! Compares the spans that a collector receives from etcd-node and stock 3.5.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
    service::TowerToHyperService,
};
use tokio::{net::TcpListener, sync::Mutex};
use tonic::{Request, Response, Status};
use wire::{
    etcdserverpb::{CompactionRequest, RangeRequest},
    otlp::{
        ExportTraceServiceRequest, ExportTraceServiceResponse, Span,
        any_value::Value,
        span_status,
        trace_service_server::{TraceService, TraceServiceServer},
    },
};

use crate::harness::{
    cluster::{Cluster, READY},
    http,
    oracle::Kind,
    wait,
};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALLER: &str = "b7ad6b7169203331";

/// A mock collector that stores what it receives.
#[derive(Debug, Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().await.push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse {}))
    }
}

impl Collector {
    /// Starts a collector, and returns it with its address.
    async fn start() -> Result<(Self, String)> {
        let collector = Self::default();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let service = TraceServiceServer::new(collector.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = TowerToHyperService::new(service.clone());
                tokio::spawn(async move {
                    let server = auto::Builder::new(TokioExecutor::new()).http2_only();
                    drop(server.serve_connection(TokioIo::new(stream), service).await);
                });
            }
        });
        Ok((collector, address))
    }

    /// The spans so far, each with its resource attributes.
    async fn spans(&self) -> Vec<(BTreeMap<String, String>, Span)> {
        let requests = self.0.lock().await.clone();
        let mut spans = Vec::new();
        for of_one in requests.into_iter().flat_map(|request| request.resource_spans) {
            let resource = of_one.resource.unwrap_or_default();
            let resource = attributes(&resource.attributes);
            for span in of_one.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                spans.push((resource.clone(), span));
            }
        }
        spans
    }
}

fn attributes(all: &[wire::otlp::KeyValue]) -> BTreeMap<String, String> {
    let value = |value: &Option<wire::otlp::AnyValue>| match value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        Value::IntValue(number) => Some(number.to_string()),
        Value::BoolValue(truth) => Some(truth.to_string()),
    };
    all.iter().map(|it| (it.key.clone(), value(&it.value).unwrap_or_default())).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn traced<T>(message: T, flags: &str) -> Request<T> {
    let mut request = Request::new(message);
    let parent = format!("00-{TRACE}-{CALLER}-{flags}").parse().expect("ASCII");
    request.metadata_mut().insert("traceparent", parent);
    request
}

/// Makes a few calls, and returns the spans that the member exports.
async fn reported(kind: Kind, more: &[&str]) -> Result<Vec<String>> {
    let (collector, address) = Collector::start().await?;
    let address = format!("--experimental-distributed-tracing-address={address}");
    let mut flags = vec![
        "--experimental-enable-distributed-tracing=true",
        "--experimental-distributed-tracing-service-name=it",
        "--experimental-distributed-tracing-instance-id=one",
        &address,
    ];
    flags.extend(more);
    let cluster = Cluster::start(kind, 1, &flags).await?;
    let mut api = cluster.nodes[0].api()?;
    let range = RangeRequest { key: "a".into(), ..Default::default() };
    api.kv.range(traced(range.clone(), "01")).await?;
    let compaction = CompactionRequest { revision: 99, ..Default::default() };
    ensure!(api.kv.compact(traced(compaction, "01")).await.is_err());
    // The caller does not sample this call.
    api.kv.range(traced(range, "00")).await?;
    wait::until(READY, "the spans arrive", async || {
        let spans = collector.spans().await;
        let found = spans.iter().any(|(_, span)| span.name.ends_with("/Compact"));
        found.then_some(()).context("not yet")
    })
    .await?;
    let spans = collector.spans().await;
    let mut lines = Vec::new();
    for (resource, span) in spans {
        if hex(&span.trace_id) != TRACE {
            continue;
        }
        ensure!(span.span_id.len() == 8 && hex(&span.span_id) != CALLER, "{span:?}");
        ensure!(span.end_time_unix_nano > span.start_time_unix_nano, "{span:?}");
        let mut about = attributes(&span.attributes);
        about.retain(|key, _| !key.starts_with("net."));
        let status = span.status.clone().unwrap_or_default();
        lines.push(format!(
            "{} {} of {}: {about:?} {} {:?} by {:?} {:?}",
            span.name,
            span.kind,
            hex(&span.parent_span_id),
            status.code() == span_status::Code::Error,
            status.message,
            resource.get("service.name"),
            resource.get("service.instance.id"),
        ));
    }
    Ok(lines)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_match_stock_etcd() -> Result<()> {
    let (ours, real) = tokio::join!(reported(Kind::Ours, &[]), reported(Kind::Real35, &[]));
    let (ours, real) = (ours?, real?);
    assert_eq!(ours.len(), 2, "{ours:?}");
    assert_eq!(ours, real);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sampling_rate_applies_and_no_call_waits_for_the_collector() -> Result<()> {
    let (collector, address) = Collector::start().await?;
    let nobody = TcpListener::bind("127.0.0.1:0").await?.local_addr()?.to_string();
    for (address, rate) in [(&address, "1000000"), (&address, "0"), (&nobody, "1000000")] {
        let flags = [
            "--experimental-enable-distributed-tracing=true".to_owned(),
            format!("--experimental-distributed-tracing-address={address}"),
            format!("--experimental-distributed-tracing-sampling-rate={rate}"),
        ];
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
        let before = collector.spans().await.len();
        for number in 0..20 {
            cluster.nodes[0].api()?.put("a", &number.to_string()).await?;
        }
        // Pending spans are flushed on shutdown.
        cluster.nodes[0].stop()?;
        let spans = collector.spans().await;
        let new = spans[before..].iter().filter(|(_, span)| span.name == "etcdserverpb.KV/Put");
        let expected = if rate == "0" || *address == nobody { 0 } else { 20 };
        assert_eq!(new.count(), expected, "{address} {rate}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_over_the_gateway_is_traced_too() -> Result<()> {
    let (collector, address) = Collector::start().await?;
    let address = format!("--experimental-distributed-tracing-address={address}");
    let flags = ["--experimental-enable-distributed-tracing=true", &address];
    let rate = "--experimental-distributed-tracing-sampling-rate=1000000";
    let mut cluster = Cluster::start(Kind::Ours, 1, &[flags[0], flags[1], rate]).await?;
    let body = "X: y\r\n\r\n{\"key\":\"YQ==\"}";
    let answer = http::request_with("POST", &cluster.nodes[0].url(), "/v3/kv/range", body)?;
    assert_eq!(answer.code, 200);
    tokio::time::timeout(Duration::from_secs(20), async { cluster.nodes[0].stop() }).await??;
    let spans = collector.spans().await;
    ensure!(spans.iter().any(|(_, span)| span.name == "etcdserverpb.KV/Range"), "{spans:?}");
    Ok(())
}
