//! Checks the agents' actions against the true state (docs/internals/invariants.md). No check uses the
//! planner or the admission table.

use base::MemberId;
use control::{
    ControlState, DrainEntry, DrainPhase, Entry, RestartOutcome, Task,
    recovery::{Recovery, RecoveryEntry, RecoveryRequest},
};
use lineage::Loss;
use spec::{Launch, Lineage};
use tokio::time::{Duration, Instant};

use super::{REPAIRS_PER_DAY, World};
use crate::{
    etcd::Generation,
    node::{BAD_SETTING, setting},
};

/// An agent may not know of a fault or a pause this recent, because observing and committing take time.
const REACTION_TIME: Duration = Duration::from_secs(15);

/// Longer than the delivery of a committed entry takes.
const DELIVERY_MAX: Duration = Duration::from_millis(1200);

/// The least time between two transfers by one leader agent.
const COOL_DOWN: Duration = Duration::from_secs(5 * 60);

#[derive(Default)]
pub(super) struct History {
    step_started: Option<Instant>,
    paused_since: Option<Instant>,
    recovery_started: Option<Instant>,
    automatic_recoveries: usize,
    /// The last transfer by preference since an agent was elected.
    last_steering: Option<Instant>,
}

impl World {
    pub(super) fn check_generations(&self) {
        for old in self.generations.values().rev().skip(1) {
            assert!(old.leader.is_none(), "R1: epoch {} serves after it was replaced", old.epoch);
        }
    }

    /// Checks an entry before it takes effect.
    pub(super) fn check_entry(&mut self, entry: &Entry) {
        let state = self.log.state().clone();
        self.coverage.extend(situation(entry, &state));
        match entry {
            Entry::LineagePrepared { lineage } => {
                assert!(self.nodes.iter().all(|it| !it.was_ready), "R2: a second bootstrap");
                self.generations.insert(lineage.epoch, Generation::new(lineage));
            }
            Entry::Paused { .. } => {
                self.history.paused_since.get_or_insert_with(Instant::now);
            }
            Entry::Resumed => self.history.paused_since = None,
            Entry::Intent { step, .. } => {
                self.history.step_started = Some(Instant::now());
                if state.goal.is_some() {
                    self.check_not_paused(step);
                    let is_recovering =
                        state.recovery.as_ref().is_some_and(|it| !it.phase.has_opened())
                            && self
                                .history
                                .recovery_started
                                .is_some_and(|it| it.elapsed() > DELIVERY_MAX);
                    assert!(!is_recovering, "R19: a step starts during a recovery: {step}");
                }
            }
            Entry::LeaderElected { .. } => self.history.last_steering = None,
            Entry::Drain(change) => self.check_drain(change, &state),
            // The steps of a drain have no intent.
            Entry::Task { node, task: Task::Stop { .. }, .. } if state.is_drained(node) => {
                self.history.step_started = Some(Instant::now());
            }
            Entry::AutoReplaced { node, .. } => {
                assert!(!state.is_drained(node), "R10: {node} is replaced while it is drained");
                assert!(self.is_automatic, "{node} is replaced automatically in mode `ask`");
                let earlier = state.replaced.iter().filter(|it| it.node == *node).count();
                assert!(earlier < REPAIRS_PER_DAY, "R16: {node} is replaced too often");
                self.check_not_paused("a replacement");
            }
            Entry::Recovery(RecoveryEntry::Begin { request, .. }) => {
                assert!(request.manual || self.is_automatic, "an automatic recovery in mode `ask`");
                self.check_not_paused("a recovery");
                self.history.recovery_started = Some(Instant::now());
            }
            Entry::Recovery(RecoveryEntry::Open { lineage, .. }) => {
                self.check_opening(state.recovery.as_ref().unwrap(), lineage);
                self.check_salvage(state.recovery.as_ref().unwrap(), lineage.epoch);
                let keys = self.keys_of_image(lineage.epoch).unwrap_or_default();
                self.generations
                    .insert(lineage.epoch, Generation { keys, ..Generation::new(lineage) });
            }
            _ => {}
        }
    }

