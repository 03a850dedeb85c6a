//! Lease requests. Grants and revocations go through the log. The leader renews and expires leases,
//! so other members forward keep-alive and time-to-live requests to it ([`forward`], [`batch`]).

pub(super) mod batch;
pub(super) mod forward;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use base::Term;
use futures::{StreamExt, stream};
use state::{ApiError, Identity, LeaseChange, Response, quota};
use tokio::time::MissedTickBehavior;
use wire::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
};

use super::{Server, propose::mismatch};
use crate::expiry::Renewal;

/// Interval between checks for expired leases, as in etcd.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum leases revoked per check. Their revocations are proposed together.
const EXPIRIES_PER_CHECK: usize = 500;
/// Maximum leases in one checkpoint entry.
const CHECKPOINTS_PER_CHECK: usize = 500;

/// Why this member cannot renew a lease or report its TTL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaseError {
    /// This member is not the leader, or has not applied the first entry of its term.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The lease does not exist.
    #[error("lease not found")]
    NotFound,
    /// This member lags behind the commit index, or has no quorum.
    #[error("waiting for node to catch up its applied index has timed out")]
    Behind,
}

impl Server {
    /// Grants a lease; id 0 lets the server choose.
    ///
    /// # Errors
    /// `LeaseExists`, `LeaseTtlTooLarge`, `NoSpace`; as [`Server::propose`].
    pub(crate) async fn grant_lease(
        &self,
        who: Option<&Identity>,
        mut grant: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, ApiError> {
        while grant.id == 0 {
            grant.id = (self.ids.next() & (u64::MAX >> 1)).cast_signed();
        }
        let request = InternalRaftRequest { lease_grant: Some(grant), ..Default::default() };
        self.admit_cost(quota::cost(&request)).await?;
        match self.propose_as(who, request).await? {
            Response::LeaseGrant(mut granted) => {
                self.fill(&mut granted.header);
                Ok(granted)
            }
            _ => Err(mismatch()),
        }
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// `LeaseNotFound`, `PermissionDenied` (for one of its keys); as [`Server::propose`].
    pub(crate) async fn revoke_lease(
        &self,
        who: Option<&Identity>,
        id: i64,
    ) -> Result<LeaseRevokeResponse, ApiError> {
        match self.propose_as(who, revocation(id)).await? {
            Response::LeaseRevoke(mut revoked) => {
                self.fill(&mut revoked.header);
                Ok(revoked)
            }
            _ => Err(mismatch()),
        }
    }

    /// Renews a lease for a member that forwards a stream's renewals one at a time, as stock etcd
    /// does. A round trip for each would lose leases that a stock leader keeps, so a recent
    /// confirmation suffices. Any successor is elected after that confirmation began, and adds an
    /// election timeout to every lease, which covers this renewal.
    pub(crate) async fn renew_forwarded(self: &Arc<Self>, id: i64) -> Result<i64, LeaseError> {
        let age_max = self.settings.election / 2;
        let (commit, mut applied) = (self.raft.commit().get(), self.applied.subscribe());
        let is_applied = async { applied.wait_for(|applied| *applied >= commit).await.is_ok() };
        if tokio::time::timeout(age_max, is_applied).await == Ok(true)
            && let Some((term, began)) = self.expiry.confirmed()
            && self.since(began) < age_max
            && self.is_leader_of(term)
        {
            if self.since(began) > age_max / 4 {
                let server = Arc::clone(self);
                self.runtime.spawn(async move { server.confirm_primary().await });
            }
            if let Ok(ttl) = self.renew_in(term, id).await {
                return Ok(ttl);
            }
        }
        self.renew_as_leader(id).await
    }

    /// Renews a lease on the leader. If the lease has expired, waits for its revocation.
    async fn renew_as_leader(&self, id: i64) -> Result<i64, LeaseError> {
        self.renew_in(self.confirm_primary().await?, id).await
    }

    async fn renew_in(&self, term: u64, id: i64) -> Result<i64, LeaseError> {
        let mut is_cleared = false;
        loop {
            if self.expiry.term() != Some(term) {
                return Err(LeaseError::NotPrimary);
            }
            match self.expiry.renew(id, self.now()) {
                // The next pass renews the lease again, so that the write does not use up its TTL.
                Renewal::Renewed { noted: true, .. } if !is_cleared => {
                    self.checkpoint(term, vec![(id, 0)]).await?;
                    is_cleared = true;
                }
                Renewal::Renewed { ttl, .. } => {
                    self.metrics.leases.renewed.add(1);
                    return Ok(ttl);
                }
                Renewal::Unknown => return Err(LeaseError::NotFound),
                Renewal::NotPrimary => return Err(LeaseError::NotPrimary),
                Renewal::Ended => self.revoked_or_deposed(id, term).await?,
            }
        }
    }

    /// Renews a batch of leases on the leader. An unknown lease gets TTL 0. A lease that has
    /// expired or has a checkpoint is omitted, so that the others do not wait for the log.
    pub(crate) async fn renew_all_as_leader(
        &self,
        ids: &[i64],
    ) -> Result<Vec<LeaseKeepAliveResponse>, LeaseError> {
        let term = self.confirm_primary().await?;
        let mut answers = Vec::with_capacity(ids.len());
        for &id in ids {
            if self.expiry.term() != Some(term) {
                return Err(LeaseError::NotPrimary);
            }
            let ttl = match self.expiry.renew(id, self.now()) {
                Renewal::Renewed { ttl, noted: false } => {
                    self.metrics.leases.renewed.add(1);
                    ttl
                }
                Renewal::Unknown => 0,
                Renewal::NotPrimary => return Err(LeaseError::NotPrimary),
                Renewal::Renewed { noted: true, .. } | Renewal::Ended => continue,
            };
            answers.push(LeaseKeepAliveResponse { header: None, id, ttl });
        }
        Ok(answers)
    }

    /// Serves `LeaseTimeToLive` on the leader. The caller fills in the header.
    pub(crate) async fn time_to_live_as_leader(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, LeaseError> {
        self.confirm_primary().await?;
        let remaining = self.expiry.remaining(id, self.now()).ok_or(LeaseError::NotPrimary)?;
        let remaining = remaining.ok_or(LeaseError::NotFound)?;
        let terms = self.lessor.lookup(id).ok_or(LeaseError::NotFound)?;
        Ok(LeaseTimeToLiveResponse {
            header: None,
            id,
            ttl: i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX),
            granted_ttl: terms.ttl,
            keys: if keys { self.lessor.keys(id) } else { Vec::new() },
        })
    }

    /// Confirms with a quorum that this member is still the leader: one that was paused has stale
    /// lease deadlines. Returns the term in which it is the primary.
    async fn confirm_primary(&self) -> Result<u64, LeaseError> {
        let term = self.expiry.term().ok_or(LeaseError::NotPrimary)?;
        if !self.is_leader() {
            return Err(LeaseError::NotPrimary);
        }
        let began = self.now();
        self.linearizable_read().await.map_err(|_error| LeaseError::Behind)?;
        if !self.is_leader_of(term) {
            return Err(LeaseError::NotPrimary);
        }
        self.expiry.confirm(term, began);
        Ok(term)
    }

    fn is_leader_of(&self, term: u64) -> bool {
        let status = self.raft_status.borrow();
        status.leader == Some(self.member) && status.term.get() == term
    }

    async fn deposed(&self, term: u64) {
        let mut status = self.raft_status.clone();
        drop(
            status.wait_for(|now| now.leader != Some(self.member) || now.term.get() != term).await,
        );
    }

    async fn revoked_or_deposed(&self, id: i64, term: u64) -> Result<(), LeaseError> {
        let mut applied = self.applied.subscribe();
        let revoked =
            async { while self.lessor.lookup(id).is_some() && applied.changed().await.is_ok() {} };
        let ended = tokio::time::timeout(self.settings.request_timeout(), async {
            tokio::select! { _ = revoked => {} () = self.deposed(term) => {} }
        });
        ended.await.map_err(|_elapsed| LeaseError::Behind)
    }

    /// Promotes or demotes this member as the lease primary, based on the current leader and the
    /// applied term.
    pub(super) fn follow_leadership(&self) {
        let term = || {
            let applied = self.applied_term.load(Ordering::Acquire);
            self.is_leader_of(applied).then_some(applied)
        };
        // A stock leader that is cut off renews leases until it steps down. An early election does
        // not wait for that, so the skipped election timeout is added to the grace period.
        let is_early = self.raft_status.borrow().suspected_term.is_some();
        let grace = self.settings.election * if is_early { 2 } else { 1 };
        self.expiry.follow_leadership(term, self.now(), grace);
    }

    /// Updates metrics and deadlines. The apply thread calls this for each lease change.
    pub(super) fn follow_lease(&self, change: LeaseChange) {
        let counts = &self.metrics.leases;
        match change {
            LeaseChange::Granted { ttl, .. } => {
                counts.granted.add(1);
                counts.ttl.observe(Duration::from_secs(u64::try_from(ttl).unwrap_or(0)));
            }
            LeaseChange::Revoked { .. } => counts.revoked.add(1),
            LeaseChange::Checkpointed { .. } => {}
        }
        self.expiry.follow(change, self.now());
    }

    /// Proposes a decision of the primary of `term`, which a later primary must not receive: that
    /// one may have renewed the lease. The request passes all permission checks.
    async fn propose_as_primary(
        &self,
        term: u64,
        request: InternalRaftRequest,
    ) -> Result<Response, ApiError> {
        let auth = self.auth();
        let own = auth.is_enabled().then(|| Identity::of_member(auth.revision()));
        tokio::select! {
            biased;
            () = self.deposed(term) => Err(ApiError::NotLeader),
            outcome = self.propose_in(Some(Term::new(term)), own.as_ref(), request) => outcome,
        }
    }

    async fn end_lease(&self, term: u64, id: i64) {
        match self.propose_as_primary(term, revocation(id)).await {
            Ok(_) => self.metrics.leases.expired.add(1),
            // A client revoked it first, or the next leader decides.
            Err(ApiError::LeaseNotFound | ApiError::NotLeader) => {}
            Err(error) => {
                let lease = format!("{id:x}");
                tracing::warn!(%error, lease, "failed to revoke an expired lease; trying again later");
            }
        }
    }

    /// Proposes a checkpoint of remaining TTLs. Zero clears a lease's checkpoint.
    async fn checkpoint(&self, term: u64, left: Vec<(i64, i64)>) -> Result<(), LeaseError> {
        let checkpoints =
            left.into_iter().map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl });
        let checkpoint = LeaseCheckpointRequest { checkpoints: checkpoints.collect() };
        let request =
            InternalRaftRequest { lease_checkpoint: Some(checkpoint), ..Default::default() };
        self.propose_as_primary(term, request).await.map(drop).map_err(|error| {
            tracing::debug!(%error, "failed to checkpoint leases");
            LeaseError::Behind
        })
    }
}

