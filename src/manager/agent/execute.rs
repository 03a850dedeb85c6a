//! Executes one action of a plan. The leader commits a task for the agent on the node's host and
//! waits for the committed result. Membership changes go directly to etcd. All decisions were made
//! by the planner.

mod accounts;
mod crashes;
mod downgrade;
pub(crate) mod error;
mod membership;
mod restart;

use std::{sync::Arc, time::Duration};

use control::{ControlError, ControlState, Entry, HookCall, Task, recovery::Phase};
use host::{
    CONVERSION_MAX, MOVE_LEADER_MAX, MOVE_LEADER_PAUSE, MemberReport, MemberState, hook_of,
    run_hook,
};
use plan::{Action, Fact, Health, Observation};
use spec::{ClusterSpec, DataPaths, Launch, Lineage};
use supervise::hook;
use tokio::time::Instant;

use crate::{
    cluster::AgentContext,
    execute::error::{HookError, StepError, TaskError, result_text},
    hosts::{self, HostAnswer},
    progress::ProgressSender,
    quorum_loss::lost_majority,
};

/// Time limit for work that has no deadline from a client, such as a goal resumed by a new leader.
pub(crate) const RESUMED_MAX: Duration = Duration::from_secs(300);
/// Poll interval while waiting for a node.
const WAIT_PAUSE: Duration = Duration::from_millis(250);
/// How long a member may take to serve although most voters are lost. It can if it was forced into a
/// new cluster by hand.
const ALONE_MAX: Duration = Duration::from_secs(5);
/// While a node is awaited, the cluster commits an entry this often.
const ENTRY_PAUSE: Duration = Duration::from_secs(5);
/// Time limit for starting a node, excluding [`TASK_MARGIN`].
const START_MAX: Duration = Duration::from_secs(30);
/// Time limit for creating a recovery image, or a data directory from it.
const BUILD_MAX: Duration = Duration::from_secs(60 * 60);
/// Time limit for inspecting the data directory of a stopped node.
const INSPECTION_MAX: Duration = Duration::from_secs(10 * 60);
/// Added to each task's time limit, to cover commits, an election or an agent's restart.
const TASK_MARGIN: Duration = Duration::from_secs(20);
/// A task is cancelled early once its agent has been unreachable for this long.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The same limit during a restore, which has stopped all nodes and can be repeated.
pub(crate) const RESTORE_SILENCE_MAX: Duration = Duration::from_secs(25);
/// The same limit once the new generation is committed. The other nodes start without that host,
/// and its task is repeated when it answers.
const OPENED_SILENCE_MAX: Duration = Duration::from_secs(3);
const SILENCE_PAUSE: Duration = Duration::from_secs(5);
/// Time limit for copying a node's data to another file system.
const MOVE_DATA_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// The context in which one action runs.
pub(crate) struct Step<'a> {
    pub(crate) cluster: &'a AgentContext,
    pub(crate) spec: &'a ClusterSpec,
    pub(crate) progress: &'a ProgressSender,
    /// The deadline of the whole request.
    pub(crate) deadline: Instant,
    /// Whether a newer request is waiting to replace this one.
    pub(crate) is_superseded: &'a (dyn Fn() -> bool + Send + Sync),
}

