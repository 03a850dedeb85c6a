//! Closed by default: while auth is on, a service that is not known to check its callers itself is for administrators.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};

use super::status::refuse;
use crate::{auth::Credentials, server::Server};

/// Services that check permissions themselves; health and MemberList are open to all. A service is added here
/// by the change that adds its checks.
const CHECKED: &[&str] = &[
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "grpc.health.v1.Health",
];

/// Lets a gRPC call through if its service checks callers itself or an administrator calls.
pub(super) async fn unless_checked(
    State(server): State<Arc<Server>>,
    request: Request,
    next: Next,
) -> Response {
    if !is_checked(request.uri().path()) && server.auth().is_enabled() {
        let caller = Credentials::read(request.headers(), request.extensions());
        if let Err(error) = server.identify_admin(&caller).await {
            return refuse(&error).into_http();
        }
    }
    next.run(request).await
}

fn is_checked(path: &str) -> bool {
    let service = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    service.is_some_and(|(service, _)| CHECKED.contains(&service))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_services_of_the_list_are_left_to_themselves() {
        assert!(is_checked("/etcdserverpb.KV/Range") && is_checked("/etcdserverpb.Auth/UserAdd"));
        for path in ["/etcdserverpb.KVs/Range", "/v3lockpb.Locks/Lock", "/etcdserverpb.KV", "", "/"]
        {
            assert!(!is_checked(path), "{path}");
        }
    }
}
