//! Assembles the gRPC services, and wraps each call with metrics, the default permission check and
//! Go's error texts.

use std::{convert::Infallible, fmt, sync::Arc};

use axum::{Router, body::Body, extract::Request, response::Response};
use base::limits::GRPC_SEND_BYTES_MAX;
use futures::{FutureExt, future::BoxFuture};
use port::{DirectServices, compat, large};
use tonic::server::NamedService;
use tower::Service;
use wire::{
    etcdserverpb::{
        auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
        lease_server::LeaseServer, maintenance_server::MaintenanceServer,
    },
    healthpb::health_server::HealthServer,
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};

use super::{
    auth::AuthService, closed, cluster::ClusterService, election::ElectionService,
    health::HealthService, kv::KvService, lease::LeaseService, lock::LockService,
    maintenance::MaintenanceService, measure::Measured, watch::WatchRoute,
};
use crate::server::Server;

/// The return type of tonic's generated servers.
type Answer = BoxFuture<'static, Result<Response<tonic::body::Body>, Infallible>>;

/// All gRPC services. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Services(Arc<[GrpcService]>);

/// One generated tonic server, with its type erased.
#[derive(Clone)]
pub(crate) struct GrpcService {
    name: &'static str,
    server: Arc<Server>,
    answer: Arc<dyn Fn(Request) -> Answer + Send + Sync>,
}

impl Services {
    /// Creates the services, which accept requests of up to `largest` bytes.
    pub(in crate::api) fn new(server: &Arc<Server>, largest: usize) -> Self {
        let own = || Arc::clone(server);
        let kv = KvServer::new(KvService::new(own()))
            .max_decoding_message_size(largest)
            .max_encoding_message_size(GRPC_SEND_BYTES_MAX);
        let watch = WatchRoute::new(own(), largest);
        let lease = LeaseServer::new(LeaseService::new(own()))
            .max_decoding_message_size(largest)
            .max_encoding_message_size(GRPC_SEND_BYTES_MAX);
        // Lock and Election call these three internally. Those calls are not counted in metrics.
        let parts = tonic::service::Routes::new(kv.clone());
        let parts = parts.add_service(watch.clone()).add_service(lease.clone());
        let parts = parts.prepare().into_axum_router();
        let lock = LockServer::new(LockService::new(own(), parts.clone()));
        let election = ElectionServer::new(ElectionService::new(own(), parts));
        let auth = AuthServer::new(AuthService::new(own()));
        let cluster = ClusterServer::new(ClusterService::new(own()));
        let maintenance = MaintenanceServer::new(MaintenanceService::new(own()));
        Self(Arc::new([
            GrpcService::new(server, kv),
            GrpcService::new(server, watch),
            GrpcService::new(server, lease),
            GrpcService::new(server, auth.max_decoding_message_size(largest)),
            GrpcService::new(server, cluster.max_decoding_message_size(largest)),
            GrpcService::new(server, maintenance.max_decoding_message_size(largest)),
            GrpcService::new(server, lock.max_decoding_message_size(largest)),
            GrpcService::new(server, election.max_decoding_message_size(largest)),
            GrpcService::new(server, HealthServer::new(HealthService::new(own()))),
        ]))
    }

    /// Builds a router for the same paths as [`DirectServices::find`].
    pub(in crate::api) fn into_router(self) -> Router {
        self.0.iter().cloned().fold(Router::new(), |router, service| {
            let path = format!("/{}/{{*method}}", service.name);
            router.route_service(&path, tower::service_fn(move |request| service.call(request)))
        })
    }
}

impl DirectServices for Services {
    type Service = GrpcService;

    fn find(&self, path: &str) -> Option<&GrpcService> {
        let (name, method) = path.strip_prefix('/')?.split_once('/')?;
        self.0.iter().find(|service| service.name == name && !method.is_empty())
    }

    fn call(
        service: &GrpcService,
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + Send + 'static + use<> {
        service.call(request)
    }
}

impl GrpcService {
    fn new<S>(server: &Arc<Server>, generated: S) -> Self
    where
        S: Service<Request, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        // Generated servers are always ready.
        let answer = Arc::new(move |request| generated.clone().call(request));
        Self { name: S::NAME, server: Arc::clone(server), answer }
    }

    /// Handles a call, records its metrics and gives errors Go's texts.
    fn call(&self, request: Request) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        let (measured, request) = Measured::begin(&self.server, request);
        let (uri, account) = (request.uri().clone(), request.extensions().get().cloned());
        let answer = match closed::is_checked(self.name) {
            true => (self.answer)(request),
            false => self.clone().answer_administrators(request).boxed(),
        };
        async move {
            let response = large::encode_if_marked(answer.await?.map(Body::new), account).await;
            Ok(measured.answer(compat::reword_status(response, uri.path())))
        }
    }

    async fn answer_administrators(self, request: Request) -> <Answer as Future>::Output {
        let (head, body) = request.into_parts();
        match closed::admit(&self.server, &head).await {
            Ok(()) => (self.answer)(Request::from_parts(head, body)).await,
            Err(refusal) => Ok(refusal.into_http()),
        }
    }
}

impl fmt::Debug for GrpcService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
