//! The plan itself: actions, which whoever carries them out matches on and decides nothing, and notes on what cannot or need
//! not be done.

use std::fmt;

use serde::Serialize;
use spec::{LaunchChange, Relocation};

use crate::observation::{Fact, Health, Observation};

/// One thing to do. An action is over when its effect is there; only `AwaitHealthy`, `RestartNode`,
/// `MoveLeader`, `Promote` and `Archive` wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Action {
    /// Start the local agent, detached.
    StartAgent,
    /// Record a prepared lineage with exactly these nodes, their peer URLs and a new token, and start them all as `new`.
    /// A lineage that is still prepared is given up for the new one first (R2).
    Bootstrap {
        /// All nodes of the spec.
        nodes: Vec<String>,
    },
    /// Record that the cluster is formed: from here on nothing is started as `new` (R2).
    SealBootstrap,
    /// Start the process. Does not wait.
    StartNode {
        /// The node.
        node: String,
    },
    /// Wait until these nodes are healthy and caught up.
    AwaitHealthy {
        /// The nodes.
        nodes: Vec<String>,
    },
    /// Hand leadership over, before the leader is stopped (R11). Bounded: a failure is reported and the plan goes on.
    MoveLeader {
        /// The leader.
        from: String,
        /// The most caught-up healthy voter that stays up.
        to: String,
    },
    /// Stop the process, start it with what the spec wants, and wait until it is healthy and caught up. If that fails,
    /// it is started again with what ran before, and the step has failed.
    RestartNode {
        /// The node.
        node: String,
        /// What differs; empty if the operator just asked for it.
        changes: Vec<LaunchChange>,
        /// How long it must then stay up and healthy before the step is over, in milliseconds.
        #[serde(skip_serializing_if = "Option::is_none")]
        soak_ms: Option<u64>,
    },
    /// Stop the process if it runs, move its data (R4: nothing of it is deleted), start it there, and wait until it is
    /// healthy and caught up. If that fails, its data goes back and it is started where it was, and the step has failed.
    MoveData {
        /// The node.
        node: String,
        /// From where to where.
        relocation: Relocation,
        /// What else differs, as for a restart.
        changes: Vec<LaunchChange>,
        /// As for a restart.
        #[serde(skip_serializing_if = "Option::is_none")]
        soak_ms: Option<u64>,
    },
    /// Stop the process. Changes neither membership nor data (R10).
    StopNode {
        /// The node.
        node: String,
    },
    /// Take the node into the cluster without a vote (R6: never with one).
    AddLearner {
        /// The node.
        node: String,
        /// Where its peers find it.
        peer_urls: Vec<String>,
    },
    /// Give a learner its vote, once it has kept up for a while. One that has not within the spec's `learner-limit` is
    /// taken out, and the step has failed.
    Promote {
        /// The node.
        node: String,
    },
    /// Take a member out of the cluster for good.
    RemoveMember {
        /// Its node.
        node: String,
        /// Its id.
        member: String,
    },
    /// Tell the cluster where a member's peers find it from now on.
    UpdateMember {
        /// The node.
        node: String,
        /// Its id.
        member: String,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Put the data dir of a node into the archive (R4): its cluster is destroyed, and nothing of it runs.
    PutAway {
        /// The node.
        node: String,
    },
    /// Record that the lineage is over: its cluster is destroyed, and all of it is put away.
    EndLineage,
    /// Put the data dir of a node that is no member into the archive (R4), after its process has ended.
    Archive {
        /// The node.
        node: String,
    },
}

impl Action {
    /// The node that is stopped and started again by it.
    #[must_use]
    pub(crate) fn restarted(&self) -> Option<&str> {
        match self {
            Self::RestartNode { node, .. } | Self::MoveData { node, .. } => Some(node),
            _ => None,
        }
    }

    /// Kind of a step, and its node; nothing for steps that change nothing.
    #[must_use]
    pub fn subject(&self) -> Option<(&'static str, &str)> {
        Some(match self {
            Self::StartAgent | Self::SealBootstrap | Self::AwaitHealthy { .. } => return None,
            Self::Bootstrap { .. } => ("bootstrap", ""),
            Self::StartNode { node } => ("start-node", node),
            Self::MoveLeader { from, .. } => ("move-leader", from),
            Self::RestartNode { node, .. } => ("restart-node", node),
            Self::MoveData { node, .. } => ("move-data", node),
            Self::StopNode { node } => ("stop-node", node),
            Self::AddLearner { node, .. } => ("add-learner", node),
            Self::Promote { node } => ("promote", node),
            Self::RemoveMember { node, .. } => ("remove-member", node),
            Self::UpdateMember { node, .. } => ("update-member", node),
            Self::Archive { node } => ("archive", node),
            Self::PutAway { node } => ("put-away", node),
            Self::EndLineage => ("end-lineage", ""),
        })
    }