    fn check_drain(&mut self, change: &DrainEntry, state: &ControlState) {
        match change {
            DrainEntry::Lock { drain, .. } => {
                let held = state.drain.as_ref();
                assert!(held.is_none_or(|it| it.host == drain.host), "R11: two hosts are drained");
                if held.is_none() {
                    self.check_not_paused("a drain");
                    self.history.step_started = Some(Instant::now());
                    let down = self.known_down();
                    let mut others =
                        self.etcd().voters().filter(|it| !drain.nodes.contains(&it.name));
                    assert!(
                        !others.any(|it| down.contains(&it.id)),
                        "R11: a host is drained while another voter is down"
                    );
                }
            }
            DrainEntry::Advance { host, to: Some(DrainPhase::Drained), .. } => {
                let node = &self.nodes[self.index_of(host)];
                let may_have_rebooted =
                    node.last_fault.is_some_and(|it| it.elapsed() < REACTION_TIME);
                assert!(
                    !node.is_alive() || may_have_rebooted,
                    "{host} is drained, but its node runs"
                );
            }
            DrainEntry::Advance { .. } => {}
        }
    }

    /// Checks a transfer by preference, against the state that `agent` knows.
    pub(crate) fn check_steering(&mut self, agent: usize, from: usize, to: MemberId) {
        self.note(format_args!("agent {} moves the leadership to {to}", agent + 1));
        self.coverage.insert("transfer by preference");
        let state = self.log.state_at(self.nodes[agent].applied);
        let is_busy = state.paused.is_some()
            || state.goal.is_some()
            || state.drain.is_some()
            || state.recovery.is_some();
        assert!(!is_busy, "leadership is steered during another operation");
        let target = self.nodes.iter().find(|it| it.holds(to));
        assert!(
            target.is_none_or(|it| it.preference > self.nodes[from].preference),
            "leadership moves against the preference"
        );
        let last = self.history.last_steering.replace(Instant::now());
        assert!(last.is_none_or(|it| it.elapsed() >= COOL_DOWN), "R16: leadership flaps");
    }

    fn check_not_paused(&self, operation: &str) {
        let is_paused = self.history.paused_since.is_some_and(|it| it.elapsed() > REACTION_TIME);
        assert!(!is_paused, "started during a pause: {operation}");
    }

    fn check_opening(&mut self, recovery: &Recovery, lineage: &Lineage) {
        self.history.automatic_recoveries += usize::from(!recovery.request.manual);
        assert!(self.history.automatic_recoveries <= REPAIRS_PER_DAY, "R16: too many recoveries");
        let (old, chosen) = (self.etcd(), recovery.chosen.as_ref().unwrap());
        let old_id = self.log.state().lineage().unwrap().cluster_id();
        assert!(
            lineage.epoch > old.epoch && lineage.cluster_id() != old_id,
            "R9: an identity is reused"
        );
        let members = self.nodes.iter().filter(|it| lineage.member(&it.name).is_some());
        let staged = Vec::from_iter(
            members.filter_map(|it| it.disk.staged.as_ref()).filter(|_| recovery.image.is_some()),
        );
        assert!(staged.is_sorted_by(|one, next| one == next), "R23: the new members differ");
        let seen = self.nodes.iter().map(|it| it.revision.unsigned_abs()).max();
        let imaged = recovery.image.as_ref().map_or(0, |it| it.revision.unsigned_abs());
        assert!(
            staged.iter().all(|it| Some(imaged + it.revision_bump) > seen),
            "R9: the revision goes back"
        );
        if recovery.request.restores() {
            self.storage.iter_mut().for_each(|it| it.promises.restored = Some(lineage.epoch));
            return;
        }
        // An operator may recover without an unreachable voter, if the others are fenced.
        let intact = old.voters().filter(|voter| {
            (recovery.has_heard(voter.id) || !recovery.request.manual)
                && self.nodes.iter().any(|node| node.holds(voter.id))
        });
        assert!(intact.count() < old.quorum(), "R1: a recovery replaces an intact quorum");
        assert!(
            old.member(chosen.choice.seed).is_none_or(|it| !it.is_learner),
            "R7: the seed is a learner"
        );
        let lost = old.last.index.get() - chosen.choice.image_end.index.get();
        let reported = match chosen.loss {
            Loss::None => 0,
            Loss::AtMost { entries, .. } => entries,
            Loss::Unknown => u64::MAX,
        };
        assert!(
            lost <= reported,
            "R18: {lost} entries are lost, but at most {reported} were reported"
        );
    }

