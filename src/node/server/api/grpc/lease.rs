//! The Lease service. Grants and revocations are authorised when applied. Renewals and reads are
//! authorised here, as in etcd 3.5.33. See docs/internals/etcd-behaviour.md, "Leases".

mod renewals;
mod responses;

use std::sync::Arc;

use port::large;
use state::ApiError;
use tonic::{Request, Response, Status, Streaming};
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server::Lease,
};

use self::renewals::Renewals;
use super::{
    guard::{OnLearner, admit, credentials},
    status::refuse,
};
use crate::{auth::Credentials, server::Server};

#[derive(Debug)]
pub(super) struct LeaseService {
    server: Arc<Server>,
}

impl LeaseService {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server }
    }

    async fn grant(
        &self,
        caller: &Credentials,
        grant: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, ApiError> {
        let who = self.server.identify_somebody(caller).await?;
        self.server.grant_lease(who.as_ref(), grant).await
    }

    async fn revoke(&self, caller: &Credentials, id: i64) -> Result<LeaseRevokeResponse, ApiError> {
        let who = self.server.identify_somebody(caller).await?;
        self.server.revoke_lease(who.as_ref(), id).await
    }

    async fn time_to_live(
        &self,
        caller: &Credentials,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, ApiError> {
        let (server, id) = (&self.server, request.id);
        let who = server.identify_somebody(caller).await?;
        let auth = server.auth();
        if request.keys && auth.is_admin(who.as_ref()).is_err() {
            auth.may_range_all(who.as_ref(), &server.lessor().keys(id))?;
        }
        let mut known = match server.lease_time_to_live(id, request.keys).await {
            Err(ApiError::LeaseNotFound) => {
                LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() }
            }
            known => known?,
        };
        if request.keys {
            auth.is_current(who.as_ref())?;
        }
        known.header = Some(server.header());
        Ok(known)
    }

    async fn leases(&self, caller: &Credentials) -> Result<LeaseLeasesResponse, ApiError> {
        let server = &self.server;
        let who = server.identify_somebody(caller).await?;
        let auth = server.auth();
        let list = server.lessor().list();
        if auth.is_enabled() && auth.is_admin(who.as_ref()).is_err() {
            for (id, _) in &list {
                auth.may_range_all(who.as_ref(), &server.lessor().keys(*id))?;
            }
            auth.is_current(who.as_ref())?;
        }
        let leases = list.into_iter().map(|(id, _)| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: Some(server.header()), leases })
    }
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream = Renewals;

    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let granted = self.grant(&caller, request.into_inner()).await;
        granted.map(Response::new).map_err(|error| refuse(&error))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let revoked = self.revoke(&caller, request.into_inner().id).await;
        revoked.map(Response::new).map_err(|error| refuse(&error))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Renewals>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        Ok(Response::new(renewals::serve(&self.server, request)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let known = self.time_to_live(&caller, &request.into_inner()).await;
        known.map(large::answer).map_err(|error| refuse(&error))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let listed = self.leases(&credentials(&request)).await;
        listed.map(large::answer).map_err(|error| refuse(&error))
    }
}
