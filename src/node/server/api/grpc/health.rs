//! `grpc.health.v1`. As in etcd, only the empty service name is known. It reports SERVING except
//! during a defragmentation with `--experimental-stop-grpc-service-on-defrag`. Use `/health` to
//! find out whether a member is usable.

use std::{pin::Pin, sync::Arc};

use futures::{StreamExt, stream};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};
use wire::healthpb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health,
};

use crate::server::Server;

#[derive(Debug)]
pub(super) struct HealthService {
    server: Arc<Server>,
}

impl HealthService {
    pub(super) const fn new(server: Arc<Server>) -> Self {
        Self { server }
    }
}

const fn status(serving: bool) -> ServingStatus {
    if serving { ServingStatus::Serving } else { ServingStatus::NotServing }
}

const fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match request.get_ref().service.as_str() {
            "" => Ok(Response::new(answer(status(self.server.is_serving())))),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    /// Streams the current status and each change until the connection closes.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if request.get_ref().service.is_empty() {
            let states = self.server.serving().map(|serving| Ok(answer(status(serving))));
            return Ok(Response::new(Box::pin(states)));
        }
        let now = stream::iter([Ok(answer(ServingStatus::ServiceUnknown))]);
        Ok(Response::new(Box::pin(now.chain(stream::pending()))))
    }
}
