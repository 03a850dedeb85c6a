//! Learner promotion. Only the leader knows a learner's replication progress, so other members
//! forward the request to it.

use std::time::Duration;

use base::{Index, MemberId};
use http::StatusCode;
use peer::fetch::{FetchError, FetchedMember};
use state::{ApiError, membership::Member};
use wire::raftpb::ConfChangeType;

use super::rules;
use crate::server::Server;

/// How long the leader may take to apply committed entries before it checks the learner.
const APPLY_LIMIT: Duration = Duration::from_secs(1);
/// Delay between attempts to reach the leader.
const RETRY: Duration = Duration::from_millis(100);

impl Server {
    /// Promotes a learner through the leader. Returns the new member list. `token` is the caller's,
    /// which a stock leader checks again.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberNotLearner`, `LearnerNotReady`, `NotEnoughStarted`; `NoLeader`; as
    /// [`Server::propose`].
    pub async fn promote_member(
        &self,
        id: MemberId,
        token: Option<&str>,
    ) -> Result<Vec<Member>, ApiError> {
        let result = match self.promote_as_leader(id).await {
            Err(ApiError::NotLeader) => {
                let forwarded = self.promote_by_leader(id, token);
                match tokio::time::timeout(self.settings.request_timeout(), forwarded).await {
                    Ok(answer) => answer,
                    Err(_) if self.raft_status.borrow().leader.is_none() => Err(ApiError::NoLeader),
                    Err(_) => Err(ApiError::Timeout),
                }
            }
            answer => answer,
        };
        self.metrics.promotions.count(&result);
        result
    }

    /// Promotes a learner on the leader. Followers call this through `POST /members/promote/ID`.
    ///
    /// # Errors
    /// `NotLeader`; as [`Server::promote_member`].
    pub async fn promote_as_leader(&self, id: MemberId) -> Result<Vec<Member>, ApiError> {
        let evaluated = self.evaluate_promotion(id).await;
        evaluated.inspect_err(|error| {
            if *error != ApiError::NotLeader {
                tracing::warn!(member = %id, %error, "rejecting member promote request");
            }
        })?;
        let context = Some(Member::promote_context(id));
        self.change(ConfChangeType::ConfChangeAddNode, id, context).await
    }

    async fn evaluate_promotion(&self, id: MemberId) -> Result<(), ApiError> {
        self.wait_until_applied().await?;
        let (learner, leader) = self.positions(id).await?;
        let Some(learner) = learner else {
            // Raft's progress is up to a tick old, so a newly added member may be missing from it.
            let known = self.membership.member(id).is_some();
            return Err(if known { ApiError::LearnerNotReady } else { ApiError::MemberNotFound });
        };
        if !rules::is_in_sync(learner, leader) {
            return Err(ApiError::LearnerNotReady);
        }
        if self.settings.strict_reconfig && !rules::may_promote(&self.membership.voters()) {
            return Err(ApiError::NotEnoughStarted);
        }
        Ok(())
    }

