//! What every call passes first: the leader demanded by its metadata, what a learner may answer, and who calls.

use state::ApiError;
use tonic::{Request, Status};

use super::status::refuse;
use crate::{api::AWAITS_RESTORE, auth::Credentials, server::Server};

/// Which calls a learner answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnLearner {
    /// Serializable reads, Status and Snapshot.
    Answers,
    /// All else.
    Refuses,
}

/// Lets a call in, or says why not.
///
/// # Errors
/// `Unavailable`, on which clients try again, while a restore is awaited; else as [`admit_management`].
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

/// Lets in a call that the manager needs to form a cluster and to probe it, also while a restore is awaited.
///
/// # Errors
/// `no leader` where the metadata says `hasleader: true` and none is known;
/// `rpc not supported for learner` on a learner.
pub(super) fn admit_management<T>(
    server: &Server,
    request: &Request<T>,
    on_learner: OnLearner,
) -> Result<(), Status> {
    if on_learner == OnLearner::Refuses && server.membership().is_learner(server.member_id()) {
        return Err(refuse(&ApiError::NotSupportedForLearner));
    }
    if wants_leader(request) && server.raft_status().leader.is_none() {
        return Err(refuse(&ApiError::NoLeader));
    }
    Ok(())
}

/// Who calls, unchecked.
pub(super) fn credentials<T>(request: &Request<T>) -> Credentials {
    Credentials::read(request.metadata().as_ref(), request.extensions())
}

/// Lets in calls of somebody known; all while auth is off.
///
/// # Errors
/// `invalid auth token`, `user name is empty`.
pub(super) async fn only_somebody(server: &Server, caller: &Credentials) -> Result<(), Status> {
    server.identify_somebody(caller).await.map(drop).map_err(|error| refuse(&error))
}

/// Lets in calls of administrators; all while auth is off.
///
/// # Errors
/// `invalid auth token`, `user name is empty`, `user name not found`, `permission denied`.
pub(super) async fn only_admin(server: &Server, caller: &Credentials) -> Result<(), Status> {
    server.identify_admin(caller).await.map(drop).map_err(|error| refuse(&error))
}

/// The same with the auth store's own errors: for four maintenance calls etcd does not map them to gRPC's.
///
/// # Errors
/// As [`only_admin`], with code Unknown.
pub(super) async fn only_admin_with_store_errors(
    server: &Server,
    caller: &Credentials,
) -> Result<(), Status> {
    let admitted = server.identify_admin(caller).await;
    admitted.map(drop).map_err(|error| match error {
        ApiError::InvalidAuthToken => Status::unknown("auth: invalid auth token"),
        ApiError::UserEmpty => Status::unknown("auth: user name is empty"),
        ApiError::UserNotFound => Status::unknown("auth: user not found"),
        ApiError::PermissionDenied => Status::unknown("auth: permission denied"),
        error => refuse(&error),
    })
}

/// Whether the call's metadata says `hasleader: true`.
pub(super) fn wants_leader<T>(request: &Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

/// Resolves once the leader is lost; never for a stream that does not want one.
pub(super) async fn leader_lost(server: &Server, wants_leader: bool) {
    if !wants_leader {
        std::future::pending::<()>().await;
    }
    server.leader_lost().await;
}
