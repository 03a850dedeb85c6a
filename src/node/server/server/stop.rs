//! Stop reasons and the shutdown sequence.

use std::{sync::Arc, time::Duration};

use base::MemberId;
use tokio::sync::watch;

use super::{Server, applier::Input};

/// Why the member stops. Only the first reason is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// A signal requested the stop.
    Requested,
    /// This member was permanently removed from the cluster.
    Removed,
    /// Continuing could lose or fork data.
    Failed(String),
}

impl StopReason {
    /// Sets the reason, unless one is already set.
    pub(super) fn set(self, stop: &watch::Sender<Option<Self>>) {
        stop.send_if_modified(|reason| {
            let first = reason.is_none();
            if first {
                *reason = Some(self);
            }
            first
        });
    }

    /// Logs a fatal error and stops the member.
    pub(super) fn failed(stop: &watch::Sender<Option<Self>>, text: String) {
        tracing::error!(reason = %text, "stopping after a fatal error");
        Self::Failed(text).set(stop);
    }
}

/// How long the apply thread may take to drain its queue.
const APPLY_END: Duration = Duration::from_secs(10);
/// Poll interval for peer connectivity.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Server {
    /// Resolves with the reason once the member has to stop.
    pub async fn stopping(&self) -> StopReason {
        let mut stop = self.stop.subscribe();
        match stop.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(StopReason::Requested),
            Err(_) => StopReason::Requested,
        }
    }

    /// Shuts down raft, the transport, the apply thread and the backend, in that order. Requests
    /// still waiting for an entry fail with `Stopped`.
    pub async fn shut_down(self: &Arc<Self>, reason: StopReason) {
        reason.set(&self.stop);
        self.end_streams();
        self.raft.stop();
        if let Some(transport) = self.transport.get() {
            transport.stop().await;
        }
        let server = Arc::clone(self);
        let ended = tokio::task::spawn_blocking(move || {
            let (done, ends) = crossbeam_channel::bounded(1);
            if server.apply.send_timeout(Input::Stop(done), APPLY_END).is_ok() {
                // A hung apply thread must not prevent exit.
                ends.recv_timeout(APPLY_END).unwrap_or_default();
            }
            server.backend.load().close()
        });
        let ended = ended.await;
        self.waiters.abandon();
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "failed to close the backend"),
            Err(error) => tracing::error!(%error, "the task that closes the backend failed"),
        }
    }

    /// If this member leads, transfers leadership to the voter that has been connected longest.
    /// Called on a graceful stop, before the client ports close.
    pub async fn hand_over(&self) {
        if !self.is_leader() {
            return;
        }
        let Some(target) = self.longest_connected_voter() else { return };
        tracing::info!(%target, "transferring leadership before stopping");
        if let Err(error) = self.move_leader(target).await {
            tracing::warn!(%error, "failed to transfer leadership");
        }
    }

    /// Resolves once this member and its connected peers are not a majority of the voters. Pending
    /// proposals then cannot commit soon, so shutdown need not wait for them.
    pub async fn quorum_lost(&self) {
        while self.reaches_quorum() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether this member and its connected peers are a majority of the voters.
    pub(super) fn reaches_quorum(&self) -> bool {
        self.connected_voters().len() > self.membership.voters().len() / 2
    }

    /// The voters that this member has a connection to, including itself.
    pub(super) fn connected_voters(&self) -> Vec<MemberId> {
        let Some(transport) = self.transport.get() else { return Vec::new() };
        let is_connected =
            |id: &MemberId| *id == self.member || transport.active_since(*id).is_some();
        self.membership.voters().iter().map(|voter| voter.id).filter(is_connected).collect()
    }

    fn longest_connected_voter(&self) -> Option<MemberId> {
        let transport = self.transport.get()?;
        let members = self.membership.members();
        let others = members.iter().filter(|member| !member.is_learner && member.id != self.member);
        others
            .filter_map(|member| Some((transport.active_since(member.id)?, member.id)))
            .min()
            .map(|(_, id)| id)
    }
}
