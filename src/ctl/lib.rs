//! `etcdctl`: the command-line client for any etcd cluster, with the commands, output and exit
//! statuses of upstream's 3.7. docs/etcdctl.md lists the differences.
//!
//! [`run`] parses the arguments (`commands`), and runs one command on a single-threaded runtime.
//! A command gets a `Client` from its `Context`, sends requests (`rpc`), and hands the response to
//! a `Printer`, which knows the five output formats. Each command's module has its flags and its
//! output. Offline commands that need a data directory run `etcd-node`. `v2` has the commands of
//! `ETCDCTL_API=2`.

mod auth;
mod check;
mod commands;
mod connection;
mod console;
mod context;
mod dial;
mod endpoint;
mod failure;
mod go;
mod http;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod offline;
mod output;
mod parse;
mod rpc;
mod snapshot;
mod txn;
mod v2;
mod watch;
mod watcher;

use std::ffi::OsString;

use self::failure::Failure;
pub use self::{commands::command, context::Environment};

/// Runs one command and returns its exit status. `arguments` starts with the program's name.
#[must_use]
pub fn run(arguments: &[OsString], environment: &Environment) -> u8 {
    match try_run(arguments, environment) {
        Ok(()) => 0,
        Err(failure) => {
            if !failure.text.is_empty() {
                console::warn(format_args!("Error: {}", failure.text));
            }
            failure.status
        }
    }
}

fn try_run(arguments: &[OsString], environment: &Environment) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let result = match environment.variable("ETCDCTL_API").as_deref() {
        None | Some("3") => runtime.block_on(Box::pin(commands::run(arguments, environment))),
        Some("2") => runtime.block_on(Box::pin(v2::run(arguments, environment))),
        Some(other) => {
            Err(Failure::failed(format!("ETCDCTL_API is {other:?}, but must be 2 or 3")))
        }
    };
    // A name lookup or a read of standard input may still be blocked.
    runtime.shutdown_background();
    result
}
