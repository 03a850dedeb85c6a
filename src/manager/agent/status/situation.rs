//! The facts from which the next step is chosen, besides the status document. Pure.

use backup::BackupId;
use control::{ControlState, Drain};
use host::problem::{Problem, Remedy};
use plan::{Action, DataDir, Fact, Observation, Plan, Process};
use spec::{ClusterSpec, RecoveryMode};

use crate::{
    hosts::HostAnswer,
    quorum_loss::{self, Grounds},
    status::{StatusReport, accounts::missing_user, facts::ClusterFacts, manual_restore},
};
use supervise::Cause;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Situation {
    /// Set if restarts cannot bring a quorum back.
    pub(super) quorum_loss: Option<QuorumLoss>,
    /// Whether the agents are handling the problem, or will.
    pub(super) is_handled: bool,
    /// The nodes that the operator stopped.
    pub(super) stopped: Vec<String>,
    /// Those of them that `start` cannot bring back, because they have no usable data.
    pub(super) unstartable: Vec<String>,
    /// Whether `apply` would change something now.
    pub(super) has_steps: bool,
    /// Whether changes wait for a maintenance window.
    pub(super) has_windows: bool,
    pub(super) has_pending_spec: bool,
    /// A stopped voter with data that the spec no longer lists.
    pub(super) leaving: Option<String>,
    /// Members whose data directory is missing or empty while the others have a quorum.
    pub(super) without_data: Vec<String>,
    /// The first member that still runs although its data directory is gone.
    pub(super) running_without_data: Option<String>,
    /// Whether any node has data on disk, or may have.
    pub(super) has_data_on_disk: bool,
    /// The first node that the spec still places on a host confirmed lost.
    pub(super) on_lost_host: Option<String>,
    /// The nodes that `apply` would only start.
    pub(super) to_start: Vec<String>,
    /// Whether a recovery, possibly of an earlier control group, keeps a node stopped.
    pub(super) is_fenced: bool,
    /// The nodes whose data is not visible because of a mount, each with the cause.
    pub(super) unmounted: Vec<(String, String)>,
    /// The first node whose host in the spec is unreachable and not confirmed lost, and that host.
    pub(super) unreachable: Option<(String, String)>,
    /// The next step if the agent cannot describe a cluster.
    pub(super) unmanaged: Option<Remedy>,
    /// The next step if the cluster was restored with etcd's own tools.
    pub(super) manual_restore: Option<Remedy>,
    /// Whether this agent's state is up to date.
    pub(super) is_current: bool,
    pub(super) drain: Option<Drain>,
    /// A declared user that only `user add` can create.
    pub(super) missing_user: Option<String>,
}

#[derive(Debug)]
pub(super) struct QuorumLoss {
    pub(super) grounds: Grounds,
    pub(super) recovery: Recovery,
    /// The result of [`restored_revision`].
    pub(super) restored: Option<i64>,
}

/// How the cluster can be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    Automatic,
    ByCommand,
}

impl Recovery {
    fn of(state: &ControlState, spec: &ClusterSpec, now_ms: u64) -> Self {
        // No automatic recovery starts while an operator has stopped or drained a voter.
        let stopped = state.stopped();
        let is_automatic = spec.recovery.mode == RecoveryMode::Auto
            && spec.auto_recovery_obstacle().is_none()
            && quorum_loss::may_begin(&spec.recovery, &state.recoveries, now_ms).is_ok()
            && !quorum_loss::voters(state).iter().any(|voter| stopped.contains(voter));
        if is_automatic { Self::Automatic } else { Self::ByCommand }
    }
}

impl Situation {
    /// Corrects the advice to run `start` for stopped nodes that it would not bring back.
    pub(super) fn correct_remedies(&self, report: &mut StatusReport, findings: &mut [Problem]) {
        let drain = self.drain.as_ref().filter(|it| it.keeps_nodes_down());
        for member in &mut report.members {
            let Some(exit) = member.last_exit.as_mut().filter(|it| it.is(Cause::Stopped)) else {
                continue;
            };
            if let Some(drain) = drain.filter(|it| it.nodes.contains(&member.name)) {
                exit.remedy = format!("run `etcd-manager {}`", drain.undrain());
            } else if self.unstartable.contains(&member.name) {
                "it has no usable data, so it cannot be started".clone_into(&mut exit.remedy);
            }
        }
        for node in &self.stopped {
            let start = Some(Remedy::manual(format!("run `etcd-manager start {node}`")));
            for note in findings.iter_mut().filter(|it| it.remedy == start) {
                if self.unstartable.contains(node) {
                    note.text.push_str(", and has no usable data");
                    note.remedy = None;
                } else if report.is_on_unreachable_host(node) {
                    note.remedy = None;
                }
            }
        }
    }

