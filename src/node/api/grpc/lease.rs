//! The Lease service. Grants and revocations are authorised when applied. Renewals and reads are
//! authorised here, as in etcd 3.5.33. See docs/internals/etcd-behaviour.md, "Leases".

use std::{pin::Pin, sync::Arc};

use futures::{Stream, stream};
use port::large;
use state::ApiError;
use tonic::{Request, Response, Status, Streaming};
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server::Lease,
};

use super::{
    guard::{OnLearner, admit, credentials, leader_lost, wants_leader},
    status::refuse,
};
use crate::{auth::Credentials, server::Server};

#[derive(Debug)]
pub(super) struct LeaseService {
    server: Arc<Server>,
}

/// The responses of a keepalive stream.
type Renewals = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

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

/// The state of a keepalive stream.
struct Renewing {
    server: Arc<Server>,
    caller: Credentials,
    wants_leader: bool,
    requests: Streaming<LeaseKeepAliveRequest>,
}

impl Renewing {
    /// Handles the next request. Returns `None` when the client has no more.
    async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse, Status>> {
        let server = &self.server;
        let end = tokio::select! {
            answer = answer(server, &self.caller, &mut self.requests) => return answer,
            () = leader_lost(server, self.wants_leader) => ApiError::NoLeader,
            () = server.streams_end() => ApiError::Stopped,
        };
        Some(Err(refuse(&end)))
    }
}

async fn answer(
    server: &Server,
    caller: &Credentials,
    requests: &mut Streaming<LeaseKeepAliveRequest>,
) -> Option<Result<LeaseKeepAliveResponse, Status>> {
    let id = match requests.message().await {
        Ok(request) => request?.id,
        Err(status) => return Some(Err(status)),
    };
    // As in etcd, take the header before the renewal, so that its revision is not newer than the
    // renewal.
    let header = Some(server.header());
    let renewed = match may_renew(server, caller, id).await {
        Ok(()) => server.renew_lease(id).await,
        Err(error) => Err(error),
    };
    let ttl = match renewed {
        Err(ApiError::LeaseNotFound) => 0,
        Err(error) => return Some(Err(refuse(&error))),
        Ok(ttl) => ttl,
    };
    Some(Ok(LeaseKeepAliveResponse { header, id, ttl }))
}

/// Renewing a lease keeps its keys alive, so the caller must be allowed to write all of them.
async fn may_renew(server: &Server, caller: &Credentials, id: i64) -> Result<(), ApiError> {
    let who = server.identify_somebody(caller).await?;
    let auth = server.auth();
    if !auth.is_enabled() || auth.is_admin(who.as_ref()).is_ok() {
        return Ok(());
    }
    auth.may_put_all(who.as_ref(), &server.lessor().keys(id))?;
    auth.is_current(who.as_ref())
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
        let renewing = Renewing {
            server: Arc::clone(&self.server),
            caller: credentials(&request),
            wants_leader: wants_leader(&request),
            requests: request.into_inner(),
        };
        // An error ends the stream.
        let answers = stream::unfold(Some(renewing), async |renewing| {
            let mut renewing = renewing?;
            let answer = renewing.next().await?;
            let goes_on = answer.is_ok();
            Some((answer, goes_on.then_some(renewing)))
        });
        Ok(Response::new(Box::pin(answers)))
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
