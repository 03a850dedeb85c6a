//! The `etcd-manager` command line. [`run()`] parses the arguments, runs one command and returns its
//! exit status. [`command`] and [`exit_codes`] supply the man pages and shell completions.
//!
//! `commands` has one module per command, and `ui` owns the terminal. Most commands find an agent,
//! send it one gRPC request and print the progress that it streams back. The agent makes every
//! decision about the cluster. Work that runs on the operator's machine, such as reading backups or
//! installing over SSH, is in the `ops` and `pki` crates.
//!
//! A command runs on a single-threaded Tokio runtime. Commands that read backups from other hosts
//! start a second runtime to drive that connection while the main thread blocks on file reads. The
//! live views also have a second runtime, on which `overview` polls the agents.

mod apply_spec;
mod arguments;
mod certificates;
mod commands;
mod edit_spec;
mod generation;
mod local_audit;
mod options;
mod overview;
mod removed_users;
mod requests;
mod restarts;
mod revisions;
mod run;
mod ui;
mod variables;

pub use arguments::command;
pub use control::set_build_name;
pub use ops::{environment::Environment, manual::Manual, outcome::exit_codes};
pub use run::run;
