//! The harness records safety violations and undeclared panics, and nothing else. Each test repeats
//! itself in a child process, whose records go to a temporary directory.
#![expect(clippy::disallowed_methods, reason = "the tests run themselves in child processes")]

use std::{
    env,
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    child::Process,
    ctl::Said,
    manager::Managed,
    panics,
    safety::{check_access, ensure_safety_eq, refused},
};

/// Set in a child process: `scenario`, or the message to panic with.
const ROLE: &str = "VIOLATIONS_ROLE";

fn own_arguments() -> Result<[String; 3]> {
    let test = std::thread::current().name().context("the test's name")?.to_owned();
    Ok([test, "--exact".to_owned(), "--nocapture".to_owned()])
}

fn child(role: &str) -> Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.args(own_arguments()?).env(ROLE, role);
    Ok(command)
}

/// The output of a real panic, as this version of Rust prints it.
fn panicked(message: &str) -> Result<Output> {
    Ok(child(message)?.output()?)
}

/// Asserts that `scenario` records one violation for each of the `expected` texts, and no other.
fn assert_records(expected: &[&str], scenario: fn() -> Result<()>) -> Result<()> {
    match env::var(ROLE).as_deref() {
        Ok("scenario") => return scenario(),
        Ok(message) => panic!("{message}"),
        Err(_) => {}
    }
    let directory = tempfile::tempdir()?;
    let output = child("scenario")?.env("BROKEN_DIR", directory.path()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut records = String::new();
    for file in fs::read_dir(directory.path())? {
        records += &fs::read_to_string(file?.path())?;
    }
    assert_eq!(records.lines().count(), expected.len(), "{records}");
    ensure!(expected.iter().all(|text| records.contains(text)), "{records}");
    Ok(())
}

#[test]
fn lost_data_and_granted_access_are_recorded_but_a_failed_call_is_not() -> Result<()> {
    assert_records(
        &["found 1, expected 2", "a stranger's read succeeded", "granted, expected"],
        || {
            let has_two_keys = |count: Result<u8>| {
                ensure_safety_eq!(count?, 2);
                Ok(())
            };
            has_two_keys(Ok(2))?;
            ensure!(has_two_keys(Ok(1)).is_err());
            ensure!(has_two_keys(Err(anyhow::anyhow!("timed out"))).is_err());
            refused("a reader's write", Err::<(), _>("denied"))?;
            ensure!(refused("a stranger's read", Ok::<_, ()>("value")).is_err());
            check_access(Some("denied"), Some("denied"))?;
            ensure!(check_access(Some("timed out"), Some("denied")).is_err());
            ensure!(check_access(None, Some("denied")).is_err());
            Ok(())
        },
    )
}

#[test]
fn only_undeclared_panics_of_commands_and_processes_are_recorded() -> Result<()> {
    assert_records(&["in a command", "in a process"], || {
        panics::declare("on purpose");
        for path in ["on purpose", "in a command"] {
            assert_eq!(Said::from(panicked(path)?).code, 101);
        }
        let directory = tempfile::tempdir()?;
        let (program, log) = (env::current_exe()?, directory.path().join("log"));
        let environment = [(ROLE.to_owned(), "in a process".to_owned())];
        let mut process = Process::start(&program, &own_arguments()?, &environment, &log)?;
        process.wait(Duration::from_secs(60))?;
        // The log is removed before the process is dropped.
        Ok(directory.close()?)
    })
}

/// Writes to the standard error of running processes, to show that it leads to a checked file.
#[test]
fn panics_of_a_managed_clusters_agent_shim_and_node_are_recorded() -> Result<()> {
    assert_records(&["role=agent", "role=shim", "role=node"], || {
        let managed = Managed::new(1, "")?;
        managed.ended(&["apply"], 0)?;
        for (pid, command) in managed.processes()? {
            let role = command.split_whitespace().nth(1).unwrap_or("node");
            let stderr = Path::new("/proc").join(pid.to_string()).join("fd/2");
            let panic = panicked(&format!("role={role}"))?.stderr;
            File::options().append(true).open(stderr)?.write_all(&panic)?;
        }
        Ok(())
    })
}
