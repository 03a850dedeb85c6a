//! Checks that precede every call: the `hasleader` metadata, restrictions on learners, and the
//! caller's identity.

use base::versions::NodeVersion;
use state::ApiError;
use tonic::{Request, Status};

use super::status::{refuse, refuse_as};
use crate::{api::AWAITS_RESTORE, auth::Credentials, server::Server};

/// Whether a learner serves a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnLearner {
    /// Serializable reads, Status and Snapshot.
    Answers,
    /// All other calls.
    Refuses,
}

/// Admits an ordinary call.
///
/// # Errors
/// `Unavailable`, which clients retry, while the cluster awaits a restore. Otherwise as
/// [`admit_management`].
pub(super) fn admit<T>(
    server: &Server,
    request: &Request<T>,
    on_learner: OnLearner,
) -> Result<(), Status> {
    if server.awaits_restore() {
        return Err(Status::unavailable(format!("etcdserver: {AWAITS_RESTORE}")));
    }
    admit_management(server, request, on_learner)
}

/// Admits a call that the manager needs to form and probe a cluster, even while the cluster awaits
/// a restore.
///
/// # Errors
/// `no leader` if the metadata has `hasleader: true` and no leader is known. `rpc not supported for
/// learner` on a learner. From 3.6 on, `invalid client api version` if that is not UTF-8.
pub(super) fn admit_management<T>(
    server: &Server,
    request: &Request<T>,
    on_learner: OnLearner,
) -> Result<(), Status> {
    if on_learner == OnLearner::Refuses && server.membership().is_learner(server.member_id()) {
        return Err(refuse_as(server.version(), &ApiError::NotSupportedForLearner));
    }
    let client_version = request.metadata().get("client-api-version");
    if client_version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err())
        && server.version() >= NodeVersion::V3_6
    {
        return Err(refuse(&ApiError::InvalidClientApiVersion));
    }
    if wants_leader(request) && server.raft_status().leader.is_none() {
        return Err(refuse(&ApiError::NoLeader));
    }
    Ok(())
}

/// Extracts the caller's unverified credentials.
pub(super) fn credentials<T>(request: &Request<T>) -> Credentials {
    Credentials::read(request.metadata().as_ref(), request.extensions())
}

/// Requires an authenticated user, unless auth is disabled.
///
/// # Errors
/// `invalid auth token`, `user name is empty`.
pub(super) async fn only_authenticated(
    server: &Server,
    caller: &Credentials,
) -> Result<(), Status> {
    server.identify_somebody(caller).await.map(drop).map_err(|error| refuse(&error))
}

/// Requires an administrator, unless auth is disabled.
///
/// # Errors
/// `invalid auth token`, `user name is empty`, `user name not found`, `permission denied`.
pub(super) async fn only_admin(server: &Server, caller: &Credentials) -> Result<(), Status> {
    server.identify_admin(caller).await.map(drop).map_err(|error| refuse(&error))
}

/// Like [`only_admin`], with the auth store's raw errors at version 3.5, which does not map them
/// to gRPC codes for four maintenance calls.
///
/// # Errors
/// As [`only_admin`], with code Unknown at version 3.5.
pub(super) async fn only_admin_with_store_errors(
    server: &Server,
    caller: &Credentials,
) -> Result<(), Status> {
    let admitted = server.identify_admin(caller).await;
    admitted.map(drop).map_err(|error| match error {
        error if server.version() >= NodeVersion::V3_6 => refuse(&error),
        ApiError::InvalidAuthToken => Status::unknown("auth: invalid auth token"),
        ApiError::UserEmpty => Status::unknown("auth: user name is empty"),
        ApiError::UserNotFound => Status::unknown("auth: user not found"),
        ApiError::PermissionDenied => Status::unknown("auth: permission denied"),
        error => refuse(&error),
    })
}

/// Whether the call's metadata has `hasleader: true`.
pub(super) fn wants_leader<T>(request: &Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

/// Resolves when the leader is lost, or never if `wants_leader` is false.
pub(super) async fn leader_lost(server: &Server, wants_leader: bool) {
    if !wants_leader {
        std::future::pending::<()>().await;
    }
    server.leader_lost().await;
}
