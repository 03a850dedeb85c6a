//! Everything that the status document is derived from.

use std::{sync::Arc, time::SystemTime};

use backup::Catalog;
use control::{BackupRecord, ControlState};
use host::{Orphans, problem::Problem};
use plan::{Observation, Plan, accounts::AccountState};
use spec::ClusterSpec;

use crate::{
    group_membership::catch_up::StaleState,
    hosts::HostAnswer,
    status::{AgentReport, HostReport},
};

pub(super) struct StatusFacts {
    pub(super) state: Arc<ControlState>,
    pub(super) now: SystemTime,
    pub(super) agent: AgentReport,
    /// Whether this agent's change of address is unfinished.
    pub(super) is_readdressing: bool,
    pub(super) scope: Scope,
}

/// What the agent can report on.
pub(super) enum Scope {
    /// The machine is a clone, and refuses to act for this reason.
    Clone(String),
    /// Members have outlived the agent's state. Another host may still have it.
    Unmanaged {
        orphans: Orphans,
        host_with_state: Option<String>,
    },
    NoSpec,
    UnreadableSpec(String),
    Managed(Box<ClusterFacts>),
}

pub(super) struct ClusterFacts {
    pub(super) spec: Arc<ClusterSpec>,
    /// Set if the control state may be out of date.
    pub(super) stale: Option<StaleState>,
    pub(super) answers: Vec<HostAnswer>,
    pub(super) hosts: Vec<HostReport>,
    pub(super) observation: Observation,
    /// The nodes whose agent has lost its state.
    pub(super) unobserved: Vec<String>,
    /// The plan of an `apply`.
    pub(super) plan: Plan,
    pub(super) accounts: Option<AccountState>,
    pub(super) clock_warnings: Vec<String>,
    pub(super) open_peer_port: Option<Problem>,
    pub(super) blocked_client_ports: Option<Problem>,
    /// The trusted CAs, in PEM.
    pub(super) bundle: String,
    pub(super) backups: Option<BackupFacts>,
}

pub(super) struct BackupFacts {
    /// It is read before the listing, so that it cannot be ahead of it.
    pub(super) record: BackupRecord,
    /// How far this host's recorder had got before the listing.
    pub(super) recorded_ms: Option<u64>,
    pub(super) recorded_revision: i64,
    pub(super) catalog: Catalog,
    /// Why locations could not be listed.
    pub(super) unlisted: Vec<String>,
}
