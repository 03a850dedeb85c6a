//! Follows a recovery or restore from the committed state, after its leader agent has been replaced.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use control::{ControlState, recovery::Recovery};
use parking_lot::Mutex;
use tokio_stream::StreamExt as _;
use wire::agentpb::{Progress, RecoverRequest, progress::Kind};

use crate::{
    cluster::AgentContext,
    progress::{ProgressStream, after_notes},
    recovery,
    requests::LEADER_MAX,
};

const NOTE: &str = "lost contact with the leader agent, so this agent reports the remaining steps";

/// An operator's request, and the control state when it was sent to the leader agent.
pub(super) struct Takeover {
    cluster: Arc<AgentContext>,
    request: RecoverRequest,
    leader: Option<u64>,
    /// The number of the last recovery before the request.
    earlier: u64,
    /// The lines of the timeline that the client has seen.
    shown: Arc<Mutex<BTreeSet<String>>>,
}

fn leader(state: &ControlState) -> Option<u64> {
    state.group.leader.map(|it| it.member)
}

impl Takeover {
    /// Returns the leader's stream too, which it now observes.
    pub(super) fn new(
        cluster: &Arc<AgentContext>,
        request: &RecoverRequest,
        earlier: u64,
        lines: ProgressStream,
    ) -> (Self, ProgressStream) {
        let shown = Arc::new(Mutex::new(BTreeSet::new()));
        let seen = shown.clone();
        let lines = lines.map(move |line| {
            seen.lock()
                .extend(line.iter().filter(|it| it.kind() == Kind::Note).map(|it| it.text.clone()));
            line
        });
        let leader = leader(&cluster.control.state());
        (
            Self { cluster: cluster.clone(), request: request.clone(), leader, earlier, shown },
            Box::pin(lines),
        )
    }

    /// The ID of the recovery that the request has started or follows.
    fn recovery(&self, state: &ControlState) -> Option<u64> {
        let RecoverRequest { follow, restore_id, restores, snapshot, .. } = &self.request;
        if *follow != 0 {
            // A command reports that it still runs by following its own restore's ID.
            return (follow != restore_id).then_some(*follow);
        }
        let is_own = |it: &&Recovery| {
            let path = it.request.snapshot.as_ref().map_or("", |file| &file.path);
            let is_other =
                it.request.prepared.as_ref().is_some_and(|it| ![0, it.id].contains(restore_id));
            it.id > self.earlier
                && it.request.manual
                && (it.request.restores(), path) == (*restores, snapshot)
                && !is_other
        };
        state.recoveries.iter().chain(&state.recovery).find(is_own).map(|it| it.id)
    }

    /// Returns once another agent leads the recovery. The connection to a host without power would
    /// take much longer to break.
    pub(super) async fn is_due(&self) {
        self.cluster
            .until(|state| leader(state) != self.leader && self.recovery(state).is_some())
            .await;
    }

    /// The remaining progress; `None` if the recovery has not been committed.
    pub(super) async fn lines(self, timeout: Duration) -> Option<ProgressStream> {
        // A new leader's first entry follows everything that its predecessor has committed.
        let is_known = self
            .cluster
            .until(|state| leader(state) != self.leader || self.recovery(state).is_some());
        tokio::time::timeout(LEADER_MAX, is_known).await.ok()?;
        let follow = self.recovery(&self.cluster.control.state())?;
        let lines = recovery::begin(
            &self.cluster,
            RecoverRequest { follow, ..Default::default() },
            timeout,
        );
        let is_shown =
            move |it: &Progress| it.kind() == Kind::Note && self.shown.lock().contains(&it.text);
        Some(after_notes(
            NOTE,
            Box::pin(lines.filter(move |line| !line.as_ref().is_ok_and(&is_shown))),
        ))
    }
}
