//! The client port: gRPC services, the HTTP endpoints beside them, and the loop that serves both on one listener.
//! Everything here is thin: it checks, asks the [`Server`], and words the answer as etcd does.

mod access;
mod auth;
mod authority;
mod closed;
mod cluster;
mod connection;
mod election;
mod gateway;
mod guard;
mod health;
mod health_service;
mod http;
mod kv;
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
mod status;
mod watch;
mod wording;

pub(crate) use self::{
    http::refuse_method,
    listen::{Terms, serve},
    listener::{Listener, SocketFile},
};

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use base::limits;
use tonic::service::Routes;
use wire::{
    etcdserverpb::{
        auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
        lease_server::LeaseServer, maintenance_server::MaintenanceServer,
        watch_server::WatchServer,
    },
    healthpb::health_server::HealthServer,
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};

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
pub(crate) fn router(server: &Arc<Server>, settings: &ClientPort, offer: Offer) -> Router {
    let Offer { tls, traffic, tracer } = offer;
    let largest = server.config().max_request_bytes + limits::GRPC_OVERHEAD_BYTES;
    let mut services = services(server, largest);
    if let Some(tracer) = tracer {
        services = services.layer(axum::middleware::from_fn_with_state(tracer, traces::follow));
    }
    if traffic == Traffic::Grpc {
        return services.fallback(wording::fallback);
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
    all.fallback_service(fallback)
}

/// The gRPC services.
fn services(server: &Arc<Server>, largest: usize) -> Router {
    let kv = KvServer::new(kv::KvService::new(Arc::clone(server)))
        .max_decoding_message_size(largest)
        .max_encoding_message_size(limits::GRPC_SEND_BYTES_MAX);
    let cluster = ClusterServer::new(cluster::ClusterService::new(Arc::clone(server)))
        .max_decoding_message_size(largest);
    let maintenance =
        MaintenanceServer::new(maintenance::MaintenanceService::new(Arc::clone(server)))
            .max_decoding_message_size(largest);
    let auth = AuthServer::new(auth::AuthService::new(Arc::clone(server)))
        .max_decoding_message_size(largest);
    let watch = WatchServer::new(watch::WatchService::new(Arc::clone(server)))
        .max_decoding_message_size(largest)
        .max_encoding_message_size(limits::GRPC_SEND_BYTES_MAX);
    let lease = LeaseServer::new(lease::LeaseService::new(Arc::clone(server)))
        .max_decoding_message_size(largest)
        .max_encoding_message_size(limits::GRPC_SEND_BYTES_MAX);
    let routes = Routes::new(kv).add_service(watch).add_service(lease);
    let (lock, election) = composed(server, routes.clone().prepare().into_axum_router());
    routes
        .add_service(auth)
        .add_service(cluster)
        .add_service(maintenance)
        .add_service(lock.max_decoding_message_size(largest))
        .add_service(election.max_decoding_message_size(largest))
        .add_service(HealthServer::new(health_service::HealthService::new(Arc::clone(server))))
        .prepare()
        .into_axum_router()
        .layer(axum::middleware::from_fn_with_state(Arc::clone(server), around_each_call))
}

/// All in one layer: for every call, each layer of a router allocates a copy of those inside it.
async fn around_each_call(
    State(server): State<Arc<Server>>,
    request: Request,
    next: Next,
) -> Response {
    let answer = async |request: Request| {
        let (head, body) = request.into_parts();
        if let Err(refusal) = closed::admit(&server, &head).await {
            return refusal.into_http();
        }
        let uri = head.uri.clone();
        wording::as_go_words_it(next.run(Request::from_parts(head, body)).await, uri.path())
    };
    measure::measure(&server, request, answer).await
}

/// The services that are made of others.
fn composed(
    server: &Arc<Server>,
    services: Router,
) -> (LockServer<lock::LockService>, ElectionServer<election::ElectionService>) {
    let lock = lock::LockService::new(Arc::clone(server), services.clone());
    let election = election::ElectionService::new(Arc::clone(server), services);
    (LockServer::new(lock), ElectionServer::new(election))
}

/// What `--listen-metrics-urls` answers: /metrics and /health.
pub(crate) fn metrics_router(server: &Arc<Server>) -> Router {
    http::metrics_router(server)
}
