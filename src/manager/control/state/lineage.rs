//! The cluster's life cycle in the control state: bootstrap, destruction and release, the outcome
//! of goals, and unconfirmed restarts.

use serde::{Deserialize, Serialize};
use spec::{Goal, Launch};

use crate::{
    entry::{Entry, Envelope, GoalOutcome, RestartOutcome, UnconfirmedRestart},
    state::{BootstrapPhase, ControlState, LineageRecord, NodeRecord, Rejected},
};

impl ControlState {
    /// R2: the bootstrap phase only moves forward, and a formed cluster is never replaced by a new
    /// bootstrap.
    pub(crate) fn advance_bootstrap(&mut self, entry: &Entry) -> Result<(), Rejected> {
        if let Entry::LineagePrepared { lineage } | Entry::Adopted { lineage } = entry {
            if let Some(record) =
                self.lineage.as_ref().filter(|it| it.phase == BootstrapPhase::Formed)
            {
                return Err(Rejected::AlreadyFormed(record.lineage.uuid));
            }
            let used = self
                .destroyed
                .as_ref()
                .map(|it| it.epoch)
                .max(self.lineage().map(|it| it.epoch.get()));
            if used >= Some(lineage.epoch.get()) {
                return Err(Rejected::EpochUsed(lineage.epoch));
            }
            let is_adopted = matches!(entry, Entry::Adopted { .. });
            let phase = if is_adopted { BootstrapPhase::Formed } else { BootstrapPhase::Prepared };
            self.lineage = Some(LineageRecord { lineage: lineage.clone(), phase });
            self.awaits_restore &= !is_adopted;
            return Ok(());
        }
        let record = self.lineage.as_mut().ok_or(Rejected::NotPrepared)?;
        let reached = match entry {
            Entry::LineageFormed => BootstrapPhase::Formed,
            _ => BootstrapPhase::Started,
        };
        record.phase = record.phase.max(reached);
        if record.phase == BootstrapPhase::Formed {
            record.lineage = record.lineage.sealed();
        }
        Ok(())
    }

    /// Sets `awaits_restore`. Rejected if a node has started without it, because that node may have
    /// served clients.
    pub(crate) fn await_restore(&mut self) -> Result<(), Rejected> {
        let is_started = |record: &&LineageRecord| record.phase >= BootstrapPhase::Started;
        if let Some(record) = self.lineage.as_ref().filter(is_started)
            && !self.awaits_restore
        {
            return Err(Rejected::AlreadyFormed(record.lineage.uuid));
        }
        if let Some(recovery) = &self.recovery {
            return Err(Rejected::NotNow(format!(
                "recovery {} is in progress. Run `etcd-manager recover` to follow it",
                recovery.id
            )));
        }
        self.awaits_restore = true;
        Ok(())
    }
}

/// Location suffix in an [`Entry::Left`] whose host could not be reached to archive the data.
pub const NOT_ARCHIVED: &str = ", which is unreachable";

/// Describes where a departed node's data is, for the journal and the events.
pub(super) fn describe_archive(archived: Option<&str>) -> String {
    match archived {
        None => "no data to archive".to_owned(),
        Some(path) if path.ends_with(NOT_ARCHIVED) => {
            format!("data not archived: it remains in {path}. The node may still be running there")
        }
        Some(path) => format!("data archived in {path}"),
    }
}

/// A cluster that was destroyed or released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destroyed {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's UUID.
    pub lineage: uuid::Uuid,
    /// The last epoch. A later cluster uses a higher one.
    pub epoch: u64,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The last spec revision. A later cluster continues the numbering.
    pub spec_revision: u64,
    /// Whether the cluster was released and keeps running without this manager.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
    /// Whether it was released to plain units, so that no original is restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ejected: bool,
}

impl ControlState {
    /// Resets an archived node's record, but keeps `ended_run` so that old exits are not reported
    /// again.
    pub(crate) fn note_archived(
        &mut self,
        envelope: &Envelope,
        node: &str,
        archived: Option<&str>,
    ) -> Result<(), Rejected> {
        self.destroying()?;
        let record = self.node_mut(node);
        *record = NodeRecord {
            ended_run: record.ended_run,
            desired: Some(false),
            ..NodeRecord::default()
        };
        self.log(envelope, node, format!("cluster destroyed; {}", describe_archive(archived)));
        Ok(())
    }

