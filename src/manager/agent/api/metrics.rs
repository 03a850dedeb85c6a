//! The agent's metrics port: plain HTTP with `/metrics` for Prometheus and `/health`. See
//! docs/monitoring/metrics.md.

mod page;

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use control::{ControlState, Leadership};
use host::archives::Sizes;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::CONTENT_TYPE,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{
        Semaphore,
        watch::{self, error::RecvError},
    },
    task::JoinSet,
};

use crate::cluster::AgentContext;

/// The most concurrent connections; further ones wait.
const CONNECTIONS_MAX: usize = 16;
/// The timeout for reading a request's headers.
const HEADER_MAX: Duration = Duration::from_secs(10);
/// The pause after a failure to bind or accept.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const JSON: &str = "application/json";

/// Serves on the configured address, if any, and follows changes to it until the control group
/// shuts down.
pub(crate) async fn run(cluster: Arc<AgentContext>) {
    let mut states = cluster.control.watch();
    let sizes = Arc::default();
    loop {
        let Some(address) = desired(&cluster) else {
            set_error(&cluster, None);
            if states.changed().await.is_err() {
                return;
            }
            continue;
        };
        match tls::listen(address, false) {
            Ok(listener) => {
                tracing::info!("serving metrics on {address}");
                set_error(&cluster, None);
                tokio::select! {
                    () = serve(listener, &cluster, &sizes) => {}
                    gone = moved(&cluster, address, &mut states) => {
                        if gone.is_err() {
                            return;
                        }
                    }
                }
            }
            Err(error) => {
                let text = format!("cannot serve metrics on {address}: {error}");
                if set_error(&cluster, Some(text.clone())).is_none() {
                    tracing::warn!("{text}");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Sets the warning in `status`, and returns the previous one.
fn set_error(cluster: &AgentContext, error: Option<String>) -> Option<String> {
    std::mem::replace(&mut *cluster.group.as_ref()?.metrics_error.lock(), error)
}

/// Returns when the configured address has changed or been removed.
async fn moved(
    cluster: &AgentContext,
    address: SocketAddr,
    states: &mut watch::Receiver<Arc<ControlState>>,
) -> Result<(), RecvError> {
    while desired(cluster) == Some(address) {
        states.changed().await?;
    }
    Ok(())
}

/// The address in `agent.toml`, or else the one in the spec.
fn desired(cluster: &AgentContext) -> Option<SocketAddr> {
    let file = cluster.group.as_ref().map(|group| &group.file);
    file.and_then(|file| file.metrics).or_else(|| {
        let address = cluster.spec().ok().flatten()?.running.metrics?;
        Some(address.on(file.map(|file| file.listen.ip())))
    })
}

async fn serve(listener: TcpListener, cluster: &Arc<AgentContext>, sizes: &Arc<Mutex<Sizes>>) {
    let capacity = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let Ok(permit) = capacity.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let (cluster, sizes) = (cluster.clone(), sizes.clone());
                connections.spawn(async move {
                    converse(stream, cluster, sizes).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!("metrics: {error}");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn converse(stream: TcpStream, cluster: Arc<AgentContext>, sizes: Arc<Mutex<Sizes>>) {
    let answer = service_fn(move |request| {
        let (cluster, sizes) = (cluster.clone(), sizes.clone());
        async move { Ok::<_, Infallible>(answer(&request, &cluster, &sizes).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), answer)
        .await;
    if let Err(error) = served {
        tracing::debug!("metrics: {error}");
    }
}

async fn answer(
    request: &Request<Incoming>,
    cluster: &Arc<AgentContext>,
    sizes: &Arc<Mutex<Sizes>>,
) -> Response<Full<Bytes>> {
    let (status, kind, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => {
            (StatusCode::OK, TEXT, page::render(cluster, sizes).await)
        }
        (&Method::GET | &Method::HEAD, "/health") => health(cluster),
        (_, "/metrics" | "/health") => {
            (StatusCode::METHOD_NOT_ALLOWED, TEXT, "GET only\n".to_owned())
        }
        _ => (StatusCode::NOT_FOUND, TEXT, "not found; use /metrics or /health\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(kind));
    response
}

/// Healthy if the control group has a quorum.
fn health(cluster: &AgentContext) -> (StatusCode, &'static str, String) {
    let (status, word, reason) = match cluster.control.leadership() {
        Leadership::Own(_) | Leadership::Other(_) => (StatusCode::OK, "true", ""),
        Leadership::Nobody => {
            (StatusCode::SERVICE_UNAVAILABLE, "false", "the agents have no quorum")
        }
        Leadership::NoGroup => (
            StatusCode::SERVICE_UNAVAILABLE,
            "false",
            "this agent has not joined a control group yet",
        ),
    };
    (status, JSON, format!("{{\"health\":\"{word}\",\"reason\":\"{reason}\"}}\n"))
}
