//! `etcd-manager`: the command line, the agent and the shim in one program. The `cli` crate
//! implements it.

use std::{process::ExitCode, sync::Arc};

use base::SystemClock;
use cli::Environment;
use disk::RealDisk;

fn main() -> ExitCode {
    // Backups are compressed on whichever blocking thread is free. With an arena per thread, each arena would keep megabytes.
    node::allocator::share_one_arena();
    // Otherwise the agent would keep the memory that it needed for its largest watch response.
    node::allocator::release_large_blocks();
    let environment = Environment {
        manager: program(),
        disk: Arc::new(RealDisk),
        clock: Arc::new(SystemClock),
        variables: std::env::vars_os().collect::<bucket::Variables>(),
    };
    ExitCode::from(cli::run(&std::env::args_os().collect::<Vec<_>>(), &environment))
}

/// Returns the path of this program. After an upgrade, Linux reports `PATH (deleted)` and the new
/// program is at `PATH`.
fn program() -> std::path::PathBuf {
    let path = std::env::current_exe().unwrap_or_else(|_| "etcd-manager".into());
    match path.to_str().and_then(|path| path.strip_suffix(" (deleted)")) {
        Some(path) => path.into(),
        None => path,
    }
}