    /// Whether the last cluster was released to plain systemd units.
    #[must_use]
    pub fn is_ejected(&self) -> bool {
        self.lineage.is_none() && self.destroyed.as_ref().is_some_and(|last| last.is_ejected)
    }

    /// Removes the cluster from the state, leaving only a [`Destroyed`] record.
    pub(crate) fn end_lineage(&mut self, envelope: &Envelope) -> Result<(), Rejected> {
        let is_ejected = matches!(envelope.entry, Entry::Ejected { .. });
        let (cluster, is_released) = match &envelope.entry {
            Entry::Released { cluster } | Entry::Ejected { cluster } => {
                self.may_be_released(is_ejected)?;
                (cluster.clone(), true)
            }
            _ => (self.destroyed_whole()?, false),
        };
        let record = self.lineage.take().ok_or(Rejected::NotPrepared)?;
        let spec_revision = self.spec_revision();
        let end = if is_released { "released from management" } else { "destroyed" };
        self.log(envelope, "", format!("cluster {cluster} was {end}"));
        let (lineage, epoch) = (record.lineage.uuid, record.lineage.epoch.get());
        let at_ms = envelope.at_ms;
        self.destroyed = Some(Destroyed {
            cluster,
            lineage,
            epoch,
            at_ms,
            spec_revision,
            is_released,
            is_ejected,
        });
        // A pause would block the next adoption.
        self.paused.take_if(|_| is_ejected);
        let last = self.spec.take();
        self.remember(last);
        (self.deferred, self.backup, self.awaits_restore) = (None, None, false);
        self.accounts = super::AccountRecord::default();
        self.trust.ca = None;
        self.drain = None;
        if is_released {
            self.nodes.clear();
        }
        for node in self.nodes.values_mut() {
            node.desired = None;
        }
        Ok(())
    }

    /// R2: checks that no node of the cluster can still be started. Returns the cluster's name.
    fn destroyed_whole(&self) -> Result<String, Rejected> {
        let cluster = self.destroying()?;
        let left = self.nodes.iter().find(|(_, node)| {
            node.data_dir.is_some() || node.member.is_some() || node.desired == Some(true)
        });
        if let Some((node, _)) = left {
            return Err(Rejected::NotOver(format!("the data of {node} has not been archived")));
        }
        match self.tasks.keys().next() {
            Some(node) => Err(Rejected::NotOver(format!("a task for {node} is still running"))),
            None => Ok(cluster),
        }
    }

    /// R2: a cluster can be released only if it has new units, or its original ones are still valid.
    fn may_be_released(&self, is_ejected: bool) -> Result<(), Rejected> {
        let lineage = self.lineage().ok_or(Rejected::NotPrepared)?;
        let is_changed =
            !lineage.left.is_empty() || lineage.joined.len() != lineage.initial_cluster.len();
        let is_busy = self.goal.is_some() || self.recovery.is_some() || !self.tasks.is_empty();
        let obstacle = if lineage.adopted.is_none() && !is_ejected {
            "it was created or recovered by etcd-manager, so there is no previous setup to return \
             it to. Use `etcd-manager eject`"
        } else if is_changed && !is_ejected {
            "its members have changed since adoption, so its previous setup no longer matches. Use `etcd-manager eject`"
        } else if self.drain.is_some() {
            "a host is drained. Run `etcd-manager undrain` there first"
        } else if is_busy {
            "another operation is in progress. Wait for it to finish and try again"
        } else {
            return Ok(());
        };
        Err(Rejected::NotOver(obstacle.to_owned()))
    }

    /// Returns the cluster's name if the current goal is to destroy it.
    fn destroying(&self) -> Result<String, Rejected> {
        match &self.goal {
            Some(Goal::Destroy { cluster }) => Ok(cluster.clone()),
            _ => Err(Rejected::NotOver("no `destroy` request is in progress".to_owned())),
        }
    }
}

