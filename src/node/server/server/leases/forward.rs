//! Forwards keep-alive and time-to-live requests to the leader. It uses etcd's own peer endpoints,
//! so mixed clusters work in both directions.

use std::{collections::HashMap, sync::Arc, time::Duration};

use base::MemberId;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use peer::fetch::FetchError;
use state::ApiError;
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::task::AbortOnDropHandle;
use wire::etcdserverpb::LeaseTimeToLiveResponse;

use super::LeaseError;
use crate::server::Server;

/// Delay before a retry.
const PAUSE: Duration = Duration::from_millis(50);
/// Concurrent requests for those renewals of one call that a batch did not answer.
const SINGLES_MAX: usize = 32;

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

/// The results of a call's renewals so far, by lease ID.
#[derive(Debug, Default)]
pub(crate) struct Renewed(Mutex<HashMap<i64, (i64, Instant)>>);

impl Renewed {
    /// The TTL in seconds, which is 0 for a lease that does not exist, and when it was recorded.
    pub(crate) fn get(&self, id: i64) -> Option<(i64, Instant)> {
        self.0.lock().get(&id).copied()
    }

    /// Records pairs of an ID and a TTL.
    pub(crate) fn record(&self, ttls: impl IntoIterator<Item = (i64, i64)>) {
        let now = Instant::now();
        self.0.lock().extend(ttls.into_iter().map(|(id, ttl)| (id, (ttl, now))));
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }

    fn missing(&self, ids: &[i64]) -> Vec<i64> {
        let ttls = self.0.lock();
        ids.iter().copied().filter(|id| !ttls.contains_key(id)).collect()
    }
}

impl Server {
    /// Renews up to [`super::batch::RENEWALS_MAX`] leases through the leader. Results appear in
    /// `renewed` while this future is polled, so the caller can use them before the last is known.
    ///
    /// # Errors
    /// `Timeout` if none was renewed for that long, `Stopped`.
    pub(crate) async fn renew_leases(
        self: &Arc<Self>,
        ids: &[i64],
        renewed: &Renewed,
    ) -> Result<(), ApiError> {
        loop {
            let before = renewed.count();
            match self.by_the_leader(|leader| self.renew_missing(leader, ids, renewed)).await {
                Err(ApiError::Timeout) if renewed.count() > before => {}
                outcome => return outcome,
            }
        }
    }

    /// Renews those of `ids` that `renewed` lacks, and adds them to it.
    async fn renew_missing(
        self: &Arc<Self>,
        leader: Option<MemberId>,
        ids: &[i64],
        renewed: &Renewed,
    ) -> Result<(), LeaseError> {
        let missing = renewed.missing(ids);
        if leader.ok_or(LeaseError::NotPrimary)? == self.member {
            let leases = self.renew_all_as_leader(&missing).await?;
            renewed.record(leases.iter().map(|lease| (lease.id, lease.ttl)));
        } else {
            let ttls = self.renew_in_batch(missing).await?;
            renewed.record(ids.iter().filter_map(|id| Some((*id, *ttls.get(id)?))));
        }
        // These are tasks, because a client that stops reading would otherwise keep their turns.
        let single = |id| {
            let server = Arc::clone(self);
            let renewal =
                async move { (id, server.ask_leader(leader, id, LeaseRequest::Renew).await) };
            AbortOnDropHandle::new(tokio::spawn(renewal))
        };
        let mut singles =
            stream::iter(renewed.missing(ids)).map(single).buffer_unordered(SINGLES_MAX);
        while let Some(joined) = singles.next().await {
            let (id, ttl) = match joined.map_err(|_stopping| LeaseError::Behind)? {
                (id, Err(LeaseError::NotFound)) => (id, 0),
                (id, answer) => (id, answer?.ttl),
            };
            renewed.record([(id, ttl)]);
        }
        Ok(())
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
        let request = LeaseRequest::TimeToLive { keys };
        self.by_the_leader(|leader| self.ask_leader(leader, id, request)).await
    }

    /// Retries against the current leader until it responds or the request times out.
    async fn by_the_leader<T, F: Future<Output = Result<T, LeaseError>>>(
        &self,
        ask: impl Fn(Option<MemberId>) -> F,
    ) -> Result<T, ApiError> {
        let call = async {
            loop {
                let leader = self.lease_leader();
                let response = tokio::select! {
                    biased;
                    response = ask(leader) => response,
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
        let _guard = self.lease_requests.of(request).acquire().await;
        for url in &member.peer_urls {
            match self.ask_at(url, id, request).await {
                Ok(answer) => return Ok(answer),
                // A 404 with an empty body means an unknown path, as from a proxy.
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