fn revocation(id: i64) -> InternalRaftRequest {
    InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id }), ..Default::default() }
}

/// Revokes expired leases and proposes checkpoints while this member leads.
pub(super) async fn run(server: Arc<Server>) {
    let mut looks = tokio::time::interval(CHECK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stop = server.stop.subscribe();
    loop {
        tokio::select! {
            _ = looks.tick() => {}
            _ = stop.wait_for(Option::is_some) => return,
        }
        let Some(term) = server.expiry.term() else { continue };
        let ended = server.expiry.ended(server.now(), EXPIRIES_PER_CHECK);
        let notes = server.expiry.checkpoints(server.now(), CHECKPOINTS_PER_CHECK);
        if (ended.is_empty() && notes.is_empty()) || server.confirm_primary().await != Ok(term) {
            continue;
        }
        if !notes.is_empty() {
            // A lost checkpoint only lengthens its leases.
            server.checkpoint(term, notes).await.unwrap_or_default();
        }
        let ends = stream::iter(ended).map(|id| server.end_lease(term, id));
        ends.buffer_unordered(EXPIRIES_PER_CHECK).collect::<()>().await;
    }
}

/// Follows leader changes. The apply thread does the same when it applies the first entry of a
/// term.
pub(super) async fn watch_for_leadership(server: Arc<Server>) {
    let mut status = server.raft_status.clone();
    while status.changed().await.is_ok() {
        server.follow_leadership();
    }
}