/// How a goal ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    pub goal: Goal,
    pub outcome: GoalOutcome,
    pub reason: String,
    /// The goal's sequence number.
    pub number: u64,
    /// The node that failed and was rolled back to its previous configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<String>,
}

impl ControlState {
    pub(crate) fn settle(&mut self, outcome: GoalOutcome, reason: &str, rolled_back: Option<&str>) {
        let Some(goal) = self.goal.take() else { return };
        self.accounts.is_opening = false;
        if !goal.keeps_settings() {
            self.note_reached(&goal, outcome);
        } else if outcome == GoalOutcome::Reached
            && self.settled.as_ref().is_some_and(|last| last.rolled_back.is_some())
        {
            // The rollback still explains why the cluster differs from its spec.
            return;
        }
        if matches!(outcome, GoalOutcome::Deferred | GoalOutcome::Postponed) {
            self.deferred = Some(goal.clone());
        }
        self.settled = Some(Settled {
            goal,
            outcome,
            reason: reason.to_owned(),
            number: self.goal_number,
            rolled_back: rolled_back.map(str::to_owned),
        });
    }

    /// Whether the current spec has not been applied completely.
    #[must_use]
    pub fn has_pending_spec(&self) -> bool {
        self.reached_revision != self.spec_revision()
    }

    /// Whether a node that starts now keeps the settings of its last run. Only an operator's request
    /// tries pending settings, which may have been rolled back before.
    #[must_use]
    pub fn keeps_settings(&self) -> bool {
        // A recovery's own starts are not steps of a goal.
        let is_requested =
            self.intent.is_some() && self.goal.as_ref().is_some_and(|goal| !goal.keeps_settings());
        self.has_pending_spec() && !is_requested
    }

    /// Advances `reached_revision` when an apply completes.
    fn note_reached(&mut self, goal: &Goal, outcome: GoalOutcome) {
        if let (Goal::Converge(options), GoalOutcome::Reached) = (goal, outcome) {
            self.reached_revision = self.reached_revision.max(options.revision);
        }
    }

    /// Advances `started_revision`: a step has started, so the plan was not refused.
    pub(crate) fn note_started(&mut self) {
        if let Some(Goal::Converge(options)) = &self.goal
            && !options.keeps_settings
        {
            self.started_revision = self.started_revision.max(options.revision);
        }
    }

    /// Clears the stopped flag of the nodes that `goal` asks to run. Drained nodes that it stops get
    /// the flag here, because they need no task.
    pub(crate) fn forget_stops(&mut self, goal: &Goal) {
        if let Goal::Stop { nodes } = goal {
            for name in &self.drained() & nodes {
                self.node_mut(&name).desired = Some(false);
            }
        }
        for (name, node) in &mut self.nodes {
            let taken_back = match goal {
                Goal::Converge(options) => options.only.is_empty() || options.only.contains(name),
                Goal::Start { nodes } => nodes.contains(name),
                Goal::Restart { node, .. } => node == name,
                Goal::Stop { .. } | Goal::Destroy { .. } => false,
            };
            if taken_back && node.desired == Some(false) {
                node.desired = None;
            }
        }
    }
}

