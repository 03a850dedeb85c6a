//! Closed by default: while auth is on, a service that is not known to check its callers itself is for administrators.

use http::request::Parts;
use tonic::Status;

use super::guard::only_admin;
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
pub(super) async fn admit(server: &Server, call: &Parts) -> Result<(), Status> {
    if is_checked(call.uri.path()) || !server.auth().is_enabled() {
        return Ok(());
    }
    only_admin(server, &Credentials::read(&call.headers, &call.extensions)).await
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
