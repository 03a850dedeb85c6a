//! Lease requests that are forwarded to the leader, in the format of etcd's `leasehttp`
//! (docs/internals/etcd-behaviour.md, "Between members").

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

use super::{FetchError, FetchRequest, Fetcher};

/// The body of `POST /leases/batch`.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseBatchRequest {
    #[prost(int64, repeated, tag = "1")]
    pub ids: Vec<i64>,
}

/// The response to a [`LeaseBatchRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct LeaseBatchResponse {
    #[prost(message, repeated, tag = "1")]
    pub renewed: Vec<LeaseKeepAliveResponse>,
}

impl Fetcher {
    /// `POST /leases`: renews a lease and returns its TTL in seconds.
    ///
    /// # Errors
    /// See [`FetchError`]. Status 404 means that the lease does not exist.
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

    /// `POST /leases/batch`, which Go etcd does not serve: renews many leases and returns their
    /// TTLs by ID. The TTL is 0 for a lease that does not exist. Leases that are about to expire
    /// are omitted.
    ///
    /// # Errors
    /// See [`FetchError`]. A member without this endpoint returns 404.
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

    /// `POST /leases/internal`: returns a lease's remaining TTL and, if requested, its keys.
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
        let query = LeaseTimeToLiveRequest { id, keys };
        let request = LeaseInternalRequest { lease_time_to_live_request: Some(query) };
        let answer: LeaseInternalResponse =
            self.post(url, "/leases/internal", &request, limit).await?;
        Ok(answer.lease_time_to_live_response.unwrap_or_default())
    }

    /// `GET /leases/batch`, which stock etcd lacks.
    ///
    /// # Errors
    /// See [`FetchError`]. `Status` comes only from a member that is starting, or from a proxy in
    /// front of it.
    pub async fn serves_lease_batches(
        &self,
        url: &str,
        limit: Duration,
    ) -> Result<bool, FetchError> {
        match self.ask(url, "/leases/batch", FetchRequest::get(limit)).await {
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
        let request = FetchRequest {
            method: Method::POST,
            body: Bytes::from(message.encode_to_vec()),
            kind: "application/protobuf",
            ..FetchRequest::get(limit)
        };
        let answer = self.ask(url, path, request).await?;
        T::decode(answer.body.clone()).map_err(|error| answer.unexpected(&error.to_string()))
    }
}
