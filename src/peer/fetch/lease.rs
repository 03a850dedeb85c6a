//! Questions to the leader about a lease's time. Format: etcd's `leasehttp` (docs/etcd-behaviour.md, "Between
//! members").

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use http::{Method, StatusCode};
use prost::Message;
use wire::{
    etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse,
    },
    leasepb::{LeaseInternalRequest, LeaseInternalResponse},
};

use super::{FetchError, Fetcher, Question};

/// The body of `POST /leases/batch`.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseBatchRequest {
    #[prost(int64, repeated, tag = "1")]
    pub ids: Vec<i64>,
}

/// The answer to it.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseBatchResponse {
    #[prost(message, repeated, tag = "1")]
    pub renewed: Vec<LeaseKeepAliveResponse>,
}

impl Fetcher {
    /// `POST /leases`: gives a lease its whole time again, in seconds.
    ///
    /// # Errors
    /// See [`FetchError`]; a lease that does not exist is a `Status` with 404.
    pub async fn renew_lease(
        &self,
        url: &str,
        id: i64,
        limit: Duration,
    ) -> Result<i64, FetchError> {
        let request = LeaseKeepAliveRequest { id };
        let answer: LeaseKeepAliveResponse = self.post(url, "/leases", &request, limit).await?;
        Ok(answer.ttl)
    }

    /// `POST /leases/batch`, which only members of ours have: renews many leases. The answer has their times by id, 0 for
    /// those that do not exist, and leaves out those that are about to end.
    ///
    /// # Errors
    /// See [`FetchError`]; a member without that path answers 404.
    pub async fn renew_leases(
        &self,
        url: &str,
        ids: &[i64],
        limit: Duration,
    ) -> Result<HashMap<i64, i64>, FetchError> {
        let request = LeaseBatchRequest { ids: ids.to_vec() };
        let answer: LeaseBatchResponse = self.post(url, "/leases/batch", &request, limit).await?;
        Ok(answer.renewed.into_iter().map(|lease| (lease.id, lease.ttl)).collect())
    }

    /// `POST /leases/internal`: what is known of a lease's time.
    ///
    /// # Errors
    /// As [`Fetcher::renew_lease`].
    pub async fn lease_time_to_live(
        &self,
        url: &str,
        id: i64,
        keys: bool,
        limit: Duration,
    ) -> Result<LeaseTimeToLiveResponse, FetchError> {
        let question = LeaseTimeToLiveRequest { id, keys };
        let request = LeaseInternalRequest { lease_time_to_live_request: Some(question) };
        let answer: LeaseInternalResponse =
            self.post(url, "/leases/internal", &request, limit).await?;
        Ok(answer.lease_time_to_live_response.unwrap_or_default())
    }

    /// `GET /leases`: whether the peer has that path. Etcd answers that it wants a POST, and so do members of ours since
    /// they know leases and users; earlier ones do not have it.
    ///
    /// # Errors
    /// See [`FetchError`]; a `Status` only of a member that is starting, or of a proxy before it.
    pub async fn tells_of_leases(&self, url: &str, limit: Duration) -> Result<bool, FetchError> {
        match self.ask(url, "/leases", Question::get(limit)).await {
            Err(FetchError::Status { status, .. }) if !status.is_server_error() => {
                Ok(status != StatusCode::NOT_FOUND)
            }
            Err(error) => Err(error),
            Ok(_) => Ok(true),
        }
    }

    async fn post<T: Message + Default>(
        &self,
        url: &str,
        path: &str,
        message: &impl Message,
        limit: Duration,
    ) -> Result<T, FetchError> {
        let question = Question {
            method: Method::POST,
            body: Bytes::from(message.encode_to_vec()),
            kind: "application/protobuf",
            ..Question::get(limit)
        };
        let answer = self.ask(url, path, question).await?;
        T::decode(answer.body.clone()).map_err(|error| answer.misunderstood(&error.to_string()))
    }
}
