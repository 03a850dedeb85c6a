//! Forwards keep-alive and time-to-live requests to the leader. It uses etcd's own peer endpoints,
//! so mixed clusters work in both directions.

use std::time::Duration;

use base::MemberId;
use peer::fetch::FetchError;
use state::ApiError;
use tokio::sync::Semaphore;
use wire::etcdserverpb::LeaseTimeToLiveResponse;

use super::LeaseError;
use crate::server::Server;

/// Delay before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// A lease request that only the leader can serve.
#[derive(Debug, Clone, Copy)]
enum LeaseRequest {
    /// Resets the TTL, which the response returns in `ttl`.
    Renew,
    /// Reads the remaining TTL, and optionally the attached keys.
    TimeToLive { keys: bool },
}

/// Limits in-flight requests to the leader. Renewals have their own limit, so that they never queue
/// behind time-to-live requests.
#[derive(Debug)]
pub(in crate::server) struct Turns {
    renew: Semaphore,
    time_to_live: Semaphore,
}

impl Turns {
    pub(in crate::server) fn new(each: usize) -> Self {
        Self { renew: Semaphore::new(each), time_to_live: Semaphore::new(each) }
    }

    const fn of(&self, request: LeaseRequest) -> &Semaphore {
        match request {
            LeaseRequest::Renew => &self.renew,
            LeaseRequest::TimeToLive { .. } => &self.time_to_live,
        }
    }
}

impl Server {
    /// Renews a lease through the leader. Returns the TTL in seconds.
    ///
    /// # Errors
    /// `LeaseNotFound`, `Timeout`.
    pub(crate) async fn renew_lease(&self, id: i64) -> Result<i64, ApiError> {
        self.by_the_leader(id, LeaseRequest::Renew).await.map(|answer| answer.ttl)
    }

    /// Gets a lease's remaining TTL from the leader.
    ///
    /// # Errors
    /// `LeaseNotFound`, `Timeout`.
    pub(crate) async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, ApiError> {
        self.by_the_leader(id, LeaseRequest::TimeToLive { keys }).await
    }

    /// Retries against the current leader until it responds or the request times out.
    async fn by_the_leader(
        &self,
        id: i64,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, ApiError> {
        let call = async {
            loop {
                let leader = self.lease_leader();
                let response = tokio::select! {
                    biased;
                    response = self.ask_leader(leader, id, request) => response,
                    () = self.lease_leader_changed(leader) => continue,
                };
                match response {
                    Ok(answer) => return Ok(answer),
                    Err(LeaseError::NotFound) => return Err(ApiError::LeaseNotFound),
                    Err(LeaseError::NotPrimary | LeaseError::Behind) => {}
                }
                if self.stop.borrow().is_some() {
                    return Err(ApiError::Stopped);
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        let limit = self.settings.request_timeout();
        tokio::time::timeout(limit, call).await.unwrap_or(Err(ApiError::Timeout))
    }

    async fn answer_as_leader(
        &self,
        id: i64,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, LeaseError> {
        match request {
            LeaseRequest::Renew => self.renew_as_leader(id).await.map(renewed),
            LeaseRequest::TimeToLive { keys } => self.time_to_live_as_leader(id, keys).await,
        }
    }

    /// The leader, even if raft has not learned of it yet. Raft processes no messages while the
    /// disk stalls, but the clients of this member must still renew their leases.
    pub(super) fn lease_leader(&self) -> Option<MemberId> {
        let heartbeat = *self.last_heartbeat.borrow();
        let status = self.raft_status.borrow();
        let newer = heartbeat.filter(|(term, _)| *term > status.term.get());
        newer.map(|(_, sender)| sender).or(status.leader)
    }

    pub(super) async fn lease_leader_changed(&self, from: Option<MemberId>) {
        let (mut status, mut heartbeat) =
            (self.raft_status.clone(), self.last_heartbeat.subscribe());
        while self.lease_leader() == from {
            tokio::select! {
                Ok(()) = status.changed() => {}
                _ = heartbeat.changed() => {}
            }
        }
    }

    async fn ask_leader(
        &self,
        leader: Option<MemberId>,
        id: i64,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, LeaseError> {
        if leader == Some(self.member) {
            return self.answer_as_leader(id, request).await;
        }
        let Some(member) = leader.and_then(|leader| self.membership.member(leader)) else {
            return Err(LeaseError::NotPrimary);
        };
        if let LeaseRequest::Renew = request
            && let Some(ttl) = self.renew_in_batch(id).await
        {
            return if ttl == 0 { Err(LeaseError::NotFound) } else { Ok(renewed(ttl)) };
        }
        let _guard = self.lease_requests.of(request).acquire().await;
        for url in &member.peer_urls {
            match self.ask_at(url, id, request).await {
                Ok(answer) => return Ok(answer),
                // A 404 with an empty body means an unknown path: the leader is an older build.
                Err(FetchError::Status { status, text, .. })
                    if status == 404 && !text.is_empty() =>
                {
                    return Err(LeaseError::NotFound);
                }
                Err(error) => tracing::debug!(%error, "failed to forward a lease request"),
            }
        }
        Err(LeaseError::Behind)
    }

    async fn ask_at(
        &self,
        url: &str,
        id: i64,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, FetchError> {
        let limit = self.settings.request_timeout();
        match request {
            LeaseRequest::Renew => self.fetcher.renew_lease(url, id, limit).await.map(renewed),
            LeaseRequest::TimeToLive { keys } => {
                self.fetcher.lease_time_to_live(url, id, keys, limit).await
            }
        }
    }
}

fn renewed(ttl: i64) -> LeaseTimeToLiveResponse {
    LeaseTimeToLiveResponse { ttl, ..Default::default() }
}
