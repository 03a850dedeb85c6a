//! The client port: gRPC services, the HTTP endpoints beside them, and the loop that serves both on one listener.
//! Everything here is thin: it checks, asks the [`Server`], and words the answer as etcd does.

mod access;
mod auth;
mod authority;
mod closed;
mod cluster;
mod connection;
mod election;
mod executor;
mod gateway;
mod guard;
mod health;
mod health_service;
mod http;
mod kv;
mod large;
mod lease;
mod listen;
mod listener;
mod lock;
mod loopback;
mod maintenance;
mod measure;
mod members;
mod messages;
mod metered;
mod probes;
mod routes;
mod services;
mod status;
mod unread;
mod watch;
mod wording;

pub(crate) use self::{
    http::refuse_method,
    listen::{Terms, serve},
    listener::{Listener, SocketFile},
    routes::Routes,
};

use std::sync::Arc;

use axum::Router;
use base::limits;

use self::services::Services;
use crate::{
    config::ClientPort,
    server::Server,
    traces::{self, Tracer},
};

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
pub(crate) struct Offer {
    /// The port has TLS.
    pub(crate) tls: bool,
    /// What it serves.
    pub(crate) traffic: Traffic,
    /// Follows calls, if they are to be traced.
    pub(crate) tracer: Option<Tracer>,
}

/// All that a client port answers, for gRPC (by content type), the JSON gateway and plain HTTP.
pub(crate) fn routes(server: &Arc<Server>, settings: &ClientPort, offer: Offer) -> Routes {
    let Offer { tls, traffic, tracer } = offer;
    let largest = server.config().max_request_bytes + limits::GRPC_OVERHEAD_BYTES;
    let services = Services::new(server, largest);
    let direct = (traffic != Traffic::Http && tracer.is_none()).then(|| services.clone());
    let mut services = services.into_router();
    if let Some(tracer) = tracer {
        services = services.layer(axum::middleware::from_fn_with_state(tracer, traces::follow));
    }
    if traffic == Traffic::Grpc {
        return Routes::new(direct, services.fallback(wording::fallback));
    }
    let gate = access::Gate { access: Arc::new(settings.access.clone()), tls };
    let control = || axum::middleware::from_fn_with_state(gate.clone(), access::control);
    let mut plain = http::router(server);
    if settings.gateway {
        let called = services.clone().fallback(wording::fallback);
        plain = plain.merge(gateway::router(called, largest));
    }
    let fallback = Router::new().fallback(wording::fallback).layer(control());
    let plain = plain.layer(control());
    let all = if traffic == Traffic::Http { plain } else { services.merge(plain) };
    Routes::new(direct, all.fallback_service(fallback))
}

/// What `--listen-metrics-urls` answers: /metrics and /health.
pub(crate) fn metrics_routes(server: &Arc<Server>) -> Routes {
    Routes::new(None, http::metrics_router(server))
}
