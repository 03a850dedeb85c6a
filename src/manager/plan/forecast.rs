//! Simulates the cluster while a plan is built, to compute the failure tolerance before, during and
//! after each step.

use std::collections::BTreeSet;

use spec::{ClusterSpec, Lineage};

use crate::{
    action::{Action, Note, Step, Tolerance},
    condition::{self, HealthState},
    observation::{History, NodeObservation, Observation, Role},
};

/// Collects steps and notes, and updates the projected membership and health after each step.
#[derive(Debug)]
pub(crate) struct Forecast {
    voters: i64,
    healthy: BTreeSet<String>,
    /// The voters that answer although their data is gone. They count towards the quorum that
    /// replaces them, but not towards the failure tolerance.
    without_data: BTreeSet<String>,
    learners: BTreeSet<String>,
    /// Unhealthy voters that this plan removes. They do not block each other's removal.
    leaving: BTreeSet<String>,
    pub(crate) steps: Vec<Step>,
    pub(crate) notes: Vec<Note>,
}

impl Forecast {
    /// Starts from the current state. Counts voters from the member list, else the generation record,
    /// else the spec.
    pub(crate) fn now(
        spec: &ClusterSpec,
        observation: &Observation,
        history: &History,
        health_state: impl Fn(&str) -> HealthState,
    ) -> Self {
        let lineage = history.lineage.known().and_then(Option::as_ref);
        let voters = match (observation.members.known(), lineage) {
            (Some(members), _) => members.iter().filter(|member| !member.learner).count(),
            (None, Some(lineage)) => lineage.voters(),
            (None, None) => spec.nodes.len(),
        };
        let learners = learners(observation, lineage);
        let nodes = observation.nodes.iter().map(|node| &node.name);
        // A healthy node counts only if it is a voter of this cluster.
        let votes = |name: &str| {
            let own = condition::own_member(name, lineage, history).map(|(_, id)| id);
            match (observation.members.known(), lineage) {
                (Some(members), _) => members.iter().any(|it| Some(it.id) == own && !it.learner),
                (None, Some(_)) => own.is_some() && !learners.contains(name),
                (None, None) => spec.node(name).is_some() && !learners.contains(name),
            }
        };
        let healthy: BTreeSet<String> = nodes
            .filter(|name| health_state(name) == HealthState::Healthy && votes(name))
            .cloned()
            .collect();
        let lacks_data =
            |name: &&String| observation.node(name).is_some_and(NodeObservation::runs_without_data);
        let without_data = healthy.iter().filter(lacks_data).cloned().collect();
        let voters = i64::try_from(voters).unwrap_or(i64::MAX);
        Self {
            voters,
            healthy,
            without_data,
            learners,
            leaving: BTreeSet::new(),
            steps: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn is_healthy(&self, node: &str) -> bool {
        self.healthy.contains(node)
    }

    pub(crate) fn healthy(&self) -> &BTreeSet<String> {
        &self.healthy
    }

    pub(crate) const fn without_data(&self) -> &BTreeSet<String> {
        &self.without_data
    }

    pub(crate) const fn voters(&self) -> i64 {
        self.voters
    }

    /// Declares the unhealthy voters that the plan removes.
    pub(crate) fn leave_together(&mut self, nodes: impl Iterator<Item = String>) {
        self.leaving = nodes.filter(|node| !self.healthy.contains(node)).collect();
    }

    /// How many other unhealthy voters are removed together with this one.
    pub(crate) fn leaving_with(&self, node: &str) -> i64 {
        if !self.leaving.contains(node) {
            return 0;
        }
        i64::try_from(self.leaving.len()).unwrap_or(i64::MAX) - 1
    }

    /// Healthy voters with data beyond the quorum. Negative only without a quorum.
    pub(crate) fn tolerance(&self) -> i64 {
        let spare = |count: usize| i64::try_from(count).unwrap_or(i64::MAX) - (self.voters / 2 + 1);
        let with_data = self.healthy.difference(&self.without_data).count();
        spare(self.healthy.len()).min(spare(with_data).max(0))
    }

    /// Adds a step.
    pub(crate) fn step(&mut self, action: Action, reason: impl Into<String>) {
        let before = self.tolerance();
        self.begin(&action);
        let during = self.tolerance().min(before);
        self.end(&action);
        let tolerance =
            Tolerance { before, during, after: self.tolerance(), full: (self.voters - 1) / 2 };
        self.steps.push(Step { action, reason: reason.into(), tolerance });
    }

    /// Applies the effect that a step has at its worst moment.
    fn begin(&mut self, action: &Action) {
        match action {
            Action::RestartNode { node, .. }
            | Action::MoveData { node, .. }
            | Action::TakeSnapshot { node, .. }
            | Action::Convert { node, .. }
            | Action::Relaunch { node, .. }
            | Action::StopNode { node }
            // Peers cannot reach it until it listens on its new URLs.
            | Action::UpdateMember { node, .. } => {
                self.healthy.remove(node);
            }
            Action::ConvertStopped { nodes, .. } => self.healthy.retain(|it| !nodes.contains(it)),
            Action::RemoveMember { node, .. } => {
                self.healthy.remove(node);
                self.without_data.remove(node);
                self.leaving.remove(node);
                if !self.learners.remove(node) {
                    self.voters -= 1;
                }
            }
            Action::AddLearner { node, .. } => {
                self.learners.insert(node.clone());
            }
            Action::StartAgent
            | Action::Bootstrap { .. }
            | Action::SealBootstrap
            | Action::EnableDowngrade { .. }
            | Action::CancelDowngrade | Action::Auth(_)
            | Action::StartNode { .. }
            | Action::AwaitHealthy { .. }
            | Action::MoveLeader { .. }
            | Action::Promote { .. }
            | Action::Archive { .. }
            | Action::Archived { .. }
            | Action::EndLineage => {}
        }
    }

    fn end(&mut self, action: &Action) {
        match action {
            Action::RestartNode { node, .. }
            | Action::MoveData { node, .. }
            | Action::Convert { node, .. }
            | Action::TakeSnapshot { node, .. } => self.recover(node),
            Action::AwaitHealthy { nodes } => nodes.iter().for_each(|node| self.recover(node)),
            Action::Promote { node } => {
                self.learners.remove(node);
                self.voters += 1;
                self.recover(node);
            }
            Action::StartAgent
            | Action::Bootstrap { .. }
            | Action::SealBootstrap
            | Action::EnableDowngrade { .. }
            | Action::CancelDowngrade
            | Action::Auth(_)
            | Action::StartNode { .. }
            | Action::Relaunch { .. }
            | Action::ConvertStopped { .. }
            | Action::StopNode { .. }
            | Action::MoveLeader { .. }
            | Action::AddLearner { .. }
            | Action::RemoveMember { .. }
            | Action::UpdateMember { .. }
            | Action::Archive { .. }
            | Action::Archived { .. }
            | Action::EndLineage => {}
        }
    }

    /// Marks a node as healthy, unless it is a learner.
    fn recover(&mut self, node: &str) {
        if !self.learners.contains(node) {
            self.healthy.insert(node.to_owned());
        }
    }
}

/// The learners, according to their own status or the member list.
fn learners(observation: &Observation, lineage: Option<&Lineage>) -> BTreeSet<String> {
    let listed = observation.members.known().into_iter().flatten();
    let ids: Vec<_> = listed.filter(|member| member.learner).map(|member| member.id).collect();
    let learns = |node: &&NodeObservation| {
        let id = lineage.and_then(|lineage| lineage.member(&node.name)).map(|(_, id)| id);
        node.status.known().is_some_and(|status| status.role == Role::Learner)
            || id.is_some_and(|id| ids.contains(&id))
    };
    observation.nodes.iter().filter(learns).map(|node| node.name.clone()).collect()
}
