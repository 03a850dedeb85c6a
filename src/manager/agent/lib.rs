//! The agent: the long-running `etcd-manager` process on each host. Agents form a Raft group, the
//! control group (crate `control`), whose log holds the spec and every decision. The leader agent
//! observes all hosts, has crate `plan` compute the next step, and commits it as a task. Each agent
//! performs the tasks for its own nodes through crate `host`. An embedded agent is a group of one.
//! Stopping an agent never stops a node (R10, R14).
//!
//! [`run()`] is the entry point. It builds the shared `AgentContext` and spawns these tasks:
//!
//! - `api` serves gRPC on a unix socket and on the agent port, and serves metrics.
//! - `reconcile` is the only task that executes plans, through `execute`. It also drives `recovery`.
//! - `group_membership` keeps the control group in line with the spec.
//! - `background` drives the periodic tasks, such as `backups` and `maintenance`.
//! - The nodes' supervisors have their own thread, so that no other task can delay a restart.
//! - `group::transport` sends and receives Raft messages on its own thread.
//!
//! `requests` forwards each request to the leader agent. There it enters the reconcile loop through
//! a bounded channel, and brings a second channel for the `progress` lines that go back to the
//! client. Tasks otherwise communicate through the watch channel of the committed control state.

mod accounts;
mod admission;
mod api;
pub mod assembly;
pub mod audit;
mod background;
mod backups;
mod certificate_dirs;
mod certificates;
pub mod clients;
mod cluster;
mod config_warnings;
pub mod doctor;
mod drain;
pub mod enrol;
mod error;
mod escape;
mod execute;
mod forward;
mod group;
mod group_membership;
mod health;
pub mod history;
mod hosts;
mod init;
mod maintenance;
pub mod member_snapshot;
mod pending;
mod progress;
mod quorum_loss;
pub mod rebuild_check;
mod reconcile;
mod recovery;
mod requests;
mod run;
mod runtime_thread;
mod spec_watch;
mod state_dir;
mod status;
mod task_set;
mod units;

pub use accounts::{
    call::{UserList, UserRow},
    change::random_password,
};
pub use api::service::LOG_VERSION;
pub use backups::{
    catalog::{AgentFiles, for_summary},
    damage::suspects,
    notes::{earlier_backups, v2_warning},
    observed, staged_number,
    v2_keys::read_v2_keys,
};
pub use certificates::refusal::CERTIFICATE_REVOKED;
pub use config_warnings::check_agent_file;
pub use error::AgentError;
pub use escape::escape_controls;
pub use group::{blockage::BLOCKED, connection, readdressing::AddressChange};
pub use group_membership::succession::{GroupVerdict, VoterState};
pub use health::tolerance_with_links;
pub use hosts::observe_left_behind;
pub use recovery::{
    archives::shorter_archive,
    snapshot::SnapshotRecipe,
    view::{Conclusion, LossView, VoterClass},
};
pub use requests::drain::{DRAIN_INTERRUPTS, DRAIN_INTERRUPTS_CODE};
pub use requests::protection::review;
pub use run::{AgentOptions, run, stop_nodes};
pub use state_dir::{SOCKET, exclude_agent};
#[cfg(feature = "testing")]
pub use status::fixtures;
pub use status::rebuild::RebuildReport;
pub use status::{
    Advice, BackupReport, DrainReport, StatusReport, UnconfirmedRestartReport,
    client_certificates::ClientCertificateReport, client_ports::is_loopback,
    members::clear_stale_leaders, problems::host_of, space::is_quota_full,
    warnings::warnings_from_api,
};
pub use task_set::BLOCKING_THREAD;
