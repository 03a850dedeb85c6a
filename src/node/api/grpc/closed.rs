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

/// Lets a call of a service that is not [checked](is_checked) through if auth is off or an administrator calls.
pub(super) async fn admit(server: &Server, call: &Parts) -> Result<(), Status> {
    if !server.auth().is_enabled() {
        return Ok(());
    }
    only_admin(server, &Credentials::read(&call.headers, &call.extensions)).await
}

/// Whether the service of this name checks its callers itself.
pub(super) fn is_checked(service: &str) -> bool {
    CHECKED.contains(&service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_services_of_the_list_are_left_to_themselves() {
        assert!(is_checked("etcdserverpb.KV") && is_checked("etcdserverpb.Auth"));
        for service in ["etcdserverpb.KVs", "v3lockpb.Locks", "KV", ""] {
            assert!(!is_checked(service), "{service}");
        }
    }
}
