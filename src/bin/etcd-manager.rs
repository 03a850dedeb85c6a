//! `etcd-manager`: the command line, the agent and the shim in one program. The `cli` crate
//! implements it.

use std::{process::ExitCode, sync::Arc};

use base::SystemClock;
use cli::{Environment, Manual};
use disk::RealDisk;
use include_dir::{Dir, include_dir};

// Cargo tracks only the files that are already embedded. A new page is noticed through its entry in `SUMMARY.md`.
static DOCS: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/docs");

fn main() -> ExitCode {
    // Backups are compressed on whichever blocking thread is free. With an arena per thread, each arena would keep megabytes.
    node::allocator::share_one_arena();
    // Otherwise the agent would keep the memory that it needed for its largest watch response.
    node::allocator::release_large_blocks();
    if let Some(name) = option_env!("ETCD_MANAGER_BUILD") {
        cli::set_build_name(name);
    }
    let environment = Environment {
        meter: Default::default(),
        manager: program(),
        disk: Arc::new(RealDisk),
        clock: Arc::new(SystemClock),
        variables: std::env::vars_os().collect::<bucket::Variables>(),
        manual: manual(),
        offline_key: None,
    };
    ExitCode::from(cli::run(&std::env::args_os().collect::<Vec<_>>(), &environment))
}

fn manual() -> Manual {
    let mut files = vec![("CHANGELOG.md", include_bytes!("../../CHANGELOG.md").as_slice())];
    let mut pending = vec![&DOCS];
    while let Some(dir) = pending.pop() {
        pending.extend(dir.dirs());
        files.extend(dir.files().filter_map(|it| Some((it.path().to_str()?, it.contents()))));
    }
    Manual::new(files)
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
