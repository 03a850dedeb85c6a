//! An agent, alone or among others: it answers requests, is elected or follows, and while it leads carries out what the plan says, step by
//! step. Ending it never ends a node (R10, R14).

mod adopt;
mod archives;
mod backups;
mod boot_check;
mod calls;
mod clocks;
mod clone_state;
mod clones;
mod cluster;
mod comparison;
pub mod connection;
mod current;
mod delta_state;
mod equal_specs;
mod error;
mod execute;
mod form_group;
mod group;
mod hosts;
mod init;
mod keep_group;
mod listen;
mod metrics;
mod moved_nodes;
mod pause;
mod peer_service;
mod peers;
mod progress;
mod reconcile;
mod recover;
mod requests;
mod run;
mod service;
mod slow_leader;
mod space;
mod spec_watch;
mod state_dir;
mod status;
mod succession;
mod superseded;
mod transport;
mod upkeep;
mod vouch;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use backups::{
    catalog::AgentFiles,
    notes::{earlier_backups, v2_warning},
};
pub use error::AgentError;
pub use hosts::observe_left_behind;
pub use recover::view::LossView;
pub use run::{AgentOptions, run, stop_nodes};
pub use state_dir::SOCKET;
pub use status::{StatusReport, table::status_table};
pub use upkeep::check_agent_file;
