//! Proposals: admission checks, request IDs, waiting for the apply, and choosing the timeout error.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use base::{MemberId, Term, limits};
use bytes::Bytes;
use consensus::{Busy, Status};
use prost::Message;
use state::{ApiError, Identity, Response, membership::Member};
use wire::{
    etcdserverpb::{
        AlarmRequest, AlarmType, InternalRaftRequest, RequestHeader, alarm_request::AlarmAction,
    },
    raftpb, v2pb,
};

use super::{
    Server,
    waiters::{LeaderFailed, Outcome},
};

/// Total size of the requests that may wait for a leader.
pub(super) const WAITING_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Minimum size charged per request, which limits the waiting requests to 16,384.
const WAITING_BYTES_LEAST: usize = 8 * 1024;
/// Retry delay when the raft thread's inbox is full.
const INBOX_PAUSE: Duration = Duration::from_millis(5);

/// Counts a proposal as pending until dropped, and then as failed unless it was applied. As in
/// etcd, a proposal whose client disconnects counts as failed.
struct Pending<'a> {
    server: &'a Server,
    is_applied: bool,
}

impl<'a> Pending<'a> {
    fn new(server: &'a Server) -> Self {
        server.proposals_pending.fetch_add(1, Ordering::Relaxed);
        Self { server, is_applied: false }
    }

    fn applied(mut self) {
        self.is_applied = true;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.server.proposals_pending.fetch_sub(1, Ordering::Relaxed);
        if !self.is_applied {
            self.server.metrics.proposals_failed.add(1);
        }
    }
}

/// Prevents concurrent alarm proposals. A guard is needed because the future is dropped if the
/// client that triggered the alarm disconnects.
struct Raising<'a>(&'a Server);

impl Drop for Raising<'_> {
    fn drop(&mut self) {
        self.0.raising_nospace.store(false, Ordering::Release);
    }
}

/// The error for a response that does not match its request type, which is a bug.
pub(super) fn mismatch() -> ApiError {
    ApiError::Other("the state machine returned an unexpected response type".to_owned())
}

impl Server {
    /// Proposes a request without a user, and waits until this member has applied it.
    ///
    /// # Errors
    /// The state machine's error; `RequestTooLarge`, `TooManyRequests`, `Stopped`; or a timeout,
    /// after which the request may still be applied.
    pub fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, ApiError>> {
        self.propose_as(None, request)
    }