/// Executes an action and returns a short description of the result.
pub(crate) async fn execute(step: &Step<'_>, action: &Action) -> Result<String, StepError> {
    match action {
        Action::StartAgent => Ok("already running".to_owned()),
        Action::Bootstrap { nodes } => step.bootstrap(nodes).await,
        Action::SealBootstrap => {
            step.commit(Entry::LineageFormed).await?;
            Ok("done".to_owned())
        }
        Action::StartNode { node } if step.is_learner(node) => {
            Box::pin(step.start_learner(node)).await
        }
        Action::StartNode { node } => step.start(node, None, None).await,
        Action::AwaitHealthy { nodes } => {
            let leave = || step.should_leave() || step.is_interrupted();
            match nodes.as_slice() {
                [node] if step.is_learner(node) => Box::pin(step.await_learner(node, &leave)).await,
                nodes => step.await_healthy(nodes, &leave).await,
            }
        }
        Action::MoveLeader { from, to } => step.move_leader(from, to).await,
        Action::RestartNode { node, soak_ms, changes } => {
            step.restart(node, None, *soak_ms, !changes.is_empty()).await
        }
        Action::Relaunch { node, .. } => {
            step.run_task(node, Task::Stop { for_good: false }).await?;
            step.start(node, None, None).await
        }
        Action::MoveData { node, relocation, soak_ms, .. } => {
            step.move_data(node, relocation, *soak_ms).await
        }
        Action::TakeSnapshot { node, snapshot_count } => {
            Box::pin(step.take_snapshot(node, *snapshot_count)).await
        }
        Action::Convert { node, soak_ms, .. } => Box::pin(step.convert(node, *soak_ms)).await,
        Action::ConvertStopped { nodes, .. } => Box::pin(step.convert_stopped(nodes)).await,
        Action::EnableDowngrade { to } => Box::pin(step.enable_downgrade(to)).await,
        Action::CancelDowngrade => Box::pin(step.cancel_downgrade()).await,
        Action::Auth(change) => Box::pin(step.change_accounts(change)).await,
        // R10: stops only the process. Membership and data stay.
        Action::StopNode { node } => Ok(step.run_task(node, Task::Stop { for_good: true }).await?),
        Action::AddLearner { node, peer_urls } => step.add_learner(node, peer_urls).await,
        Action::Promote { node } => step.promote(node).await,
        Action::RemoveMember { node, member } => step.remove_member(node, member).await,
        Action::UpdateMember { member, peer_urls, .. } => {
            step.update_member(member, peer_urls).await
        }
        Action::Archive { node } => step.archive(node).await,
        Action::Archived { node } => step.archived(node).await,
        Action::EndLineage => {
            step.commit(Entry::LineageEnded).await?;
            Ok("the cluster no longer exists".to_owned())
        }
    }
}

