//! Deny by default: while auth is enabled, only administrators may call a service that is not known
//! to check permissions itself.

use http::request::Parts;
use tonic::Status;

use super::guard::only_admin;
use crate::{auth::Credentials, server::Server};

/// Services that check permissions themselves. Health and MemberList are open to all. Add a service
/// here only together with its checks.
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

/// Admits a call to a service that is not [checked](is_checked), if auth is disabled or the caller
/// is an administrator.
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
    fn only_listed_services_check_their_own_callers() {
        assert!(is_checked("etcdserverpb.KV") && is_checked("etcdserverpb.Auth"));
        for service in ["etcdserverpb.KVs", "v3lockpb.Locks", "KV", ""] {
            assert!(!is_checked(service), "{service}");
        }
    }
}
