//! The goal of a request to the agents, as stored in the control log.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The state that the planner works towards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "goal", rename_all = "kebab-case")]
pub enum Goal {
    /// Makes the cluster match the spec.
    Converge(ApplyOptions),
    Stop {
        nodes: BTreeSet<String>,
    },
    Start {
        nodes: BTreeSet<String>,
    },
    /// Stops all nodes, archives their data and ends the cluster generation.
    Destroy {
        /// The cluster name that the operator confirmed.
        cluster: String,
    },
    Restart {
        node: String,
        /// The node's PID at the time of the request. The goal is reached when a different process
        /// runs.
        pid: Option<u32>,
    },
}

base::open_enum! {
    /// The name of a goal in the status and in events.
    pub enum GoalKind {
        Converge = "converge",
        Stop = "stop",
        Start = "start",
        Restart = "restart",
        Destroy = "destroy",
    }
}

/// The scope and timing of an apply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent options in a stored entry")]
pub struct ApplyOptions {
    /// The spec revision to converge to. Zero in records from older builds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u64,
    /// No new step starts after this Unix time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// Whether to ignore maintenance windows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_once: bool,
    /// Limits an automatic repair to these nodes. Empty means all nodes. Added in entry version 7.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub only: BTreeSet<String>,
    /// Whether that repair leaves the revision's settings pending. Added in entry version 15.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_settings: bool,
    /// Whether users and roles stay as they are, because no operator has asked for this apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_accounts: bool,
}

impl Goal {
    /// Whether this is a repair that starts nodes with their previous settings.
    #[must_use]
    pub const fn keeps_settings(&self) -> bool {
        matches!(self, Self::Converge(options) if options.keeps_settings)
    }

    #[must_use]
    pub const fn kind(&self) -> GoalKind {
        match self {
            Self::Converge(_) => GoalKind::Converge,
            Self::Stop { .. } => GoalKind::Stop,
            Self::Start { .. } => GoalKind::Start,
            Self::Restart { .. } => GoalKind::Restart,
            Self::Destroy { .. } => GoalKind::Destroy,
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}