impl ControlState {
    /// Returns the nodes that have an unconfirmed restart, ordered by name.
    pub fn unconfirmed_restarts(&self) -> impl Iterator<Item = (&str, &UnconfirmedRestart)> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|(name, node)| Some((name.as_str(), node.unconfirmed.as_ref()?)))
    }

    /// Returns the configuration to roll `node` back to, if its restart failed under the current
    /// spec. This holds across leader changes.
    pub fn goes_back_to(&self, node: &str) -> Option<&Launch> {
        let unconfirmed = self.node(node)?.unconfirmed.as_ref()?;
        let has_failed =
            unconfirmed.failure.is_some() && unconfirmed.revision == self.spec_revision();
        has_failed.then_some(&unconfirmed.before)
    }

    pub(crate) fn apply_restart(&mut self, envelope: &Envelope) {
        match &envelope.entry {
            Entry::UnconfirmedRestart { node, unconfirmed } => {
                let unconfirmed =
                    UnconfirmedRestart { since_ms: envelope.at_ms, ..unconfirmed.clone() };
                self.node_mut(node).unconfirmed = Some(unconfirmed);
            }
            Entry::RestartConcluded { node, end } => self.conclude_restart(node, end),
            _ => {}
        }
    }

    /// Records the outcome of a trial. A completed rollback fails the goal in the same entry, so
    /// that the next leader does not retry it.
    fn conclude_restart(&mut self, node: &str, end: &RestartOutcome) {
        // Ignore a late entry for a node that has no trial.
        let Some(unconfirmed) =
            self.nodes.get_mut(node).and_then(|record| record.unconfirmed.take())
        else {
            return;
        };
        match end {
            RestartOutcome::Failed { reason } => {
                let failure = Some(reason.clone());
                self.node_mut(node).unconfirmed =
                    Some(UnconfirmedRestart { failure, ..unconfirmed });
            }
            RestartOutcome::TakenBack { reason } => {
                self.settle(GoalOutcome::Failed, reason, Some(node));
            }
            RestartOutcome::Kept | RestartOutcome::Void => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use base::Epoch;
    use spec::{ApplyOptions, InitialState, Lineage};
    use uuid::Uuid;

    use super::*;
    use crate::entry::{ENTRY_VERSION, Task};

    fn add(state: &mut ControlState, entry: Entry) -> Result<(), Rejected> {
        let version = ENTRY_VERSION;
        let envelope = Envelope {
            version,
            proposal: 1,
            process_nonce: 1,
            at_ms: 9,
            leader_term: None,
            requester: None,
            entry,
        };
        state.apply(&envelope)
    }

    fn prepared(uuid: u128, epoch: u64) -> Entry {
        let lineage = Lineage {
            uuid: Uuid::from_u128(uuid),
            token: "t".into(),
            epoch: Epoch::new(epoch),
            initial_state: InitialState::New,
            initial_cluster: vec![("n1".into(), vec!["http://127.0.0.1:1".into()])],
            incarnations: [].into(),
            joined: [].into(),
            left: [].into(),
            adopted: None,
        };
        Entry::LineagePrepared { lineage }
    }

    fn spec(base: u64) -> Entry {
        let (text, digest, source) = ("x".into(), "d".into(), "/c.toml".into());
        Entry::Spec { base, text, digest, source, needs: 1 }
    }

    /// Covers safety rule R2 (docs/internals/invariants.md).
    #[test]
    fn only_destroy_ends_a_generation_and_only_after_all_nodes_are_archived() {
        let mut state = ControlState::default();
        let task = Task::Start { data_dir: "/d/n1".into(), wal_dir: None, epoch: 1, launch: None };
        let started = Entry::Task { node: "n1".into(), host: String::new(), task };
        let (node, text) = ("n1".to_owned(), "pid 7".to_owned());
        let runs = Entry::TaskDone { node, id: 1, done: true, text, untouched: false };
        for entry in [spec(0), prepared(7, 1), Entry::LineageFormed, started, runs] {
            add(&mut state, entry).unwrap();
        }
        let gone = || Entry::Archived { node: "n1".into(), archived: Some("/a/n1".into()) };
        let refused = |result: Result<(), Rejected>| result.unwrap_err().to_string();
        assert!(refused(add(&mut state, gone())).contains("no `destroy` request"));
        assert!(refused(add(&mut state, Entry::LineageEnded)).contains("no `destroy` request"));
        add(&mut state, Entry::Goal(Goal::Destroy { cluster: "c".into() })).unwrap();
        assert!(refused(add(&mut state, Entry::LineageEnded)).contains("n1 has not been archived"));
        assert!(refused(add(&mut state, prepared(8, 2))).contains("already exists"));
        add(&mut state, gone()).unwrap();
        assert_eq!(state.events.back().unwrap().node, "n1");
        add(&mut state, Entry::LineageEnded).unwrap();
        assert_eq!((state.lineage(), state.spec.is_some()), (None, false));
        let destroyed = state.destroyed.clone().unwrap();
        assert_eq!((destroyed.cluster.as_str(), destroyed.lineage.as_u128()), ("c", 7));
        // An edit based on an old revision is rejected, and revision numbers continue.
        assert_eq!(state.spec_revision(), 1);
        assert!(refused(add(&mut state, spec(0))).contains("it is at revision 1"));
        add(&mut state, spec(1)).unwrap();
        assert!(refused(add(&mut state, prepared(8, 1))).contains("epoch 1 was already used"));
        add(&mut state, prepared(8, 2)).unwrap();
        assert_eq!(state.spec_revision(), 2);
        let text = serde_json::to_string(&state).unwrap();
        assert_eq!(serde_json::from_str::<ControlState>(&text).unwrap(), state);
    }

    fn at(at_ms: u64, entry: Entry) -> Envelope {
        let version = ENTRY_VERSION;
        Envelope {
            version,
            proposal: at_ms,
            process_nonce: 1,
            leader_term: None,
            requester: None,
            at_ms,
            entry,
        }
    }

    fn unconfirmed_restart() -> ControlState {
        let before = Launch { binary: "/good".into(), user: None, environment: BTreeMap::new() };
        let unconfirmed = UnconfirmedRestart {
            before,
            soak_ms: Some(9),
            revision: 1,
            since_ms: 0,
            failure: None,
        };
        let mut state = ControlState::default();
        state.apply(&at(1, Entry::Goal(Goal::Converge(ApplyOptions::default())))).unwrap();
        state
            .apply(&at(7, Entry::UnconfirmedRestart { node: "n1".to_owned(), unconfirmed }))
            .unwrap();
        state
    }

    fn end(state: &mut ControlState, end: RestartOutcome) {
        state.apply(&at(9, Entry::RestartConcluded { node: "n1".to_owned(), end })).unwrap();
    }

    #[test]
    fn an_unconfirmed_restart_survives_a_snapshot_and_ends_when_confirmed() {
        let state = unconfirmed_restart();
        let text = serde_json::to_string(&state).unwrap();
        let mut kept: ControlState = serde_json::from_str(&text).unwrap();
        assert_eq!(kept, state);
        assert_eq!(kept.unconfirmed_restarts().next().unwrap().1.since_ms, 7);
        end(&mut kept, RestartOutcome::Kept);
        assert_eq!(kept.unconfirmed_restarts().count(), 0);
        assert!(kept.goal.is_some(), "the others follow");
    }

    #[test]
    fn a_failed_node_is_rolled_back_until_the_spec_changes() {
        let mut state = unconfirmed_restart();
        let spec = |base| {
            let (text, digest, source) = ("x".into(), "d".into(), "/c.toml".into());
            at(8, Entry::Spec { base, text, digest, source, needs: 1 })
        };
        state.apply(&spec(0)).unwrap();
        assert_eq!(state.goes_back_to("n1"), None, "it has not failed");
        end(&mut state, RestartOutcome::Failed { reason: "ended".to_owned() });
        let before = state.unconfirmed_restarts().next().unwrap().1.before.clone();
        assert_eq!(state.goes_back_to("n1"), Some(&before));
        state.apply(&spec(1)).unwrap();
        assert_eq!(state.goes_back_to("n1"), None);
    }

    #[test]
    fn a_completed_rollback_fails_its_goal_in_the_same_entry() {
        let mut state = unconfirmed_restart();
        end(&mut state, RestartOutcome::Failed { reason: "ended".to_owned() });
        assert_eq!(
            state.unconfirmed_restarts().next().unwrap().1.failure.as_deref(),
            Some("ended")
        );
        assert!(state.goal.is_some());
        end(&mut state, RestartOutcome::TakenBack { reason: "rolled back".to_owned() });
        assert_eq!(
            (state.unconfirmed_restarts().count(), &state.goal, &state.deferred),
            (0, &None, &None)
        );
        let settled = state.settled.clone().unwrap();
        assert_eq!(
            (settled.outcome, settled.reason.as_str()),
            (GoalOutcome::Failed, "rolled back")
        );
        assert_eq!(settled.rolled_back.as_deref(), Some("n1"));
        // A late entry does not fail a later goal.
        state.apply(&at(10, Entry::Goal(Goal::Converge(ApplyOptions::default())))).unwrap();
        end(&mut state, RestartOutcome::TakenBack { reason: "again".to_owned() });
        assert!(state.goal.is_some());
    }
}
