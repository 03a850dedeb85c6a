//! `etcdctl`: the command-line client. The `ctl` crate implements it.

use std::process::ExitCode;

fn main() -> ExitCode {
    let environment = ctl::Environment {
        program: std::env::current_exe().unwrap_or_else(|_| "etcdctl".into()),
        variables: std::env::vars_os().collect(),
    };
    ExitCode::from(ctl::run(&std::env::args_os().collect::<Vec<_>>(), &environment))
}