impl Step<'_> {
    /// Whether the client has interrupted the goal.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.progress.has_hung_up() || self.cluster.is_interrupted()
    }

    async fn commit(&self, entry: Entry) -> Result<Arc<ControlState>, ControlError> {
        self.cluster.commit_as_leader(entry).await
    }

    /// Commits a task for the agent on a node's host, and waits for the result that it commits.
    pub(crate) async fn run_task(&self, name: &str, task: Task) -> Result<String, TaskError> {
        let margin = match &task {
            Task::Start { .. } | Task::StartUnchecked => START_MAX,
            Task::Stop { .. } | Task::Archive { .. } => self.spec.supervise.stop_timeout,
            Task::Move { .. } => self.spec.supervise.stop_timeout + MOVE_DATA_MAX,
            Task::Convert { .. } => {
                self.spec.supervise.stop_timeout + INSPECTION_MAX + CONVERSION_MAX
            }
            Task::MoveLeader { .. } => 2 * MOVE_LEADER_MAX,
            Task::Fence { .. } => self.spec.supervise.stop_timeout + INSPECTION_MAX,
            Task::Accept { .. } => Duration::ZERO,
            Task::Image { .. } | Task::Stage { .. } | Task::Install { .. } => BUILD_MAX,
            Task::Hook(call) => hook_limit(self.spec, call),
        };
        let limit = margin + TASK_MARGIN;
        let host = match &task {
            // The host of a removed node is no longer on record, so the call carries it.
            Task::Hook(call) if !call.host.is_empty() => call.host.clone(),
            _ => self.cluster.host.host_of(name, Some(self.spec)),
        };
        let entry = Entry::Task { node: name.to_owned(), host: host.clone(), task };
        let ordered = self.commit(entry).await?;
        let id = ordered.tasks.get(name).map(|pending| pending.id).ok_or(TaskError::Dropped)?;
        let is_over = |state: &Arc<ControlState>| {
            state.tasks.get(name).is_none_or(|pending| pending.id != id)
        };
        let mut states = self.cluster.control.watch();
        // The reconcile loop is blocked until the task ends.
        self.cluster.extend_round(limit);
        let silence = match &ordered.recovery {
            Some(recovery) if recovery.phase == Phase::Opened => OPENED_SILENCE_MAX,
            Some(recovery) if recovery.request.restores() => RESTORE_SILENCE_MAX,
            _ => SILENCE_MAX,
        };
        let abandoned = tokio::select! {
            biased;
            waited = tokio::time::timeout(limit, states.wait_for(is_over)) => {
                waited.err().map(|_elapsed| format!("did not finish the task within {limit:?}"))
            }
            () = self.silence_of(&host, silence) => Some(format!("has been unreachable for {silence:?}")),
        };
        if let Some(why) = abandoned {
            // Cancel the task, so that it cannot run after the leader has stopped waiting.
            let location = if host.is_empty() { String::new() } else { format!(" on {host}") };
            let text = format!("cancelled: the agent{location} {why}");
            let node = name.to_owned();
            self.commit(Entry::TaskDone { node, id, done: false, text, untouched: false }).await?;
        }
        let state = self.cluster.control.state();
        let end = state.node(name).and_then(|record| record.last_task.clone());
        match end.filter(|end| end.id == id) {
            Some(end) if end.done => Ok(end.text),
            Some(end) => Err(TaskError::Failed(end.text)),
            None => Err(TaskError::LeaderChanged),
        }
    }

    /// Returns once the agent on `host` has been unreachable for `limit`.
    async fn silence_of(&self, host: &str, limit: Duration) {
        let mut heard = Instant::now();
        while heard.elapsed() < limit {
            tokio::time::sleep(SILENCE_PAUSE.min(limit / 3)).await;
            let is_own = host == self.cluster.host.name().unwrap_or_default();
            if is_own || self.cluster.handshake_host(host, self.spec).await.is_some() {
                heard = Instant::now();
            }
        }
    }

    /// Creates a cluster. R2: `LineagePrepared` and `LineageStarted` are durable before any node
    /// starts.
    async fn bootstrap(&self, nodes: &[String]) -> Result<String, StepError> {
        let state = self.cluster.control.state();
        let uuid = self.cluster.host.new_uuid();
        // An attempt that never formed a cluster is replaced by one with a higher epoch and a new
        // token.
        let lineage = match (state.lineage(), &state.destroyed) {
            (Some(aborted), _) => aborted.after_abort(self.spec),
            (None, Some(destroyed)) => {
                Lineage::after_destroyed(self.spec, uuid, destroyed.epoch.into())
            }
            (None, None) => Lineage::first(self.spec, uuid),
        };
        let uuid = lineage.uuid;
        if self.spec.accounts.enabled == Some(true) && !state.awaits_restore {
            self.commit(Entry::AuthAwaited { awaited: true }).await?;
        }
        self.commit(Entry::LineagePrepared { lineage }).await?;
        self.commit(Entry::LineageStarted).await?;
        let started =
            futures::future::join_all(nodes.iter().map(|node| self.start(node, None, None))).await;
        for (node, started) in nodes.iter().zip(started) {
            started.map_err(|error| StepError::Bootstrap {
                node: node.clone(),
                source: Box::new(error),
            })?;
        }
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        Ok(format!("started {} {noun} of cluster {uuid}", nodes.len()))
    }

    /// Starts a node. `paths` and `launch` override the spec's directories and configuration.
    async fn start(
        &self,
        name: &str,
        paths: Option<&DataPaths>,
        launch: Option<Launch>,
    ) -> Result<String, StepError> {
        let node = self.spec.node(name).ok_or_else(|| StepError::NotInSpec(name.to_owned()))?;
        let state = self.cluster.control.state();
        let lineage = state.lineage().ok_or(StepError::NotBootstrapped)?;
        let DataPaths { data_dir, wal_dir } = paths.cloned().unwrap_or_else(|| DataPaths::of(node));
        // After a failed restart, the node keeps its previous configuration until the spec changes.
        let unconfirmed = state.node(name).and_then(|record| record.unconfirmed.as_ref());
        let failed =
            unconfirmed.filter(|it| it.failure.is_some() && it.revision == state.spec_revision());
        let launch = launch.or_else(|| failed.map(|unconfirmed| unconfirmed.before.clone()));
        let task = Task::Start {
            data_dir: data_dir.to_string_lossy().into_owned(),
            wal_dir: wal_dir.map(|dir| dir.to_string_lossy().into_owned()),
            epoch: lineage.epoch.get(),
            launch,
        };
        Ok(self.run_task(name, task).await?)
    }

    fn should_leave(&self) -> bool {
        (self.is_superseded)() || self.cluster.leader_term().is_none()
    }

    /// Waits until the nodes are healthy, the time is up, or `leave` returns true.
    async fn await_healthy(
        &self,
        nodes: &[String],
        leave: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<String, StepError> {
        let deadline = Instant::now() + self.spec.supervise.ready_timeout;
        self.await_healthy_until(nodes, deadline, leave).await
    }

    async fn await_healthy_until(
        &self,
        nodes: &[String],
        ready_by: Instant,
        leave: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<String, StepError> {
        let deadline = ready_by.min(self.deadline);
        let limit = if ready_by <= deadline { "`ready-timeout`" } else { "the request's timeout" };
        let started = Instant::now();
        let mut last_entry = started;
        let mut changes = self.cluster.host.changes.subscribe();
        loop {
            changes.borrow_and_update();
            let answers = hosts::ask_all_hosts(self.cluster, self.spec, None).await;
            let observation =
                hosts::merge_answers(&answers, &self.cluster.host.settings.manager, self.spec);
            let reports: Vec<&MemberReport> = reports_of(&answers, nodes);
            if let Some(fatal_state) = reports.iter().find_map(|report| fatal_state(report)) {
                return Err(fatal_state);
            }
            let mut waiting = Vec::new();
            for name in nodes {
                match observation.node(name).map(|node| &node.health) {
                    Some(Fact::Known(Health::Healthy)) => {}
                    Some(Fact::Known(Health::Unhealthy(reason)) | Fact::Unknown(reason)) => {
                        waiting.push(format!("{name}: {reason}"));
                    }
                    None => waiting.push(format!("{name}: state unknown")),
                }
            }
            if waiting.is_empty() {
                return Ok(format!("healthy after {:.1} s", started.elapsed().as_secs_f64()));
            }
            let is_starting = |name: &String| {
                let process = observation.node(name).and_then(|node| node.process.known());
                matches!(process, Some(plan::Process::Starting(_)))
            };
            let may_serve_alone = started.elapsed() < ALONE_MAX && nodes.iter().any(is_starting);
            if let Some(grounds) = lost_majority(&self.cluster.control.state(), &observation)
                && !may_serve_alone
            {
                return Err(StepError::QuorumLost(grounds.to_string()));
            }
            let waiting = waiting.join("; ");
            if leave() || self.cluster.leader_term().is_none() {
                return Err(StepError::WaitAbandoned(waiting));
            }
            self.progress.waiting(format!("waiting for {waiting}"));
            if last_entry.elapsed() >= ENTRY_PAUSE {
                Box::pin(self.commit_harmless_entry(&observation)).await;
                last_entry = Instant::now();
            }
            // A timeout only means that it is time to poll again.
            drop(tokio::time::timeout(WAIT_PAUSE, changes.changed()).await);
            if Instant::now() >= deadline {
                let reasons = format!("{waiting}{}", ends_so_far(&reports, &waiting));
                return Err(StepError::Unhealthy { waited: started.elapsed(), limit, reasons });
            }
        }
    }

    /// Lists the alarms, which goes through raft and changes nothing.
    ///
    /// After a snapshot, stock etcd advances its applied index only with the next entry. Until then
    /// it can reject its own registration as "too many requests", so in an idle cluster a new member
    /// would never become ready.
    async fn commit_harmless_entry(&self, observation: &Observation) {
        let voters = host::voter_launches(observation, "");
        let options = client::ClientOptions::default();
        if let Ok(client) = host::client_of(&self.cluster.host, &voters, options) {
            // A failure is retried with the next entry.
            drop(tokio::time::timeout(Duration::from_secs(1), client.alarms()).await);
        }
    }

    /// Transfers etcd's leadership. R11: this is tried, for a bounded time, before the leader is
    /// stopped.
    async fn move_leader(&self, from: &str, to: &str) -> Result<String, StepError> {
        let target = |observation: &Observation| {
            observation.node(to).and_then(|node| Some(node.status.known()?.member))
        };
        let observation = hosts::observe(self.cluster, self.spec).await;
        let target = target(&observation).ok_or(StepError::TransfereeUnknown)?;
        self.run_task(from, Task::MoveLeader { to: target }).await?;
        let deadline = Instant::now() + MOVE_LEADER_MAX;
        // The planner must see the new leader, or it would plan the same move again.
        loop {
            let observation = hosts::observe(self.cluster, self.spec).await;
            let agree = observation
                .nodes
                .iter()
                .all(|node| node.status.known().is_none_or(|status| status.leader == Some(target)));
            if agree {
                return Ok(format!("{to} is the leader"));
            }
            if Instant::now() >= deadline {
                return Err(StepError::LeaderNotMoved {
                    node: to.to_owned(),
                    limit: MOVE_LEADER_MAX,
                });
            }
            tokio::time::sleep(MOVE_LEADER_PAUSE).await;
        }
    }

    /// Runs the `before` hook.
    ///
    /// # Errors
    /// [`StepError::Vetoed`]: the step must not run.
    pub(crate) async fn before(
        &self,
        action: &Action,
        what: &str,
        reason: &str,
    ) -> Result<(), StepError> {
        let (what, reason, host) = (what.to_owned(), reason.to_owned(), self.hook_host(action));
        let call = HookCall { what, reason, host, ..HookCall::default() };
        self.call(action, call).await.map_err(StepError::Vetoed)
    }

    /// The host of the action's node. Read it before the step, which may remove the node's record.
    pub(crate) fn hook_host(&self, action: &Action) -> String {
        let node = action.subject().map(|(_, node)| node);
        node.map_or_default(|node| self.cluster.host.host_of(node, Some(self.spec)))
    }

    /// Runs the `after` hook. Its failure does not affect the step's result.
    pub(crate) async fn after(
        &self,
        action: &Action,
        what: &str,
        reason: &str,
        host: String,
        outcome: &Result<String, StepError>,
    ) -> Result<(), HookError> {
        let call = HookCall {
            after: true,
            what: what.to_owned(),
            reason: reason.to_owned(),
            done: outcome.is_ok(),
            result: result_text(outcome),
            host,
            ..HookCall::default()
        };
        self.call(action, call).await
    }

    /// Runs a hook as a task on the node's host. For a membership change, the hook runs on the
    /// leader agent's host.
    async fn call(&self, action: &Action, call: HookCall) -> Result<(), HookError> {
        let Some((step, node)) = action.subject() else { return Ok(()) };
        if hook_of(self.spec, &call).is_none() {
            return Ok(());
        }
        let call = HookCall { step: step.to_owned(), node: node.to_owned(), ..call };
        if action.is_direct() || node.is_empty() {
            return run_hook(&self.cluster.host, self.spec, &call)
                .await
                .map(drop)
                .map_err(|error| HookError::Local(Box::new(error)));
        }
        self.run_task(node, Task::Hook(call)).await?;
        Ok(())
    }
}

fn reports_of<'a>(answers: &'a [HostAnswer], nodes: &[String]) -> Vec<&'a MemberReport> {
    let reports = answers.iter().flat_map(HostAnswer::reports);
    reports.filter(|report| nodes.contains(&report.name)).collect()
}

