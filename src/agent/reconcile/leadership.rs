//! Who leads: an agent that raft has elected decides from its committed entry on, and no longer than it leads. All agents
//! follow what is committed. After a change of leaders nothing is decided before a change of membership that the last one had asked for is in
//! the member list, or never will be (R5, R15).

use control::{ControlError, ControlState, Entry, Leadership};
use spec::Goal;
use tokio::time::{Duration, Instant};

use crate::{
    group::connection::Target,
    progress::ProgressSender,
    reconcile::{Reconciler, active::Active, allowance},
};

/// Longest time that a change of membership which the last leader asked for may take, if its agent may still run: the call's limit and
/// etcd's own for a request.
const CALL_MAX: Duration = Duration::from_secs(17);
/// The same once that agent's process has ended: its connection is closed, and etcd drops the request or has
/// proposed it already.
const ENDED_CALL_MAX: Duration = Duration::from_secs(1);
/// Pause between two looks at whether it has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A wait after an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HandoverWait {
    until: Instant,
    /// The agent whose call it was, and the random number of its process then.
    by: (u64, u64),
    has_ended: bool,
}

impl HandoverWait {
    /// What the committed state makes necessary.
    pub(crate) fn of(state: &ControlState, now: Instant) -> Option<Self> {
        let is_open = state.intent.is_some() && state.intent_is_direct;
        let by = (state.intent_by, state.intent_process);
        is_open.then(|| Self { until: now + CALL_MAX, by, has_ended: false })
    }

    /// That agent's process has this number now; 0 is not known.
    fn note_process(&mut self, process: u64, now: Instant) {
        let (_, then) = self.by;
        if !self.has_ended && process != 0 && then != 0 && process != then {
            self.has_ended = true;
            self.until = self.until.min(now + ENDED_CALL_MAX);
        }
    }
}

impl Reconciler {
    /// Follows what is committed: supervisors for the nodes of this host, and an end to their pauses when
    /// an operator has come and may have mended what was wrong.
    pub(crate) async fn follow_committed(&mut self) {
        let state = self.cluster.control.state();
        let spec = self.cluster.spec().ok().flatten();
        self.cluster.host.keep_nodes(spec.as_deref()).await;
        let is_hot = state.goal.is_some() || state.recovery.is_some();
        self.cluster.host.hot.send_if_modified(|hot| std::mem::replace(hot, is_hot) != is_hot);
        if std::mem::replace(&mut self.followed_goal, state.goal_number) == state.goal_number {
            return;
        }
        if !matches!(state.goal, Some(Goal::Stop { .. } | Goal::Destroy { .. })) {
            for (name, node) in self.cluster.host.nodes() {
                if let Err(reason) = node.supervisor.retry_now().await {
                    tracing::warn!("cannot reset the restart back-off of {name}: {reason}");
                }
            }
        }
    }

    /// Leads, by a committed entry, when raft has elected this agent, and no more when it elects another.
    pub(crate) async fn follow_election(&mut self) -> Result<(), ControlError> {
        let control = self.cluster.control.clone();
        let Leadership::Own(term) = control.leadership() else {
            self.step_down();
            return Ok(());
        };
        if self.cluster.leader_term() == Some(term) {
            return Ok(());
        }
        self.step_down();
        let Some((member, _)) = control.membership() else { return Ok(()) };
        let state = control.commit(Entry::LeaderElected { member, term }).await?;
        self.cluster.set_leader_term(Some(term));
        self.handover = self
            .cluster
            .group
            .is_some()
            .then(|| HandoverWait::of(&state, Instant::now()))
            .flatten();
        if let Some(goal) = &state.goal {
            let spec = self.cluster.spec().ok().flatten();
            let deadline = Instant::now() + allowance(goal, spec.as_deref());
            self.active = Some(Active::new(ProgressSender::to_log(), deadline));
            tracing::info!("resuming the request of the previous leader agent");
        }
        Ok(())
    }

    /// Whoever leads next goes on with the goal; who asked for it follows the committed state.
    pub(crate) fn step_down(&mut self) {
        if self.cluster.leader_term().is_some() {
            tracing::info!("this agent is no longer the leader");
        }
        self.cluster.set_leader_term(None);
        self.active = None;
        self.recovery.reset();
    }

    /// How long to wait before the next look, if nothing may be decided yet.
    pub(crate) async fn handover_left(&mut self) -> Option<Duration> {
        let mut wait = self.handover?;
        if !wait.has_ended {
            wait.note_process(self.process_of(wait.by.0).await, Instant::now());
        }
        let left = wait.until.checked_duration_since(Instant::now());
        self.handover = left.map(|_| wait);
        left.map(|left| left.min(POLL_INTERVAL))
    }

    /// The random number of an agent's process, by its own word; 0 if it does not answer.
    async fn process_of(&self, member: u64) -> u64 {
        let control = &self.cluster.control;
        if control.membership().is_some_and(|(own, _)| own == member) {
            return control.process_nonce();
        }
        let state = control.state();
        let Some(agent) = state.group.agents.get(&member) else { return 0 };
        let Some(group) = &self.cluster.group else { return 0 };
        let greeting = group.peers.greet(Target::of_record(agent)).await;
        greeting.ok().filter(|it| it.member == member).map_or(0, |it| it.process_nonce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(direct: bool) -> ControlState {
        ControlState {
            intent: Some("add n4".to_owned()),
            intent_is_direct: direct,
            intent_by: 7,
            intent_process: 70,
            ..ControlState::default()
        }
    }

    #[test]
    fn only_an_open_call_is_waited_for() {
        let now = Instant::now();
        assert_eq!(HandoverWait::of(&ControlState::default(), now), None);
        assert_eq!(HandoverWait::of(&open(false), now), None);
        assert_eq!(HandoverWait::of(&open(true), now).unwrap().until, now + CALL_MAX);
    }

    #[test]
    fn another_process_of_the_agent_shortens_the_wait_and_a_silent_one_does_not() {
        let now = Instant::now();
        let mut wait = HandoverWait::of(&open(true), now).unwrap();
        let long = wait.until;
        for process in [0, 70] {
            wait.note_process(process, now);
            assert_eq!(wait.until, long, "{process}");
        }
        wait.note_process(71, now);
        assert_eq!(wait.until, now + ENDED_CALL_MAX);
    }

    /// Records of a build that did not note processes.
    #[test]
    fn an_unknown_process_is_waited_for() {
        let now = Instant::now();
        let mut wait =
            HandoverWait::of(&ControlState { intent_process: 0, ..open(true) }, now).unwrap();
        let long = wait.until;
        wait.note_process(71, now);
        assert_eq!(wait.until, long);
    }
}
