//! The types of a plan: steps for the agent to execute, and notes on anything that is refused,
//! blocked or waiting.

use std::fmt;

use serde::Serialize;
use spec::{LaunchChange, Relocation};

use crate::{
    account_change::AccountChange,
    observation::{Fact, Health, Observation},
};

/// One operation of a plan. It is complete once it has taken effect. Only `AwaitHealthy`,
/// restarts, conversions, downgrade steps, `MoveLeader`, `Promote` and `Archive` wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Action {
    /// Starts the local agent in the background.
    StartAgent,
    /// Records a prepared generation with exactly these nodes and a new token, and starts them all as
    /// `new`. Any generation that is still only prepared is abandoned first (R2).
    Bootstrap {
        /// All nodes of the spec.
        nodes: Vec<String>,
    },
    /// Records that the cluster is formed. No node is started as `new` afterwards (R2).
    SealBootstrap,
    /// Starts the process without waiting for it.
    StartNode { node: String },
    /// Waits until these nodes are healthy and have caught up.
    AwaitHealthy { nodes: Vec<String> },
    /// Transfers leadership before the leader is stopped (R11). A failure or timeout is reported,
    /// and the plan continues.
    MoveLeader {
        from: String,
        /// The most caught-up healthy voter that stays up.
        to: String,
    },
    /// Restarts the node with the spec's settings and waits until it has caught up. On failure,
    /// rolls back to the previous settings and fails the step.
    RestartNode {
        node: String,
        /// The changed settings. Empty for a plain `restart` command.
        changes: Vec<LaunchChange>,
        /// How long the node must then stay healthy before the step completes.
        #[serde(skip_serializing_if = "Option::is_none")]
        soak_ms: Option<u64>,
    },
    /// Restarts the node with the spec's settings, without waiting for it and without a rollback.
    /// Used only while the cluster has no quorum, or for a learner that is not healthy.
    Relaunch { node: String, changes: Vec<LaunchChange> },
    /// Stops the node, moves its data without deleting any (R4), starts it and waits until it has
    /// caught up. On failure, moves the data back, restarts the node there and fails the step.
    MoveData {
        node: String,
        relocation: Relocation,
        /// Other changed settings, as for a restart.
        changes: Vec<LaunchChange>,
        /// As for a restart.
        #[serde(skip_serializing_if = "Option::is_none")]
        soak_ms: Option<u64>,
    },
    /// Restarts the node with its current settings and a `snapshot-count` that makes it take a raft
    /// snapshot at once, then once more without that count. The next binary then replays none of the
    /// older WAL entries.
    TakeSnapshot { node: String, snapshot_count: usize },
    /// Stops the node, converts its data between stock etcd and `etcd-node`, starts it and waits until
    /// it has caught up. On failure, returns it to its previous format and settings, and fails the
    /// step.
    Convert {
        node: String,
        /// The new program, such as `etcd-node` or `etcd 3.5.33`.
        to: String,
        /// As for a restart.
        changes: Vec<LaunchChange>,
        /// As for a restart.
        #[serde(skip_serializing_if = "Option::is_none")]
        soak_ms: Option<u64>,
    },
    /// Stops all these nodes, then converts their data and leaves them stopped. On failure, restarts
    /// those that were healthy with their previous format and settings, and fails the step.
    ConvertStopped { nodes: Vec<String>, to: String },
    /// Enables a downgrade in etcd, unless it is enabled already. Waits until every member has
    /// lowered its storage version.
    EnableDowngrade {
        /// The release, such as `3.5`.
        to: String,
    },
    /// Cancels the enabled downgrade, so that the cluster version can rise again.
    CancelDowngrade,
    /// Changes a user, a role or the authentication switch.
    Auth(AccountChange),
    /// Stops the process. Membership and data are unchanged (R10).
    StopNode { node: String },
    /// Adds the node as a learner. A node is never added as a voter (R6).
    AddLearner { node: String, peer_urls: Vec<String> },
    /// Promotes a learner once it has kept up with the leader for a while. If it does not within
    /// `learner-limit`, removes it and fails the step.
    Promote { node: String },
    /// Removes a member permanently.
    RemoveMember {
        node: String,
        /// The member ID in hexadecimal.
        member: String,
    },
    /// Changes a member's peer URLs in the cluster's member list.
    UpdateMember {
        node: String,
        /// The member ID in hexadecimal.
        member: String,
        peer_urls: Vec<String>,
    },
    /// Archives a node's data directory during `destroy`, after all nodes have stopped (R4).
    #[serde(rename = "put-away")]
    Archived { node: String },
    /// Records that the cluster is destroyed, after all its data has been archived.
    EndLineage,
    /// Archives the data directory of a node that is no longer a member, after its process has
    /// exited (R4).
    Archive { node: String },
}