    /// The voters that were down long enough before the current step for the leader agent to know.
    fn known_down(&self) -> Vec<MemberId> {
        let down = self.etcd().voters().filter(|voter| {
            let node =
                self.nodes.iter().find(|it| it.name == voter.name).expect("a voter has a name");
            node.active_member().is_none_or(|it| it.member != voter.id)
                && node.last_fault.map(|at| at + REACTION_TIME) < self.history.step_started
        });
        down.map(|voter| voter.id).collect()
    }

    /// Checks the addition or promotion of a learner.
    pub(crate) fn check_growth(&self, learner: MemberId) {
        let has_other = self.etcd().members.iter().any(|it| it.is_learner && it.id != learner);
        assert!(!has_other, "R5: two membership changes are in progress");
        assert!(self.known_down().is_empty(), "R5: a member is added while a voter is down");
    }

    pub(crate) fn check_removal(&self, member: MemberId) {
        let index = self.nodes.iter().position(|it| it.holds(member));
        assert!(
            !index.is_some_and(|it| self.is_needed(it)),
            "R5, R6: a healthy voter is removed while another is down"
        );
    }

    pub(crate) fn check_restart(&self, index: usize) {
        assert!(!self.is_needed(index), "R11: a healthy voter is restarted while another is down");
    }

    /// Whether the node is known to be a healthy voter while another voter is down.
    fn is_needed(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        self.serving(index).is_some_and(|etcd| etcd.voters().any(|it| node.holds(it.id)))
            && node.last_unhealthy.map(|at| at + agent::assembly::OBSERVATION_MAX)
                < self.history.step_started
            && !self.known_down().is_empty()
    }

    pub(crate) fn check_archive(&self, index: usize) {
        let node = &self.nodes[index];
        let is_member = self.etcd().members.iter().any(|it| node.holds(it.id));
        assert!(!is_member, "R4: the data of {} is archived while it is a member", node.name);
    }

    /// `state` is the one on which the node's agent acts.
    pub(crate) fn check_start(&self, index: usize, launch: &Launch, state: &ControlState) {
        let node = &self.nodes[index];
        let is_new = launch.environment["ETCD_INITIAL_CLUSTER_STATE"] == "new";
        assert!(!is_new || state.formed_lineage().is_none(), "R2: {} starts as `new`", node.name);
        let is_repair = state.goal.as_ref().is_none_or(spec::Goal::keeps_settings)
            || state.recovery.as_ref().is_some_and(|it| it.phase.has_opened())
                && self.etcd().leader.is_none();
        let had_worked = node.launch.as_ref().is_some_and(|last| setting(last) != BAD_SETTING);
        assert!(
            !(is_repair && had_worked && setting(launch) == BAD_SETTING),
            "R19: a repair starts {} with a setting that has never worked",
            node.name
        );
    }
}

fn situation(entry: &Entry, state: &ControlState) -> Option<&'static str> {
    let kind = |request: &RecoveryRequest| match (request.restores(), request.manual) {
        (true, _) => "restore",
        (false, true) => "manual recovery",
        (false, false) => "automatic recovery",
    };
    Some(match entry {
        Entry::LeaderElected { .. } if state.recovery.is_some() => "new leader during a recovery",
        Entry::LeaderElected { .. } if state.intent.is_some() => "new leader during a step",
        Entry::LeaderElected { .. } if state.drain.is_some() => "new leader during a drain",
        Entry::Drain(DrainEntry::Advance { to: Some(DrainPhase::Suspended), .. }) => {
            "suspended drain"
        }
        Entry::Recovery(RecoveryEntry::Begin { .. }) if state.drain.is_some() => {
            "recovery during a drain"
        }
        Entry::Goal(_) if state.recovery.is_some() => "request during a recovery",
        Entry::Goal(_) if state.goal.is_some() => "request during a request",
        Entry::AutoReplaced { .. } if state.has_pending_spec() => {
            "replacement with pending settings"
        }
        Entry::AutoReplaced { .. } => "automatic replacement",
        Entry::RestartConcluded { end: RestartOutcome::TakenBack { .. }, .. } => "rollback",
        Entry::Recovery(RecoveryEntry::Open { .. }) if state.has_pending_spec() => {
            "recovery with pending settings"
        }
        Entry::Recovery(RecoveryEntry::Closed { .. }) => kind(&state.recovery.as_ref()?.request),
        Entry::Recovery(RecoveryEntry::Failed { .. }) => "failed recovery",
        Entry::Recovery(RecoveryEntry::Abort { .. }) => "aborted recovery",
        _ => return None,
    })
}
