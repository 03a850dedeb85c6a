//! Follows the control group's elections. An agent acts as leader from its committed
//! `LeaderElected` entry until it loses the Raft leadership. A new leader first waits until any
//! membership change of its predecessor has taken effect or no longer can (R5, R15).

use control::{ControlError, ControlState, DrainPhase, Entry, Leadership};
use spec::Goal;
use tokio::time::{Duration, Instant};

use crate::{
    group::connection::Target,
    progress::ProgressSender,
    reconcile::{Reconciler, active::Active, allowance, drain::DrainProgress},
};

/// How long a membership change of the previous leader can stay in flight: the call's timeout plus
/// etcd's request timeout.
const CALL_MAX: Duration = Duration::from_secs(17);
/// The same limit once that agent's process has exited. Its connection is closed, so etcd has
/// either proposed or dropped the request.
const ENDED_CALL_MAX: Duration = Duration::from_secs(1);
/// Interval for checking whether that process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The wait after an election for the previous leader's membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HandoverWait {
    until: Instant,
    /// The member ID and the process nonce of the agent that made the call.
    by: (u64, u64),
    has_ended: bool,
}

impl HandoverWait {
    /// The wait that an unfinished membership change in `state` requires, if any.
    pub(crate) fn of(state: &ControlState, now: Instant) -> Option<Self> {
        let is_open = state.intent.is_some() && state.intent_is_direct;
        let by = (state.intent_by, state.intent_process);
        is_open.then(|| Self { until: now + CALL_MAX, by, has_ended: false })
    }

    /// Shortens the wait if that agent now has another process nonce. 0 means unknown.
    fn note_process(&mut self, process: u64, now: Instant) {
        let (_, then) = self.by;
        if !self.has_ended && process != 0 && then != 0 && process != then {
            self.has_ended = true;
            self.until = self.until.min(now + ENDED_CALL_MAX);
        }
    }
}

impl Reconciler {
    /// Applies the committed state to the local supervisors. A new goal resets their back-off,
    /// because the operator may have fixed the cause of a crash.
    pub(crate) async fn follow_committed(&mut self) {
        let state = self.cluster.control.state();
        let spec = self.cluster.spec().ok().flatten();
        self.cluster.host.keep_nodes(spec.as_deref()).await;
        let phase = state.drain.as_ref().map(|drain| drain.phase);
        let is_hot = matches!(phase, Some(DrainPhase::Draining | DrainPhase::Returning))
            || state.goal.is_some()
            || state.recovery.is_some();
        self.cluster.host.hot.send_if_modified(|hot| std::mem::replace(hot, is_hot) != is_hot);
        if std::mem::replace(&mut self.followed_goal, state.goal_number) == state.goal_number {
            return;
        }
        if !matches!(state.goal, Some(Goal::Stop { .. } | Goal::Destroy { .. })) {
            self.cluster.host.reset_backoff().await;
        }
    }

    /// Starts acting as leader when Raft elects this agent, and stops when it elects another.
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

    /// Drops the leader's state. The next leader resumes the goal, and its client follows the
    /// committed state.
    pub(crate) fn step_down(&mut self) {
        if self.cluster.leader_term().is_some() {
            tracing::info!("this agent is no longer the leader");
        }
        self.cluster.set_leader_term(None);
        self.active = None;
        self.drain = DrainProgress::default();
        self.recovery.reset();
    }

    /// The delay before the next round, while the handover wait lasts.
    pub(crate) async fn handover_left(&mut self) -> Option<Duration> {
        let mut wait = self.handover?;
        if !wait.has_ended {
            wait.note_process(self.process_of(wait.by.0).await, Instant::now());
        }
        let left = wait.until.checked_duration_since(Instant::now()).filter(|it| !it.is_zero());
        self.handover = left.map(|_| wait);
        left.map(|left| left.min(POLL_INTERVAL))
    }

    /// The process nonce of an agent, or 0 if it is unreachable.
    async fn process_of(&self, member: u64) -> u64 {
        let control = &self.cluster.control;
        if control.membership().is_some_and(|(own, _)| own == member) {
            return control.process_nonce();
        }
        let state = control.state();
        let Some(agent) = state.group.agents.get(&member) else { return 0 };
        let Some(group) = &self.cluster.group else { return 0 };
        let handshake = group.peers.handshake(Target::of_record(agent)).await;
        handshake.ok().filter(|it| it.member == member).map_or(0, |it| it.process_nonce)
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
    fn a_new_leader_waits_only_for_an_unfinished_membership_change() {
        let now = Instant::now();
        assert_eq!(HandoverWait::of(&ControlState::default(), now), None);
        assert_eq!(HandoverWait::of(&open(false), now), None);
        assert_eq!(HandoverWait::of(&open(true), now).unwrap().until, now + CALL_MAX);
    }

    #[test]
    fn only_a_restart_of_the_previous_leader_shortens_the_wait() {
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

    /// Older versions did not record the process nonce.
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