    async fn wait_until_applied(&self) -> Result<(), ApiError> {
        let commit = self.raft.commit().get();
        let mut applied = self.applied.subscribe();
        match tokio::time::timeout(APPLY_LIMIT, applied.wait_for(|index| *index >= commit)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ApiError::Stopped),
            Err(_) => Err(ApiError::TimeoutWaitApplied),
        }
    }

    /// The match indexes of member `id` and of this leader.
    async fn positions(&self, id: MemberId) -> Result<(Option<Index>, Index), ApiError> {
        let mut status = self.raft_status.clone();
        // Progress is published once per tick, so wait for a current sample before refusing.
        let is_final = |status: &consensus::Status| {
            let both = match_index(status, id).zip(match_index(status, self.member));
            status.leader != Some(self.member)
                || both.is_some_and(|(learner, leader)| rules::is_in_sync(learner, leader))
        };
        drop(tokio::time::timeout(self.settings.heartbeat * 3, status.wait_for(is_final)).await);
        let status = status.borrow();
        match match_index(&status, self.member) {
            Some(leader) if status.leader == Some(self.member) => {
                Ok((match_index(&status, id), leader))
            }
            _ => Err(ApiError::NotLeader),
        }
    }

    /// Retries against the current leader until it gives a final response.
    async fn promote_by_leader(
        &self,
        id: MemberId,
        token: Option<&str>,
    ) -> Result<Vec<Member>, ApiError> {
        loop {
            let leader = self.raft_status.borrow().leader;
            if leader == Some(self.member) {
                match self.promote_as_leader(id).await {
                    Err(ApiError::NotLeader) => {}
                    answer => return answer,
                }
            } else if let Some(leader) = leader.and_then(|leader| self.membership.member(leader)) {
                for url in &leader.peer_urls {
                    if let Some(answer) = self.ask_to_promote(url, id, token).await {
                        return answer;
                    }
                }
            }
            if self.stop.borrow().is_some() {
                return Err(ApiError::Stopped);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Forwards the promotion to `url`. Returns `None` if the request should be retried.
    async fn ask_to_promote(
        &self,
        url: &str,
        id: MemberId,
        token: Option<&str>,
    ) -> Option<Result<Vec<Member>, ApiError>> {
        let limit = self.settings.request_timeout();
        let error = match self.fetcher.promote(url, id, token, limit).await {
            Ok(members) => return Some(Ok(members.into_iter().map(member).collect())),
            Err(error) => error,
        };
        let refusal = refusal(&error).or_else(|| {
            // A leader reports a failed strict check only as HTTP 500, so repeat the check locally.
            let refused =
                matches!(&error, FetchError::Status { status, .. } if status.is_server_error());
            let strict = self.settings.strict_reconfig;
            (refused && strict && !rules::may_promote(&self.membership.voters()))
                .then_some(ApiError::NotEnoughStarted)
        });
        if refusal.is_none() {
            let error = base::ErrorChain(&error);
            tracing::warn!(url, member = %id, %error, "failed to forward the promotion to the leader; retrying");
        }
        refusal.map(Err)
    }
}

fn match_index(status: &consensus::Status, id: MemberId) -> Option<Index> {
    status.progress.iter().find(|(member, _)| *member == id).map(|(_, index)| *index)
}

/// Maps the leader's response to a permanent error, if it is one.
fn refusal(error: &FetchError) -> Option<ApiError> {
    let FetchError::Status { status, text, .. } = error else { return None };
    match *status {
        StatusCode::NOT_FOUND => Some(ApiError::MemberNotFound),
        StatusCode::PRECONDITION_FAILED if text.contains("in sync with leader") => {
            Some(ApiError::LearnerNotReady)
        }
        StatusCode::PRECONDITION_FAILED if text.contains("can only promote a learner member") => {
            Some(ApiError::MemberNotLearner)
        }
        _ => None,
    }
}

fn member(fetched: FetchedMember) -> Member {
    let FetchedMember { id, peer_urls, is_learner, name, client_urls } = fetched;
    Member { id: MemberId::new(id), peer_urls, is_learner, name, client_urls }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_errors_are_classified_by_status_and_text() {
        let of = |status: u16, text: &str| {
            refusal(&FetchError::Status {
                url: String::new(),
                status: StatusCode::from_u16(status).unwrap(),
                text: text.to_owned(),
            })
        };
        assert_eq!(of(404, "membership: ID not found"), Some(ApiError::MemberNotFound));
        let text = "etcdserver: can only promote a learner member which is in sync with leader";
        assert_eq!(of(412, text), Some(ApiError::LearnerNotReady));
        let text = "membership: can only promote a learner member";
        assert_eq!(of(412, text), Some(ApiError::MemberNotLearner));
        assert_eq!(of(412, "something else"), None);
        assert_eq!(of(500, "{\"message\":\"Internal Server Error\"}"), None);
    }
}
