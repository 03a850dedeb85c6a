//! The `etcd-manager` command line. [`run`] parses the arguments, runs one command and returns its
//! exit status. [`command`] and [`exit_codes`] supply the man pages and shell completions. Each
//! command keeps its options in the module that implements it, and `arguments` lists them all.
//!
//! Most commands find an agent (`connect`), send it one gRPC request and print the progress that it
//! streams back (`screen`). The agent makes every decision about the cluster. `pki`, `archives`,
//! `backup` and `restore` also read or write files directly, and `restore --prefix` writes to etcd
//! as a client. `agent` and the internal `shim` command run the long-lived processes.
//!
//! A command runs on a single-threaded Tokio runtime. Commands that read backups from other hosts
//! start a second runtime to drive that connection while the main thread blocks on file reads. The
//! live views also have a second runtime, on which `overview` polls the agents.

mod adopt;
mod agent_check;
mod apply;
mod archives;
mod arguments;
mod backups;
mod chosen;
mod confirm;
mod connect;
mod context;
mod control;
mod dashboard;
mod defrag;
mod destroy;
mod diff;
mod doctor;
mod edit;
mod enrol;
mod events;
mod exact;
mod explain;
mod init;
mod join;
mod key_text;
mod leader;
mod lease_warning;
mod listed;
mod logs;
mod member;
mod members;
mod meter;
mod migrate;
mod migrate_v2;
mod offline;
mod old_agent;
mod options;
mod outcome;
mod overview;
mod pki;
mod recover;
mod requests;
mod restore;
mod run;
mod run_agent;
mod screen;
mod ssh;
mod status;
mod support;
mod top;
mod variables;
mod version;

#[cfg(test)]
mod released;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use arguments::command;
pub use options::Environment;
pub use outcome::exit_codes;
pub use run::run;