    /// Proposes a request as `who`, whose permissions are checked at apply time. The request is
    /// encoded immediately, because the decoded form would add a kilobyte to every future that
    /// awaits this one.
    ///
    /// # Errors
    /// As [`Server::propose`].
    pub fn propose_as<'a>(
        &'a self,
        who: Option<&Identity>,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, ApiError>> + use<'a> {
        self.propose_in(None, who, request)
    }

    /// Like [`Server::propose_as`]. With a `term`, see [`consensus::Raft::propose_as_leader`].
    pub(super) fn propose_in<'a>(
        &'a self,
        term: Option<Term>,
        who: Option<&Identity>,
        mut request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, ApiError>> + use<'a> {
        let id = self.ids.next();
        let (username, auth_revision) =
            who.map_or_else(Default::default, |who| (who.user.clone(), who.revision));
        request.header = Some(RequestHeader { id, username, auth_revision });
        let op = state::v3_op(&request).unwrap_or("Unknown");
        self.propose_encoded(term, id, op, request.encode_to_vec().into())
    }

    async fn propose_encoded(
        &self,
        term: Option<Term>,
        id: u64,
        op: &'static str,
        payload: Bytes,
    ) -> Result<Response, ApiError> {
        if payload.len() > self.settings.max_request_bytes {
            return Err(ApiError::RequestTooLarge);
        }
        let started = self.now();
        let propose = |server: &Self| match term {
            Some(term) => server.raft.propose_as_leader(term, payload.clone()),
            None => server.raft.propose(payload.clone()),
        };
        let outcome = self.through_the_log(id, payload.len(), propose).await;
        // As in etcd, a request that was applied is a success, whatever its result.
        self.latencies().request(op, outcome.is_ok(), self.since(started));
        match outcome? {
            Outcome::Applied(result) => result,
            Outcome::Members(_) => Err(mismatch()),
        }
    }

    /// Proposes this member's attributes or the cluster version. `--max-request-bytes` does not
    /// apply.
    ///
    /// # Errors
    /// As [`Server::propose`].
    pub(super) async fn propose_own(
        &self,
        request: InternalRaftRequest,
    ) -> Result<Response, ApiError> {
        let id = self.ids.next();
        let header = Some(RequestHeader { id, ..Default::default() });
        let payload = InternalRaftRequest { header, ..request }.encode_to_vec();
        self.propose_unlimited(id, payload.into()).await
    }

    /// Like [`Server::propose_own`], in the format that etcd 3.4 needs.
    ///
    /// # Errors
    /// As [`Server::propose`].
    pub(super) async fn propose_v2(&self, path: String, val: String) -> Result<Response, ApiError> {
        let id = self.ids.next();
        let request =
            v2pb::Request { id, method: "PUT".to_owned(), path, val, ..Default::default() };
        self.propose_unlimited(id, request.encode_to_vec().into()).await
    }

    pub(super) async fn propose_unlimited(
        &self,
        id: u64,
        payload: Bytes,
    ) -> Result<Response, ApiError> {
        let propose = |server: &Self| server.raft.propose(payload.clone());
        match self.through_the_log(id, payload.len(), propose).await? {
            Outcome::Applied(result) => result,
            Outcome::Members(_) => Err(mismatch()),
        }
    }

    /// Assigns an ID to a configuration change, proposes it and waits until it is applied.
    ///
    /// # Errors
    /// The reason it was rejected at apply time, or as [`Server::propose`].
    pub async fn propose_conf_change(
        &self,
        mut change: raftpb::ConfChange,
    ) -> Result<Vec<Member>, ApiError> {
        let id = self.ids.next();
        change.id = id;
        let propose = |server: &Self| server.raft.propose_conf_change(change.clone());
        match self.through_the_log(id, 0, propose).await? {
            Outcome::Members(result) => result,
            Outcome::Applied(_) => Err(mismatch()),
        }
    }

    /// Submits a proposal with the given ID and size, and waits for its outcome.
    async fn through_the_log(
        &self,
        id: u64,
        bytes: usize,
        propose: impl Fn(&Self) -> Result<(), Busy>,
    ) -> Result<Outcome, ApiError> {
        self.admit()?;
        let start = self.clock.now();
        let pending = Pending::new(self);
        let outcome = async {
            if !self.raft_status.borrow().has_responsive_leader() {
                Box::pin(self.wait_for_leader(bytes)).await?;
            }
            let term = self.raft_status.borrow().term;
            let mut ticket = self.waiters.register(id, term);
            loop {
                match propose(self) {
                    Ok(()) => break,
                    Err(Busy::Full) => tokio::time::sleep(INBOX_PAUSE).await,
                    Err(Busy::Stopped) => return Err(ApiError::Stopped),
                }
            }
            let outcome = (&mut ticket.outcome).await.map_err(|_abandoned| ApiError::Stopped)?;
            outcome.map_err(|LeaderFailed| ApiError::TimeoutLeaderFail)
        };
        let waited = tokio::time::timeout(self.settings.request_timeout(), outcome).await;
        if matches!(waited, Ok(Ok(_))) {
            pending.applied();
        }
        waited.unwrap_or_else(|_elapsed| Err(self.timeout_since(start)))
    }

    /// Holds a request back until there is a leader. In raft's queue it could be applied after its
    /// client has given up, and overwrite a newer write by that client.
    pub(super) async fn wait_for_leader(&self, bytes: usize) -> Result<(), ApiError> {
        let bytes = bytes.clamp(WAITING_BYTES_LEAST, WAITING_BYTES_MAX);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let capacity = self.leaderless.try_acquire_many(bytes);
        let _room = capacity.map_err(|_full| ApiError::TooManyRequests)?;
        let mut status = self.raft_status.clone();
        let known = status.wait_for(Status::has_responsive_leader).await;
        known.map(|_status| ()).map_err(|_gone| ApiError::Stopped)
    }

    /// Fails the requests that were sent to a dead or silent leader, once an entry of a later term
    /// is applied and the earlier entries have completed their waiters. The requests are not
    /// proposed again: a leader that was only cut off may still forward them. After a transfer of
    /// leadership it usually does, so those requests keep waiting.
    pub(super) fn fail_lost_proposals(&self, applied_term: u64) {
        let suspected = self.raft_status.borrow().suspected_term.max(self.silence.term());
        if let Some(term) = suspected.filter(|term| term.get() < applied_term) {
            self.waiters.fail_through(term);
        }
    }

    /// Rejects proposals if too many committed entries are unapplied, or the server is stopping.
    fn admit(&self) -> Result<(), ApiError> {
        let commit = self.raft.commit().get();
        if commit.saturating_sub(*self.applied.borrow()) > limits::UNAPPLIED_ENTRIES_MAX {
            return Err(ApiError::TooManyRequests);
        }
        if self.stop.borrow().is_some() { Err(ApiError::Stopped) } else { Ok(()) }
    }

    /// Checks the backend quota. If `cost_bytes` does not fit, raises the NOSPACE alarm and rejects
    /// the request.
    ///
    /// # Errors
    /// `NoSpace`.
    pub async fn admit_cost(&self, cost_bytes: i64) -> Result<(), ApiError> {
        if cost_bytes == 0 || self.quota.allows(self.backend.load().sizes().total_bytes, cost_bytes)
        {
            return Ok(());
        }
        Box::pin(self.raise_alarm(AlarmType::Nospace)).await;
        Err(ApiError::NoSpace)
    }

    /// Raises a cluster-wide alarm for this member, unless it is already active or being proposed.
    pub(super) async fn raise_alarm(&self, kind: AlarmType) {
        let mine = self.member.get();
        let raised = |server: &Self| {
            server
                .alarms
                .list()
                .iter()
                .any(|alarm| alarm.alarm == i32::from(kind) && alarm.member_id == mine)
        };
        if raised(self) || self.raising_nospace.swap(true, Ordering::AcqRel) {
            return;
        }
        let _raising = Raising(self);
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: mine,
            alarm: kind.into(),
        };
        let request = InternalRaftRequest { alarm: Some(alarm), ..Default::default() };
        tracing::warn!(alarm = kind.as_str_name(), "raising an alarm");
        if let Err(error) = self.propose(request).await {
            tracing::warn!(%error, alarm = kind.as_str_name(), "failed to raise the alarm");
        }
    }

    /// Chooses among etcd's three timeout errors (docs/internals/etcd-behaviour.md, "Errors").
    fn timeout_since(&self, start: Instant) -> ApiError {
        let elected = *self.leader_elected.lock();
        if let Some(elected) = elected {
            let lost = elected.checked_sub(2 * self.settings.election);
            if start < elected && lost.is_some_and(|lost| start > lost) {
                return ApiError::TimeoutLeaderFail;
            }
        }
        let leader = self.raft_status.borrow().leader;
        let connected = match leader {
            None => true,
            Some(leader) if leader == self.member => self.quorum_connected_since(start),
            Some(leader) => self.connected_since(start, leader),
        };
        if connected { ApiError::Timeout } else { ApiError::TimeoutConnectionLost }
    }

    pub(super) fn connected_since(&self, start: Instant, peer: MemberId) -> bool {
        let since = self.transport.get().and_then(|transport| transport.active_since(peer));
        since.is_some_and(|since| since < start)
    }

    fn quorum_connected_since(&self, start: Instant) -> bool {
        let members = self.membership.members();
        let voters: Vec<_> = members.iter().filter(|member| !member.is_learner).collect();
        let connected = voters
            .iter()
            .filter(|member| member.id == self.member || self.connected_since(start, member.id))
            .count();
        connected > voters.len() / 2
    }
}