    /// Whether the agent that leads does it itself, by a call to the cluster; all else are orders to the
    /// agents of the nodes' hosts.
    #[must_use]
    pub const fn is_direct(&self) -> bool {
        matches!(
            self,
            Self::AddLearner { .. }
                | Self::Promote { .. }
                | Self::RemoveMember { .. }
                | Self::UpdateMember { .. }
        )
    }

    /// Whether a step takes something away from a cluster that serves: a restart or removal of a healthy node, a move of
    /// leadership or of URLs. First starts, nodes that are down and lost redundancy are put right at any time.
    #[must_use]
    pub fn is_disruptive(&self, observation: &Observation) -> bool {
        // What is not known to be ill may serve.
        let serves = |node: &str| {
            let health = observation.node(node).map(|node| &node.health);
            !matches!(health, Some(Fact::Known(Health::Unhealthy(_))) | None)
        };
        match self {
            Self::MoveLeader { .. } => true,
            Self::RestartNode { node, .. }
            | Self::MoveData { node, .. }
            | Self::StopNode { node }
            | Self::UpdateMember { node, .. }
            | Self::RemoveMember { node, .. } => serves(node),
            Self::StartAgent
            | Self::Bootstrap { .. }
            | Self::SealBootstrap
            | Self::StartNode { .. }
            | Self::AwaitHealthy { .. }
            | Self::AddLearner { .. }
            | Self::Promote { .. }
            | Self::Archive { .. }
            | Self::PutAway { .. }
            | Self::EndLineage => false,
        }
    }
}

/// Member failures that the cluster survives: healthy voters beyond the quorum. Negative: so many are missing for one.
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
    /// What to do.
    pub action: Action,
    /// Why: one sentence.
    pub reason: String,
    /// What the cluster survives around it.
    pub tolerance: Tolerance,
}

/// What to do, in order, and what cannot or need not be done. Only the first step is meant to be carried out before the
/// facts are looked at again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// In order.
    pub steps: Vec<Step>,
    /// The rest of the story, the worst first.
    pub notes: Vec<Note>,
}

impl Plan {
    /// Whether nothing of it may be carried out.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.has(NoteKind::Refused)
    }

    /// Whether the goal is reached: nothing to do, to wait for or in the way. Drift may remain.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.steps.is_empty() && self.notes.iter().all(|note| note.kind == NoteKind::Drift)
    }

    /// All notes of a kind in one line.
    #[must_use]
    pub fn notes_of(&self, kind: NoteKind) -> String {
        let notes = self.notes.iter().filter(|note| note.kind == kind);
        notes.map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Whether it has a note of this kind.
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

/// A safety rule of docs/invariants.md, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Rule(pub u8);

/// What a note means for the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoteKind {
    /// Nothing of the plan is carried out until the spec or the cluster is put right.
    Refused,
    /// This node cannot become what the spec says until a human helps; the other steps go on.
    Blocked,
    /// Not now: look again later.
    Wait,
    /// Differs from the spec and is only reported.
    Drift,
}

/// What a plan says besides its steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Note {
    /// What it means.
    pub kind: NoteKind,
    /// The safety rule behind it, if one is.
    pub rule: Option<Rule>,
    /// The node it concerns, if one.
    pub node: Option<String>,
    /// What was found: one sentence.
    pub text: String,
    /// What to do: one sentence; empty for a wait that ends by itself.
    pub remedy: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Scene;

    #[test]
    fn only_what_takes_from_a_cluster_that_serves_is_disruptive() {
        let mut scene = Scene::healthy(3);
        let restart = Action::RestartNode { node: "n1".into(), changes: Vec::new(), soak_ms: None };
        let remove = Action::RemoveMember { node: "n1".into(), member: "1".into() };
        let start = Action::StartNode { node: "n1".into() };
        let handover = Action::MoveLeader { from: "n1".into(), to: "n2".into() };
        let (node, member) = ("n1".into(), "1".into());
        let urls = Action::UpdateMember { node, member, peer_urls: Vec::new() };
        for (action, expected) in
            [(&restart, true), (&remove, true), (&start, false), (&handover, true), (&urls, true)]
        {
            assert_eq!(action.is_disruptive(&scene.observation), expected, "{action}");
        }
        scene.ill("n1", "it hangs");
        assert!(
            !restart.is_disruptive(&scene.observation)
                && !remove.is_disruptive(&scene.observation)
                && !urls.is_disruptive(&scene.observation),
            "it is ill"
        );
        scene.see("n1").health = Fact::Unknown("no answer".into());
        assert!(restart.is_disruptive(&scene.observation), "it may serve");
    }
}
