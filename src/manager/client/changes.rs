//! Calls that track changes in a cluster: a watch of all keys, the lease list and the auth
//! revision.

mod fragments;
pub(crate) mod replay;

use base::{
    Revision,
    versions::{Capability, Release},
};
use tonic::{Code, Status, Streaming};
use tower::util::MapResponse;
use wire::etcdserverpb::{
    AuthStatusRequest, AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_client::WatchClient, watch_request::RequestUnion,
};

use crate::{
    auth::{REFUSES, WANTS_NONE},
    connection::{Client, Connection},
    error::ClientError,
    health::HEALTH_KEY,
};

/// The largest response that [`Client::watch_all`] accepts. A larger one ends the watch with [`Code::OutOfRange`].
pub const WATCH_RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The state of a cluster's access control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthState {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Grows with every change to users and roles and with `auth disable`, but not with `auth enable`. `None` if unknown.
    pub revision: Option<u64>,
}

/// A watch of all keys. Dropping it resets the stream, which cancels the watcher on the member.
#[derive(Debug)]
pub struct Watch(Streaming<WatchResponse>);

impl Watch {
    /// Waits for the next response. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection breaks or the member closes the watch.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        self.0.message().await?.ok_or_else(|| Status::unavailable("the member closed the watch"))
    }
}

/// The only request of a watch of all keys.
///
/// The request stream must end after it. While it is open, hyper keeps the HTTP/2 stream alive even after the response is dropped, and
/// the member keeps the watcher. etcd continues to send events on a half-closed stream.
fn request_all(from: Revision) -> WatchRequest {
    let all = || vec![0].into();
    let create = WatchCreateRequest {
        key: all(),
        range_end: all(),
        start_revision: from.get(),
        ..WatchCreateRequest::default()
    };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

impl Client {
    /// Watches all keys, starting at revision `from`. The first response reports a missing
    /// permission. A watch cannot log in, so call [`Client::revision`] first.
    ///
    /// Responses are not fragmented, because etcd needs time quadratic in the number of events to
    /// split one.
    pub async fn watch_all(&self, from: Revision) -> Result<Watch, ClientError> {
        let call = |to: Connection| {
            let mut watches = to.watches().max_decoding_message_size(WATCH_RESPONSE_BYTES_MAX);
            async move { watches.watch(tokio_stream::once(request_all(from))).await }
        };
        Ok(Watch(self.call("watch", call).await?.0))
    }

    /// Like [`Client::watch_all`], for responses of any size. The client splits a large one into fragments of about 64 KiB as it
    /// arrives. All but the last have `fragment` set, and only the first has a header.
    pub async fn watch_all_in_fragments(&self, from: Revision) -> Result<Watch, ClientError> {
        let call = |to: Connection| {
            let (channel, bearer) = to.into_parts();
            let channel = MapResponse::new(channel, fragments::split);
            // Only a single event can be large, and the member's `max-request-bytes` limits that.
            let mut watches = WatchClient::with_interceptor(channel, bearer)
                .max_decoding_message_size(usize::MAX);
            async move { watches.watch(tokio_stream::once(request_all(from))).await }
        };
        Ok(Watch(self.call("watch", call).await?.0))
    }

    /// Returns the current revision, using a linearizable read.
    pub async fn revision(&self) -> Result<Revision, ClientError> {
        Ok(self.get(HEALTH_KEY).await?.header.map_or(0, |header| header.revision).into())
    }

    /// The ids of all leases.
    pub async fn leases(&self) -> Result<Vec<i64>, ClientError> {
        let call =
            |to: Connection| async move { to.leases().lease_leases(LeaseLeasesRequest {}).await };
        Ok(self.call("lease leases", call).await?.0.leases.into_iter().map(|it| it.id).collect())
    }

    /// The granted TTL of a lease in seconds, or `None` if the lease no longer exists.
    pub async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, ClientError> {
        Ok(self.lease(id).await?.map(|lease| lease.granted_ttl))
    }

    /// The seconds until a lease expires, or `None` if it no longer exists.
    pub async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, ClientError> {
        Ok(self.lease(id).await?.map(|lease| lease.ttl))
    }

    async fn lease(&self, id: i64) -> Result<Option<LeaseTimeToLiveResponse>, ClientError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let call = |to: Connection| async move { to.leases().lease_time_to_live(request).await };
        match self.call("lease time to live", call).await {
            Ok((answer, _)) => Ok((answer.granted_ttl > 0).then_some(answer)),
            Err(ClientError::Refused { code: Code::NotFound, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The state of access control, or `None` unless every member has the `AuthStatus` call. If the member rejects this
    /// client's user, authentication is enabled and the revision is unknown.
    ///
    /// `oldest` is the release of the cluster's oldest member, if known. Stock etcd 3.5 writes the call to its log, and a 3.4
    /// member panics on that entry at every start.
    pub async fn auth_state(
        &self,
        oldest: Option<Release>,
    ) -> Result<Option<AuthState>, ClientError> {
        if !oldest.is_some_and(|release| release.can(Capability::AuthStatus)) {
            return Ok(None);
        }
        let call =
            |to: Connection| async move { to.roles().auth_status(AuthStatusRequest {}).await };
        match self.call("auth status", call).await {
            Ok((status, _)) => Ok(Some(AuthState {
                enabled: status.enabled,
                revision: Some(status.auth_revision),
            })),
            Err(ClientError::Refused { code: Code::Unimplemented, .. }) => Ok(None),
            Err(
                ClientError::NoUser
                | ClientError::WrongUser { .. }
                | ClientError::Password { .. }
                | ClientError::Refused { code: Code::PermissionDenied, .. },
            ) => Ok(Some(AuthState { enabled: true, revision: None })),
            Err(error) => Err(error),
        }
    }

    /// Whether authentication is enabled, for members without `AuthStatus`. This is a login with an empty name, which no user can
    /// have. A member with authentication enabled logs the attempt.
    pub async fn is_auth_enabled(&self) -> Result<bool, ClientError> {
        let call = |to: Connection| async move {
            to.users().authenticate(AuthenticateRequest::default()).await
        };
        match self.call("authenticate", call).await {
            Ok(_) => Ok(true),
            Err(ClientError::Refused { message, .. }) if message.contains(WANTS_NONE) => Ok(false),
            Err(ClientError::Refused { message, .. })
                if REFUSES.iter().any(|refusal| message.contains(refusal)) =>
            {
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }
}
