//! Follows what changes in a cluster: keys by a watch, leases by their list, users by their revision.

use base::Revision;
use tonic::{Code, Status, Streaming};
use wire::etcdserverpb::{
    AuthStatusRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, WatchCreateRequest,
    WatchRequest, WatchResponse, watch_request::RequestUnion,
};

use crate::{
    connection::{Client, Connection},
    error::ClientError,
    health::HEALTH_KEY,
};

/// A watch of all keys. Dropping it resets the stream, which cancels the watcher on the member.
#[derive(Debug)]
pub struct Watch(Streaming<WatchResponse>);

impl Watch {
    /// What comes next. It may be cancelled at any moment.
    ///
    /// # Errors
    /// The connection's, or that the member ended it.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        self.0.message().await?.ok_or_else(|| Status::unavailable("the watch ended"))
    }
}

impl Client {
    /// Watches all keys from a revision on, that revision included; large answers come in fragments. Whoever has no right to it
    /// is told so by the first answer: call [`Client::revision`] before, which logs in.
    ///
    /// # Errors
    /// Any.
    pub async fn watch_all(&self, from: Revision) -> Result<Watch, ClientError> {
        let all = || vec![0].into();
        let create = WatchCreateRequest {
            key: all(),
            range_end: all(),
            start_revision: from.get(),
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let call = |to: Connection| {
            let request =
                WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
            // The request stream must end. While it is open, hyper keeps the HTTP/2 stream alive even after the response is
            // dropped, and the member keeps the watcher. etcd continues to send events on a half-closed stream.
            async move { to.watches().watch(tokio_stream::once(request)).await }
        };
        Ok(Watch(self.call("watch", call).await?.0))
    }

    /// The revision of the key space, as a quorum knows it.
    ///
    /// # Errors
    /// Any.
    pub async fn revision(&self) -> Result<Revision, ClientError> {
        Ok(self.get(HEALTH_KEY).await?.header.map_or(0, |header| header.revision).into())
    }

    /// The ids of all leases.
    ///
    /// # Errors
    /// Any.
    pub async fn leases(&self) -> Result<Vec<i64>, ClientError> {
        let call =
            |to: Connection| async move { to.leases().lease_leases(LeaseLeasesRequest {}).await };
        Ok(self.call("lease leases", call).await?.0.leases.into_iter().map(|it| it.id).collect())
    }

    /// For how many seconds a lease was granted; none if it is over.
    ///
    /// # Errors
    /// Any.
    pub async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, ClientError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let call = |to: Connection| async move { to.leases().lease_time_to_live(request).await };
        match self.call("lease time to live", call).await {
            Ok((answer, _)) => Ok((answer.ttl >= 0).then_some(answer.granted_ttl)),
            Err(ClientError::Refused { code: Code::NotFound, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The revision of users and roles; none where members do not tell it, as those of 3.4.
    ///
    /// # Errors
    /// Any.
    pub async fn auth_revision(&self) -> Result<Option<u64>, ClientError> {
        let call =
            |to: Connection| async move { to.roles().auth_status(AuthStatusRequest {}).await };
        match self.call("auth status", call).await {
            Ok((answer, _)) => Ok(Some(answer.auth_revision)),
            Err(ClientError::Refused { code: Code::Unimplemented, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