impl Action {
    /// The node that this action restarts, if any.
    #[must_use]
    pub(crate) fn restarted(&self) -> Option<&str> {
        match self {
            Self::RestartNode { node, .. }
            | Self::Relaunch { node, .. }
            | Self::MoveData { node, .. }
            | Self::Convert { node, .. }
            | Self::TakeSnapshot { node, .. } => Some(node),
            _ => None,
        }
    }

    /// The nodes whose data this action converts.
    #[must_use]
    pub fn converted(&self) -> &[String] {
        match self {
            Self::Convert { node, .. } => std::slice::from_ref(node),
            Self::ConvertStopped { nodes, .. } => nodes,
            _ => &[],
        }
    }

    /// The action's kind and node. `None` for actions that change no node or member.
    #[must_use]
    pub fn subject(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::StartAgent | Self::SealBootstrap | Self::AwaitHealthy { .. } => return None,
            Self::Bootstrap { .. } => ("bootstrap", ""),
            Self::StartNode { node } => ("start-node", node),
            Self::MoveLeader { from, .. } => ("move-leader", from),
            Self::RestartNode { node, .. } | Self::Relaunch { node, .. } => ("restart-node", node),
            Self::MoveData { node, .. } => ("move-data", node),
            Self::TakeSnapshot { node, .. } | Self::Convert { node, .. } => ("restart-node", node),
            Self::ConvertStopped { nodes, .. } => match nodes.as_slice() {
                [node] => ("convert-data", node),
                _ => ("convert-data", ""),
            },
            Self::EnableDowngrade { .. } => ("enable-downgrade", ""),
            Self::CancelDowngrade => ("cancel-downgrade", ""),
            Self::Auth(_) => ("auth", ""),
            Self::StopNode { node } => ("stop-node", node),
            Self::AddLearner { node, .. } => ("add-learner", node),
            Self::Promote { node } => ("promote", node),
            Self::RemoveMember { node, .. } => ("remove-member", node),
            Self::UpdateMember { node, .. } => ("update-member", node),
            Self::Archive { node } => ("archive", node),
            Self::Archived { node } => ("put-away", node),
            Self::EndLineage => ("end-lineage", ""),
        })
    }

    /// Whether the leader agent executes this with a call to etcd. All other actions are tasks for
    /// the agent on the node's host.
    #[must_use]
    pub const fn is_direct(&self) -> bool {
        matches!(
            self,
            Self::AddLearner { .. }
                | Self::Promote { .. }
                | Self::RemoveMember { .. }
                | Self::UpdateMember { .. }
                | Self::EnableDowngrade { .. }
                | Self::CancelDowngrade
        )
    }

    /// Whether the action must wait for a maintenance window: it restarts, stops, removes or
    /// readdresses a node that may be serving, or moves leadership. First starts and repairs may
    /// run at any time.
    #[must_use]
    pub fn is_disruptive(&self, observation: &Observation) -> bool {
        // A node that is not known to be unhealthy may be serving.
        let serves = |node: &str| {
            let health = observation.node(node).map(|node| &node.health);
            !matches!(health, Some(Fact::Known(Health::Unhealthy(_))) | None)
        };
        match self {
            Self::MoveLeader { .. } | Self::EnableDowngrade { .. } => true,
            Self::ConvertStopped { nodes, .. } => nodes.iter().any(|node| serves(node)),
            Self::RestartNode { node, .. }
            | Self::Convert { node, .. }
            | Self::Relaunch { node, .. }
            | Self::TakeSnapshot { node, .. }
            | Self::MoveData { node, .. }
            | Self::StopNode { node }
            | Self::UpdateMember { node, .. }
            | Self::RemoveMember { node, .. } => serves(node),
            Self::StartAgent
            | Self::Bootstrap { .. }
            | Self::SealBootstrap
            | Self::Auth(_)
            | Self::CancelDowngrade
            | Self::StartNode { .. }
            | Self::AwaitHealthy { .. }
            | Self::AddLearner { .. }
            | Self::Promote { .. }
            | Self::Archive { .. }
            | Self::Archived { .. }
            | Self::EndLineage => false,
        }
    }
}

