//! An agent, alone or among others: it answers requests, is elected or follows, and while it leads carries out what the plan says, step by
//! step. Ending it never ends a node (R10, R14).

mod api;
mod backups;
mod cluster;
mod error;
mod execute;
mod group;
mod group_membership;
mod hosts;
mod init;
mod maintenance;
mod progress;
mod reconcile;
mod recovery;
mod requests;
mod run;
mod spec_watch;
mod state_dir;
mod status;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use backups::{
    catalog::AgentFiles,
    notes::{earlier_backups, v2_warning},
};
pub use error::AgentError;
pub use group::connection;
pub use hosts::observe_left_behind;
pub use maintenance::upkeep::check_agent_file;
pub use recovery::view::LossView;
pub use run::{AgentOptions, run, stop_nodes};
pub use state_dir::SOCKET;
pub use status::{StatusReport, table::status_table};
