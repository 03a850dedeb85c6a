//! Plain HTTP on the client port, with etcd's response bodies: /version, /health, /livez, /readyz,
//! /metrics, /debug/vars and, at version 3.5, API v2.

pub(super) mod access;
mod health;
mod probes;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    http::{Method, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::any,
};
use port::compat::{plain, refuse_method};

use super::v2;
use crate::server::Server;

/// The plain HTTP endpoints.
pub(super) fn router(server: &Arc<Server>) -> Router {
    Router::new()
        .route("/version", any(version))
        .route("/health", any(health::health))
        .route("/metrics", any(metrics))
        .merge(probes())
        .route("/debug/vars", any(probes::variables))
        .merge(v2::router(server))
        .layer(middleware::from_fn(in_time))
        .with_state(Arc::clone(server))
}

/// Time limit for a request, including its body. Longer than any membership change takes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

async fn in_time(request: Request, next: Next) -> Response {
    let answered = tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await;
    answered.unwrap_or_else(|_| plain(StatusCode::REQUEST_TIMEOUT, "Request Timeout"))
}

/// The endpoints of `--listen-metrics-urls`.
pub(super) fn metrics_router(server: &Arc<Server>) -> Router {
    Router::new()
        .route("/health", any(health::health))
        .route("/metrics", any(metrics))
        .merge(probes())
        .with_state(Arc::clone(server))
}

fn probes() -> Router<Arc<Server>> {
    Router::new()
        .route("/livez", any(probes::livez))
        .route("/livez/{check}", any(probes::livez))
        .route("/readyz", any(probes::readyz))
        .route("/readyz/{check}", any(probes::readyz))
}

/// `{"etcdserver":"3.5.21","etcdcluster":"3.5.0","storage":"3.5.0"}`.
async fn version(State(server): State<Arc<Server>>, method: Method) -> Response {
    if let Some(refused) = refuse_method(&method) {
        return refused;
    }
    let json = [(header::CONTENT_TYPE, "application/json")];
    (json, server.version_json()).into_response()
}

async fn metrics(State(server): State<Arc<Server>>, method: Method) -> Response {
    if let Some(refused) = refuse_method(&method) {
        return refused;
    }
    let text = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (text, server.metrics_text()).into_response()
}
