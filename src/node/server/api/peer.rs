//! Endpoints of the peer port other than raft's, which the `peer` crate serves.

mod leases;
mod members;

use std::sync::Arc;

use axum::Router;

use crate::server::Server;

pub(crate) fn router(server: &Arc<Server>) -> Router {
    members::router(server).merge(leases::router(server))
}
