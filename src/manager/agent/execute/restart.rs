//! Restarts a node or moves its data. If the node does not become healthy, it is rolled back to its
//! previous configuration or directory.

mod convert;

use std::time::Duration;

use base::ErrorChain;
use control::{ControlError, Entry, GoalOutcome, RestartOutcome, Task, UnconfirmedRestart};
use host::StopOutcome;
use plan::{DataDir, Fact, Health, NodeObservation, Process};
use spec::{DataPaths, Launch, Relocation};
use tokio::time::Instant;

use crate::{
    execute::{
        START_MAX, Step, WAIT_PAUSE,
        error::{StepError, TaskError},
    },
    hosts,
    quorum_loss::lost_majority,
};

/// Why a restart was not confirmed.
enum Failure {
    /// The node failed, which calls for a rollback.
    Node(StepError),
    /// The check was cut short, for example by a new leader or request. The node may be fine.
    Cut(StepError),
}

impl Failure {
    /// The error of a rollback that failed in this way. `failure` is the cause of the rollback.
    fn in_rollback(self, failure: String) -> StepError {
        let (Self::Node(error) | Self::Cut(error)) = self;
        StepError::RollbackFailed { failure, source: Box::new(error) }
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        Self::Cut(error.into())
    }
}

impl Step<'_> {
    /// Restarts a node, waits until it is healthy and monitors it for `soak_ms`. If the
    /// configuration changes, the previous one is committed first as a [`UnconfirmedRestart`], so that any later
    /// leader can roll back. `launch` overrides the spec's configuration.
    pub(crate) async fn restart(
        &self,
        node: &str,
        launch: Option<Launch>,
        soak_ms: Option<u64>,
        changes: bool,
    ) -> Result<String, StepError> {
        let observed = self.observe_node(node).await;
        let was_healthy = observed.as_ref().is_some_and(NodeObservation::is_healthy);
        let before = observed.as_ref().and_then(launch_of).filter(|_| was_healthy);
        let state = self.cluster.control.state();
        if let Some(before) = before.clone()
            && changes
            && self.can_return(node, &before)
        {
            let revision = state.spec_revision();
            let unconfirmed =
                UnconfirmedRestart { before, soak_ms, revision, since_ms: 0, failure: None };
            self.commit(Entry::UnconfirmedRestart { node: node.to_owned(), unconfirmed }).await?;
        }
        let stopped = self.run_task(node, Task::Stop { for_good: false }).await?;
        let end = self.come_up(node, None, launch, soak_ms).await;
        let reported = self.conclude(node, before, end).await?;
        Ok(StopOutcome::decode(&stopped).annotate(reported))
    }

    /// Restarts a node on its current binary with a lower `snapshot-count`, and waits until its WAL
    /// has no API v2 request after the newest snapshot. etcd has no call that takes a raft snapshot.
    /// The count is then restored, so that a later rollback does not return to it.
    pub(crate) async fn take_snapshot(
        &self,
        node: &str,
        count: usize,
    ) -> Result<String, StepError> {
        let observed = self.observe_node(node).await;
        let original = observed.as_ref().and_then(launch_of).ok_or(StepError::NotObserved)?;
        let mut launch = original.clone();
        launch.environment.insert("ETCD_SNAPSHOT_COUNT".to_owned(), count.to_string());
        self.restart(node, Some(launch), None, true).await?;
        let taken = self.await_snapshot(node).await;
        // R5: the node is healthy again, so it is not restarted while another member is unhealthy.
        let (late, state) = (self.late(), self.cluster.control.state());
        let is_member = |name: &String| state.node(name).is_some_and(|it| it.member().is_some());
        let names = self.spec.nodes.iter().map(|it| it.name.clone());
        let members: Vec<String> = names.filter(is_member).collect();
        if let Err(error) = late.await_healthy(&members, &|| self.should_leave()).await {
            let why = ErrorChain(&error);
            let text = format!("{node} still runs with `snapshot-count = {count}`: {why}");
            return Err(StepError::Unfinished(text));
        }
        let reported = late.restart(node, Some(original), None, true).await?;
        taken.map(|()| reported)
    }

    async fn await_snapshot(&self, node: &str) -> Result<(), StepError> {
        let limit = Instant::now() + self.spec.supervise.ready_timeout;
        loop {
            let facts =
                self.observe_node(node).await.and_then(|observed| observed.compatibility?.v2);
            if matches!(facts, Some(Fact::Known(found)) if found.requests == 0) {
                return Ok(());
            }
            self.pause_until(limit, format!("the WAL of {node} still holds API v2 requests"))
                .await?;
        }
    }

    /// Whether a rollback is possible: `before` must fit the node's current data and peers.
    fn can_return(&self, node: &str, before: &Launch) -> bool {
        let desired =
            self.spec.node(node).map(|node| self.cluster.host.shim_config(self.spec, node));
        desired.is_some_and(|desired| desired.is_ok_and(|it| before.again(&it.launch).is_ok()))
    }

    /// Resumes an unconfirmed restart that was interrupted, or started by another leader.
    ///
    /// # Errors
    /// The restart was rolled back, or is still unconfirmed.
    pub(crate) async fn resume_restart(
        &self,
        node: &str,
        unconfirmed: &UnconfirmedRestart,
    ) -> Result<String, StepError> {
        let observed = self.observe_after_task(node).await?;
        // Neither binary could be confirmed. The plan starts the crashed nodes on the spec's.
        let manager = &self.cluster.host.settings.manager;
        if self
            .spec
            .node(node)
            .is_some_and(|it| it.binary.resolve(manager) != unconfirmed.before.binary)
            && let Some(crashed) = self.crashed_majority(node).await
        {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            return Ok(format!(
                "cancelled: there is no quorum, because other nodes keep exiting ({crashed})"
            ));
        }
        if has_lost_data(&observed) {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            return Ok("cancelled: the node's data is missing".to_owned());
        }
        if let Some(failure) = &unconfirmed.failure {
            return self.roll_back(node, unconfirmed.before.clone(), failure.clone()).await;
        }
        let launch = launch_of(&observed);
        if launch.as_ref().is_some_and(|launch| launch.changes(&unconfirmed.before).is_empty()) {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            return Ok("the node still runs with its previous configuration".to_owned());
        }
        let end = match launch {
            Some(_) => self.prove(node, unconfirmed.soak_ms).await,
            None => self.come_up(node, None, None, unconfirmed.soak_ms).await,
        };
        self.conclude(node, Some(unconfirmed.before.clone()), end).await
    }

    /// Observes a node once its host has finished any task of the interrupted restart.
    async fn observe_after_task(&self, node: &str) -> Result<NodeObservation, StepError> {
        let limit = Instant::now() + self.spec.supervise.stop_timeout + START_MAX;
        loop {
            let observed = self.observe_node(node).await.ok_or(StepError::NotObserved)?;
            let Fact::Unknown(reason) = &observed.process else { return Ok(observed) };
            // An unreachable host reports no data directory either, and is not awaited.
            let is_reachable = observed.data_dir.known().is_some();
            if !is_reachable
                || self.pause_until(limit, format!("waiting for {node}: {reason}")).await.is_err()
            {
                let (node, reason) = (node.to_owned(), reason.clone());
                return Err(StepError::RestartUnconfirmed { node, reason });
            }
        }
    }

    async fn conclude(
        &self,
        node: &str,
        before: Option<Launch>,
        end: Result<String, Failure>,
    ) -> Result<String, StepError> {
        let failure = match end {
            Ok(reported) => {
                self.conclude_restart(node, RestartOutcome::Kept).await?;
                return Ok(reported);
            }
            Err(Failure::Cut(reason)) => return Err(reason),
            Err(Failure::Node(failure)) => failure,
        };
        let observation = hosts::observe(self.cluster, self.spec).await;
        let observed = observation.node(node).cloned();
        if observed.as_ref().is_some_and(has_lost_data) {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            return Err(failure);
        }
        // A rollback cannot help, and would restart a member that may hold the last copy.
        if let Some(grounds) = lost_majority(&self.cluster.control.state(), &observation) {
            return Err(StepError::QuorumLost(grounds.to_string()));
        }
        let is_alive =
            observed.as_ref().and_then(|it| it.process.known()).is_some_and(Process::is_alive);
        // The node may be the only one that works, and no rollback can succeed without a quorum.
        if is_alive && let Some(crashed) = self.crashed_majority(node).await {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            let failure = ErrorChain(&failure).to_string();
            return Err(StepError::OthersCrashed { failure, crashed });
        }
        let failed = observed.as_ref().and_then(launch_of);
        let Some(before) =
            before.filter(|before| failed.is_none_or(|failed| !failed.changes(before).is_empty()))
        else {
            self.conclude_restart(node, RestartOutcome::Void).await?;
            return Err(failure);
        };
        let failure = ErrorChain(&failure).to_string();
        self.progress
            .note(format!(
                "{node}: {}; rolling back to the previous configuration",
                failure.trim_start_matches(&format!("{node}: "))
            ))
            .await;
        self.conclude_restart(node, RestartOutcome::Failed { reason: failure.clone() }).await?;
        self.roll_back(node, before, failure).await
    }

    async fn roll_back(
        &self,
        node: &str,
        before: Launch,
        failure: String,
    ) -> Result<String, StepError> {
        let late = self.late();
        let observation = hosts::observe(self.cluster, self.spec).await;
        let (own, others): (Vec<_>, Vec<_>) =
            observation.nodes.iter().partition(|observed| observed.name == node);
        let launch = own.first().and_then(|observed| launch_of(observed));
        let is_back = launch.is_some_and(|launch| launch.changes(&before).is_empty());
        // R5: do not stop a node that has become healthy while another one is unhealthy.
        if !is_back
            && own.iter().any(|observed| observed.is_healthy())
            && !others.iter().all(|observed| observed.is_healthy())
        {
            return Err(StepError::RollbackDeferred { failure });
        }
        let back = async {
            if is_back {
                return late.prove(node, None).await;
            }
            late.run_task(node, Task::Stop { for_good: false }).await?;
            late.come_up(node, None, Some(before), None).await
        };
        if let Err(error) = back.await {
            return Err(error.in_rollback(failure));
        }
        let error = StepError::RolledBack { failure, node: node.to_owned() };
        self.record_rollback(node, format!("restart {node}: {error}")).await?;
        Err(error)
    }

    /// Records a rollback and fails the goal in the same entry, because a retry would fail again.
    async fn record_rollback(&self, node: &str, reason: String) -> Result<(), ControlError> {
        if self.is_unconfirmed(node) {
            return self.conclude_restart(node, RestartOutcome::TakenBack { reason }).await;
        }
        let (outcome, rolled_back) = (GoalOutcome::Failed, Some(node.to_owned()));
        self.commit(Entry::Settled { outcome, reason, rolled_back }).await.map(drop)
    }

    fn is_unconfirmed(&self, node: &str) -> bool {
        self.cluster.control.state().node(node).is_some_and(|record| record.unconfirmed.is_some())
    }

    async fn conclude_restart(&self, node: &str, end: RestartOutcome) -> Result<(), ControlError> {
        if self.is_unconfirmed(node) {
            self.commit(Entry::RestartConcluded { node: node.to_owned(), end }).await?;
        }
        Ok(())
    }

    /// The same step with enough time for a rollback, even after the request's deadline.
    fn late(&self) -> Self {
        let deadline = self.deadline.max(Instant::now() + self.spec.supervise.ready_timeout);
        Step { deadline, ..*self }
    }

    async fn come_up(
        &self,
        node: &str,
        paths: Option<&DataPaths>,
        launch: Option<Launch>,
        soak_ms: Option<u64>,
    ) -> Result<String, Failure> {
        if let Err(reason) = self.start(node, paths, launch).await {
            return Err(self.classify(node, reason).await);
        }
        self.prove(node, soak_ms).await
    }

    /// Waits until the node is healthy, then monitors it for `soak_ms`.
    async fn prove(&self, node: &str, soak_ms: Option<u64>) -> Result<String, Failure> {
        let nodes = [node.to_owned()];
        // The request's deadline must not cut the start short, which would roll back a good change.
        let limit = self.spec.supervise.ready_timeout;
        let deadline = Instant::now() + limit;
        self.cluster.extend_round(limit);
        let reported = match self
            .late()
            .await_healthy_until(&nodes, deadline, &|| self.should_leave())
            .await
        {
            Ok(reported) => reported,
            Err(reason) => return Err(self.classify(node, reason).await),
        };
        match soak_ms {
            Some(soak_ms) => self.soak(node, Duration::from_millis(soak_ms)).await,
            None => Ok(reported),
        }
    }

    /// Classifies an error. A node whose state is unknown does not count as failed.
    async fn classify(&self, node: &str, reason: StepError) -> Failure {
        let observed = self.observe_node(node).await;
        let is_seen = observed.is_some_and(|observed| observed.process.known().is_some());
        if self.should_leave() || !is_seen || matches!(reason, StepError::QuorumLost(_)) {
            Failure::Cut(reason)
        } else {
            Failure::Node(reason)
        }
    }

    /// Checks that the node stays healthy and keeps its pid for `time`. Unknown health does not
    /// pass.
    async fn soak(&self, node: &str, time: Duration) -> Result<String, Failure> {
        let end = Instant::now() + time;
        let mut first = None;
        loop {
            let observed = self.observe_node(node).await;
            let observed = observed.ok_or(Failure::Cut(StepError::NotObserved))?;
            if let Fact::Known(Health::Unhealthy(reason)) = &observed.health {
                return Err(Failure::Node(StepError::UnhealthyInSoak(reason.clone())));
            }
            if observed.process.known().is_some() {
                let pid = pid_of(&observed);
                if pid.is_none() || *first.get_or_insert(pid) != pid {
                    return Err(Failure::Node(StepError::ExitedInSoak));
                }
            }
            let now = Instant::now();
            match &observed.health {
                Fact::Known(_) if now >= end => return Ok(format!("healthy for {time:?}")),
                Fact::Unknown(reason) if now >= end + self.spec.supervise.ready_timeout => {
                    return Err(Failure::Cut(StepError::HealthUnknown(reason.clone())));
                }
                _ => {}
            }
            let left = end.saturating_duration_since(now);
            if now >= self.deadline || self.should_leave() {
                return Err(Failure::Cut(StepError::SoakAbandoned(left)));
            }
            self.progress.waiting(format!("monitoring {node} for another {left:?}"));
            tokio::time::sleep(WAIT_PAUSE.min(left.max(Duration::from_millis(1)))).await;
        }
    }

    async fn observe_node(&self, node: &str) -> Option<NodeObservation> {
        let observation = hosts::observe(self.cluster, self.spec).await;
        observation.node(node).cloned()
    }

    pub(crate) async fn move_data(
        &self,
        node: &str,
        relocation: &Relocation,
        soak_ms: Option<u64>,
    ) -> Result<String, StepError> {
        let before = self.observe_node(node).await;
        let was_healthy = before.as_ref().is_some_and(NodeObservation::is_healthy);
        let launch = before.as_ref().and_then(launch_of);
        if let Err(reason) = self.carry(node, relocation).await {
            return Err(self.stay(node, relocation, launch, reason).await);
        }
        let paths = &relocation.to;
        let failure = match self.come_up(node, Some(paths), None, soak_ms).await {
            Ok(reported) => return Ok(format!("in {paths}, {reported}")),
            Err(Failure::Node(failure)) if was_healthy => ErrorChain(&failure).to_string(),
            Err(Failure::Node(reason) | Failure::Cut(reason)) => return Err(reason),
        };
        self.progress.note(format!("{node}: {failure}; moving its data back")).await;
        let late = self.late();
        let back = async {
            late.carry(node, &relocation.reversed()).await?;
            late.come_up(node, Some(&relocation.from), launch, None).await
        };
        Err(match back.await {
            Ok(_) => self.back_in_place(node, relocation, failure).await,
            Err(error) => error.in_rollback(failure),
        })
    }

    /// Moves a node's data. A resumed move reuses its label, which identifies it on the host.
    pub(crate) async fn carry(
        &self,
        node: &str,
        relocation: &Relocation,
    ) -> Result<String, TaskError> {
        let state = self.cluster.control.state();
        let started = state.node(node).and_then(|record| record.moving.clone());
        let started = started.filter(|(started, _)| started == relocation).map(|(_, label)| label);
        let label = started
            .unwrap_or_else(|| format!("{}-moved-{}", self.archive_label(node), state.applied));
        self.run_task(node, Task::Move { relocation: relocation.clone(), label }).await
    }

    /// Handles a failed move: restarts the node in its old directory, if the data is still there.
    async fn stay(
        &self,
        node: &str,
        relocation: &Relocation,
        launch: Option<Launch>,
        error: TaskError,
    ) -> StepError {
        let reason = ErrorChain(&error).to_string();
        let observed = self.observe_node(node).await;
        let process = observed.as_ref().and_then(|observed| observed.process.known());
        if process.is_some_and(Process::is_alive) {
            return self.back_in_place(node, relocation, reason).await;
        }
        let is_there = observed.is_some_and(|observed| {
            observed.target.is_some()
                && matches!(observed.data_dir, Fact::Known(DataDir::Formed { .. }))
        });
        if !is_there || self.cluster.leader_term().is_none() {
            return StepError::MoveIncomplete(error);
        }
        match self.late().come_up(node, Some(&relocation.from), launch, None).await {
            Ok(_) => self.back_in_place(node, relocation, reason).await,
            Err(Failure::Node(also) | Failure::Cut(also)) => StepError::MoveAndStartFailed {
                failure: reason,
                start_failure: ErrorChain(&also).to_string(),
            },
        }
    }

    /// Records that the node runs from its old directory again, and returns the step's error.
    async fn back_in_place(
        &self,
        node: &str,
        relocation: &Relocation,
        failure: String,
    ) -> StepError {
        let error = StepError::MoveRolledBack { failure, node: node.to_owned() };
        let reason = format!("move {node} to {}: {error}", relocation.to);
        self.record_rollback(node, reason).await.err().map_or(error, StepError::Commit)
    }
}

/// The configuration with which the node's process was last started.
fn launch_of(observed: &NodeObservation) -> Option<Launch> {
    match observed.process.known()? {
        Process::Starting(running) | Process::Running(running) => Some(running.launch.clone()),
        Process::BackingOff { launch, .. } | Process::CrashLoop { launch, .. } => {
            Some(launch.clone())
        }
        Process::Stopped { .. } | Process::Removed | Process::Foreign { .. } => None,
    }
}

/// Whether no configuration can start the node. Retrying its rollback would block its replacement.
fn has_lost_data(observed: &NodeObservation) -> bool {
    matches!(observed.data_dir, Fact::Known(DataDir::Empty | DataDir::Emptied))
}

fn pid_of(observed: &NodeObservation) -> Option<u32> {
    match observed.process.known()? {
        Process::Starting(running) | Process::Running(running) => Some(running.pid),
        _ => None,
    }
}
