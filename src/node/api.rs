//! Request handlers: gRPC, plain HTTP and API v2 on the client port, and the endpoints of the peer port other than raft's.
//! A handler validates the request, calls the [`Server`] and formats the response as etcd does.

mod grpc;
mod http;
pub(crate) mod peer;
mod v2;

use std::sync::Arc;

use axum::Router;
use base::limits;
use port::{compat, gateway};

use self::grpc::Services;
use crate::{
    config::ClientPort,
    server::Server,
    traces::{self, Tracer},
};

/// The routes of a client port.
pub(crate) type Routes = port::Routes<Services>;

/// What a member says of itself until a backup is restored into its cluster.
const AWAITS_RESTORE: &str = "the cluster is waiting for a backup to be restored";

/// What a client port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// gRPC, and HTTP beside it.
    Both,
    /// `--listen-client-urls` where HTTP has ports of its own.
    Grpc,
    /// `--listen-client-http-urls`: the JSON gateway and plain HTTP.
    Http,
}

/// What one port is to be.
#[derive(Debug, Clone)]
pub(crate) struct PortOptions {
    /// The port has TLS.
    pub(crate) tls: bool,
    /// What it serves.
    pub(crate) traffic: Traffic,
    /// Follows calls, if they are to be traced.
    pub(crate) tracer: Option<Tracer>,
}

/// All that a client port answers, for gRPC (by content type), the JSON gateway and plain HTTP.
pub(crate) fn routes(server: &Arc<Server>, settings: &ClientPort, options: PortOptions) -> Routes {
    let PortOptions { tls, traffic, tracer } = options;
    let largest = server.config().max_request_bytes + limits::GRPC_OVERHEAD_BYTES;
    let services = Services::new(server, largest);
    let direct = (traffic != Traffic::Http && tracer.is_none()).then(|| services.clone());
    let mut services = services.into_router();
    if let Some(tracer) = tracer {
        services = services.layer(axum::middleware::from_fn_with_state(tracer, traces::follow));
    }
    if traffic == Traffic::Grpc {
        return Routes::new(direct, services.fallback(compat::fallback));
    }
    let gate = http::access::Gate { access: Arc::new(settings.access.clone()), tls };
    let control = || axum::middleware::from_fn_with_state(gate.clone(), http::access::control);
    let mut plain = http::router(server);
    if settings.gateway {
        let called = services.clone().fallback(compat::fallback);
        plain = plain.merge(gateway::router(called, largest));
    }
    let fallback = Router::new().fallback(compat::fallback).layer(control());
    let plain = plain.layer(control());
    let all = if traffic == Traffic::Http { plain } else { services.merge(plain) };
    Routes::new(direct, all.fallback_service(fallback))
}

/// What `--listen-metrics-urls` answers: /metrics and /health.
pub(crate) fn metrics_routes(server: &Arc<Server>) -> Routes {
    Routes::new(None, http::metrics_router(server))
}