    pub(super) fn of(state: &ControlState, cluster: &ClusterFacts, now_ms: u64) -> Self {
        let ClusterFacts { spec, answers, observation, plan, .. } = cluster;
        let members = state.formed_lineage().into_iter().flat_map(spec::Lineage::members);
        let members: Vec<String> = members.map(str::to_owned).collect();
        let recovery = Recovery::of(state, spec, now_ms);
        let voters = quorum_loss::voters(state);
        let grounds = total_loss(state, &voters, answers, observation)
            .or_else(|| quorum_loss::grounds(&voters, observation));
        let is_change = |action: &Action| !matches!(action, Action::AwaitHealthy { .. });
        let was_rolled_back = state.settled.as_ref().is_some_and(|last| last.rolled_back.is_some());
        let stopped = &state.stopped() - &state.drained();
        let lacks_data = |name: &String| {
            let dir = observation.node(name).and_then(|node| node.data_dir.known());
            members.contains(name)
                && !state.is_drained(name)
                && matches!(dir, Some(DataDir::Empty | DataDir::Emptied))
        };
        let stopped = spec.nodes.iter().map(|node| &node.name).filter(|it| stopped.contains(*it));
        let stopped: Vec<String> = stopped.cloned().collect();
        let cannot_start = |name: &&String| {
            let dir = observation.node(name).and_then(|node| node.data_dir.known());
            members.is_empty() || dir.is_some_and(|dir| !matches!(dir, DataDir::Formed { .. }))
        };
        Self {
            quorum_loss: grounds.map(|grounds| QuorumLoss {
                grounds,
                recovery,
                restored: restored_revision(state),
            }),
            is_handled: state.goal.is_some() || state.recovery.is_some() || state.awaits_restore,
            unstartable: stopped.iter().filter(cannot_start).cloned().collect(),
            stopped,
            without_data: quorum_loss::lost_alongside_a_quorum(observation)
                .into_iter()
                .filter(lacks_data)
                .collect(),
            running_without_data: observation
                .nodes
                .iter()
                .find(|node| node.runs_without_data())
                .map(|node| node.name.clone()),
            has_data_on_disk: observation.nodes.iter().any(|node| {
                matches!(node.data_dir, Fact::Unknown(_) | Fact::Known(DataDir::Formed { .. }))
            }),
            on_lost_host: spec
                .nodes
                .iter()
                .find(|node| state.lost.get(&node.name) == Some(&node.host))
                .map(|node| node.name.clone()),
            to_start: nodes_to_start(plan),
            is_fenced: observation
                .nodes
                .iter()
                .any(|it| it.data_dir == Fact::Known(DataDir::Fenced)),
            unmounted: host::mount_problems(observation),
            unreachable: unreachable(state, spec, answers),
            unmanaged: None,
            manual_restore: manual_restore::advice(state, spec, observation),
            is_current: cluster.stale.is_none(),
            drain: state.drain.clone(),
            missing_user: cluster.accounts.as_ref().and_then(|it| missing_user(spec, it, plan)),
            leaving: voters.iter().find(|name| is_leaving(name, cluster)).cloned(),
            has_pending_spec: state.has_pending_spec(),
            has_windows: !spec.running.windows.is_empty(),
            has_steps: !plan.is_refused()
                && !was_rolled_back
                && state.deferred.is_none()
                && plan.steps.iter().any(|step| is_change(&step.action)),
        }
    }
}

/// The revision that a restore installed, if no later backup is verified. The latest backup then holds
/// the state that the operator discarded.
fn restored_revision(state: &ControlState) -> Option<i64> {
    let last =
        state.recoveries.iter().rfind(|it| it.phase.has_opened() && it.request.restores())?;
    let verified =
        state.backup.as_ref().and_then(|it| it.verified.as_ref()?.0.parse::<BackupId>().ok());
    let is_backed_up = verified.is_some_and(|id| id.epoch >= last.attempt.epoch.get());
    last.image.as_ref().filter(|_| !is_backed_up).map(|it| it.revision)
}

fn unreachable(
    state: &ControlState,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
) -> Option<(String, String)> {
    let mut nodes = spec.nodes.iter().filter(|node| state.lost.get(&node.name) != Some(&node.host));
    let node =
        nodes.find(|node| answers.iter().any(|it| it.host == node.host && it.facts.is_err()))?;
    Some((node.name.clone(), node.host.clone()))
}

fn is_leaving(name: &str, cluster: &ClusterFacts) -> bool {
    cluster.spec.node(name).is_none()
        && cluster.observation.node(name).is_some_and(|node| {
            matches!(node.process.known(), Some(Process::Stopped { .. }))
                && matches!(node.data_dir.known(), Some(DataDir::Formed { .. }))
        })
}

fn nodes_to_start(plan: &Plan) -> Vec<String> {
    let nodes = plan.steps.iter().filter_map(|step| match &step.action {
        Action::StartNode { node } => Some(node.clone()),
        _ => None,
    });
    nodes.collect()
}

/// The grounds if no reachable voter has intact data. A node that is outvoted or has no key space counts only here, because intact
/// members would repair it.
fn total_loss(
    state: &ControlState,
    voters: &[String],
    answers: &[HostAnswer],
    observation: &Observation,
) -> Option<Grounds> {
    let mut observation = observation.clone();
    for node in &mut observation.nodes {
        let is_outvoted = state.divergence(&node.name).is_some() && node.process.known().is_some();
        if is_outvoted || answers.iter().any(|answer| answer.lacks_key_space(&node.name)) {
            node.process = Fact::Known(Process::Stopped { ended: None });
            node.data_dir = Fact::Known(DataDir::Damaged);
        }
    }
    quorum_loss::grounds(voters, &observation)
        .filter(|it| it.lost.len() + it.unreachable.len() == it.voters)
}

#[cfg(test)]
mod tests {
    use control::{BootstrapPhase, LineageRecord};
    use plan::fixture::PlanFixture;

    use super::*;

    #[test]
    fn no_automatic_recovery_is_announced_while_a_voter_is_stopped() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.spec.recovery.mode = RecoveryMode::Auto;
        fixture.spec.recovery.loss_max = u64::MAX;
        let lineage = LineageRecord { lineage: fixture.lineage(), phase: BootstrapPhase::Formed };
        let mut state = ControlState { lineage: Some(lineage), ..Default::default() };
        assert_eq!(Recovery::of(&state, &fixture.spec, 0), Recovery::Automatic);
        state.nodes.entry("n1".to_owned()).or_default().desired = Some(false);
        assert_eq!(Recovery::of(&state, &fixture.spec, 0), Recovery::ByCommand);
    }
}