/// The number of member failures that the cluster survives: healthy voters minus the quorum. A
/// negative value is the number missing for a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Tolerance {
    /// Before the step.
    pub before: i64,
    /// At the worst moment of the step.
    pub during: i64,
    /// After the step.
    pub after: i64,
    /// With every voter healthy.
    pub full: i64,
}

/// One step of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    pub action: Action,
    /// One sentence that explains the step.
    pub reason: String,
    /// The failure tolerance around the step.
    pub tolerance: Tolerance,
}

impl Step {
    /// Whether this step of a newer plan is the same as `earlier`. A snapshot count grows with every
    /// write, so it is ignored.
    #[must_use]
    pub fn repeats(&self, earlier: &Self) -> bool {
        match (&self.action, &earlier.action) {
            (Action::TakeSnapshot { node, .. }, Action::TakeSnapshot { node: other, .. }) => {
                node == other && self.tolerance == earlier.tolerance
            }
            _ => self == earlier,
        }
    }
}

/// Ordered steps, and notes. Execute only the first step, then observe the cluster and plan again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Everything else that the operator should know, most severe first.
    pub notes: Vec<Note>,
}

impl Plan {
    /// Whether no step of the plan may be executed.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.has(NoteKind::Refused)
    }

    /// Whether the goal is reached: there are no steps, and no notes other than drift.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.steps.is_empty() && self.notes.iter().all(|note| note.kind == NoteKind::Drift)
    }

    /// Joins all notes of one kind into a line.
    #[must_use]
    pub fn notes_of(&self, kind: NoteKind) -> String {
        let notes = self.notes.iter().filter(|note| note.kind == kind);
        notes.map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    #[must_use]
    pub fn has(&self, kind: NoteKind) -> bool {
        self.notes.iter().any(|note| note.kind == kind)
    }
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |tolerance: i64| match tolerance {
            ..0 => "no quorum".to_owned(),
            _ => tolerance.to_string(),
        };
        let Self { before, during, after, full } = *self;
        if before < 0 && during < 0 && after < 0 {
            return write!(f, "no quorum");
        }
        write!(f, "{} -> {} -> {} of {full}", shown(before), shown(during), shown(after))
    }
}

/// A safety rule of docs/internals/invariants.md, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Rule(pub u8);

/// How a note affects the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoteKind {
    /// No step is executed until the spec or the cluster is fixed.
    Refused,
    /// This node needs an operator's help. Other steps continue.
    Blocked,
    /// A temporary obstacle: plan again later.
    Wait,
    /// A difference from the spec that is reported but not corrected.
    Drift,
}

/// A finding that is not a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Note {
    pub kind: NoteKind,
    /// The safety rule behind the note. `Display` omits it.
    pub rule: Option<Rule>,
    pub node: Option<String>,
    /// The finding, in one sentence.
    pub text: String,
    /// The next step for the operator. Empty if none is needed.
    pub remedy: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::PlanFixture;

    #[test]
    fn only_steps_that_affect_a_serving_node_are_disruptive() {
        let mut fixture = PlanFixture::healthy(3);
        let restart = Action::RestartNode { node: "n1".into(), changes: Vec::new(), soak_ms: None };
        let remove = Action::RemoveMember { node: "n1".into(), member: "1".into() };
        let start = Action::StartNode { node: "n1".into() };
        let handover = Action::MoveLeader { from: "n1".into(), to: "n2".into() };
        let (node, member) = ("n1".into(), "1".into());
        let urls = Action::UpdateMember { node, member, peer_urls: Vec::new() };
        for (action, expected) in
            [(&restart, true), (&remove, true), (&start, false), (&handover, true), (&urls, true)]
        {
            assert_eq!(action.is_disruptive(&fixture.observation), expected, "{action}");
        }
        fixture.make_unhealthy("n1", "it hangs");
        assert!(
            !restart.is_disruptive(&fixture.observation)
                && !remove.is_disruptive(&fixture.observation)
                && !urls.is_disruptive(&fixture.observation),
            "it is ill"
        );
        fixture.observed_mut("n1").health = Fact::Unknown("no answer".into());
        assert!(restart.is_disruptive(&fixture.observation), "it may serve");
    }
}