/// Describes the last exit of each node that has been restarted, with its remedy. Omits a cause
/// that `stated` already contains.
fn ends_so_far(reports: &[&MemberReport], stated: &str) -> String {
    let ended = reports.iter().filter(|report| report.restarts > 0).filter_map(|report| {
        let end = report.last_exit.as_ref()?;
        let (name, count, remedy) = (&report.name, report.restarts, &end.remedy);
        let cause = if stated.contains(&end.text) { "" } else { &format!(": {}", end.text) };
        Some(format!("; {name} has exited {count} times{cause} ({remedy})"))
    });
    ended.collect()
}

/// The error for a node that will not become healthy without intervention.
fn fatal_state(report: &MemberReport) -> Option<StepError> {
    let end = || {
        let end = report.last_exit.as_ref();
        end.map_or_else(
            || "the process exited".to_owned(),
            |end| format!("{} ({})", end.text, end.remedy),
        )
    };
    let reason = match report.state {
        MemberState::CrashLoop => format!("crash loop: {}", end()),
        MemberState::Stopped | MemberState::Held | MemberState::Removed => end(),
        MemberState::Foreign | MemberState::Unknown => report.reason.clone().unwrap_or_default(),
        _ => return None,
    };
    Some(StepError::NodeDown { node: report.name.clone(), reason })
}

/// The time limit of a hook, including the time to kill it.
fn hook_limit(spec: &ClusterSpec, call: &HookCall) -> Duration {
    hook_of(spec, call).map_or(Duration::ZERO, |hook| hook.timeout + hook::GRACE * 2)
}
