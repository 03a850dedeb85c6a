//! etcd's API v2, which only version 3.5 has. The members endpoints are always served, and the others
//! with `--enable-v2`. See docs/etcd-node/api-v2.md.

mod keys;
mod members;
mod stats;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    handler::Handler,
    http::{Method, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::any,
};
use base::versions::NodeVersion;
use port::compat::{fallback, plain};

use crate::server::Server;

pub(super) fn router(server: &Arc<Server>) -> Router<Arc<Server>> {
    Router::new()
        .route("/v2/keys", any(keys::serve))
        .route("/v2/keys/", any(keys::serve))
        .route("/v2/keys/{*key}", any(keys::serve))
        .route("/v2/machines", any(stats::machines))
        .route("/v2/stats/self", any(stats::of_member))
        .route("/v2/stats/leader", any(stats::of_leader))
        .route("/v2/stats/store", any(stats::of_store))
        .route_layer(middleware::from_fn_with_state(Arc::clone(server), if_enabled))
        .route("/v2/members", any(serve_members))
        .route("/v2/members/", any(serve_members))
        .route("/v2/members/{*rest}", any(serve_members))
}

async fn if_enabled(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    if server.serves_v2() { next.run(request).await } else { fallback(request).await }
}

async fn serve_members(server: State<Arc<Server>>, request: Request) -> Response {
    if server.version() >= NodeVersion::V3_6 {
        return fallback(request).await;
    }
    Handler::call(members::serve, request, server.0).await
}

/// Returns etcd's 405 response unless `method` is in the comma-separated list.
fn refuse_method(method: &Method, allowed: &'static str) -> Option<Response> {
    let refusal = || plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let is_allowed = allowed.split(',').any(|name| name == method.as_str());
    (!is_allowed).then(|| ([(header::ALLOW, allowed)], refusal()).into_response())
}
