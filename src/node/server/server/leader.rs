//! Leadership transfer and tracking of leader changes.

use std::sync::Arc;

use base::MemberId;
use state::ApiError;

use super::Server;

impl Server {
    /// Transfers leadership to a voter and waits for it. The wait is two election timeouts: raft
    /// abandons a transfer after one, but the target's election may have started by then.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee`, `TimeoutLeaderTransfer`.
    pub async fn move_leader(&self, target: MemberId) -> Result<(), ApiError> {
        if !self.is_leader() {
            return Err(ApiError::NotLeader);
        }
        let voter = self.membership.member(target).is_some_and(|member| !member.is_learner);
        if !voter {
            return Err(ApiError::BadLeaderTransferee);
        }
        let mut status = self.raft_status.clone();
        self.raft.transfer_leader(target);
        let moved = status.wait_for(|status| status.leader == Some(target));
        match tokio::time::timeout(2 * self.settings.election, moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ApiError::Stopped),
            Err(_) => Err(ApiError::TimeoutLeaderTransfer),
        }
    }
}

/// Logs and counts leader changes, and records when the current leader appeared.
pub(super) async fn watch(server: Arc<Server>) {
    let mut status = server.raft_status.clone();
    let mut leader = None;
    while status.changed().await.is_ok() {
        let (now, term) = {
            let status = status.borrow_and_update();
            (status.leader, status.term)
        };
        if now == leader {
            continue;
        }
        if let Some(id) = now {
            *server.leader_elected.lock() = Some(server.clock.now());
            server.metrics.leader_changes.add(1);
            tracing::info!(leader = %id, %term, "leader elected");
        } else {
            tracing::info!("lost leader");
        }
        leader = now;
    }
}
