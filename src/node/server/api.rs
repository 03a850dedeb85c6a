//! Request handlers: gRPC, plain HTTP and API v2 on the client port, and the endpoints of the peer port other than raft's.
//! A handler validates the request, calls the [`Server`] and formats the response as etcd does.

mod grpc;
mod http;
pub(crate) mod peer;
mod v2;

use std::sync::Arc;

use axum::Router;
use base::{limits, versions::NodeVersion};
use port::{
    compat,
    gateway::{self, Dialect},
};

use self::grpc::Services;
use crate::{
    config::ClientPort,
    server::Server,
    traces::{self, Tracer},
};

/// The routes of a client port.
pub(crate) type Routes = port::Routes<Services>;

/// The error for clients until a backup has been restored into the cluster.
const AWAITS_RESTORE: &str = "the cluster is waiting for a backup to be restored";

/// The protocols that a client port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// gRPC and HTTP.
    Both,
    /// gRPC only: `--listen-client-urls` when HTTP has its own ports.
    Grpc,
    /// `--listen-client-http-urls`: the JSON gateway and plain HTTP.
    Http,
}

/// The settings of one client port.
#[derive(Debug, Clone)]
pub(crate) struct PortOptions {
    pub(crate) tls: bool,
    pub(crate) traffic: Traffic,
    /// Set if distributed tracing is enabled.
    pub(crate) tracer: Option<Tracer>,
}

/// Builds the routes of a client port: gRPC, the JSON gateway and plain HTTP, as `options` selects.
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
        let calls_max = settings.keep_alive.streams_max;
        let limits = gateway::Limits { message_bytes_max: largest, calls_max };
        let server = Arc::clone(server);
        let dialect = move || match server.version() >= NodeVersion::V3_6 {
            true => Dialect::V2,
            false => Dialect::V1,
        };
        plain = plain.merge(gateway::router(called, limits, dialect));
    }
    let fallback = Router::new().fallback(compat::fallback).layer(control());
    let plain = plain.layer(control());
    let all = if traffic == Traffic::Http { plain } else { services.merge(plain) };
    Routes::new(direct, all.fallback_service(fallback))
}

/// Builds the routes of `--listen-metrics-urls`: metrics and health checks.
pub(crate) fn metrics_routes(server: &Arc<Server>) -> Routes {
    Routes::new(None, http::metrics_router(server))
}
