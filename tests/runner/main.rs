//! Runs one test for nextest. `scripts/test` selects it as cargo's runner.
//!
//! It appends the test's CPU time, duration and name to `$COSTS_FILE`. If `$SKIPPED_DIR` is set, a
//! test that fails for lack of a tool leaves its reason there (tests/oracle/skip.rs). nextest has no
//! status for that, so the runner exits with status 0, and `scripts/test` lists the test as skipped.
//!
//! Each attempt gets a directory below `$FAILED_DIR` for its logs, which is deleted if it passes.
#![expect(
    clippy::disallowed_methods,
    reason = "this program reads its environment, starts a process and measures real time"
)]

use std::{
    env,
    fs::{self, File},
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use nix::{
    sys::{
        prctl,
        resource::{UsageWho, getrusage},
        time::TimeValLike as _,
        wait::{WaitPidFlag, WaitStatus, wait, waitpid},
    },
    unistd::Pid,
};

fn main() -> Result<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    let mut command = Command::new(arguments.next().context("usage: test-runner PROGRAM...")?);
    command.args(arguments);
    let Ok(test) = env::var("NEXTEST_TEST_NAME") else {
        // nextest is only listing the tests.
        return Err(command.exec().into());
    };
    let skip_reason = env::var_os("SKIPPED_DIR").map(|dir| Path::new(&dir).join(&test));
    if let Some(file) = &skip_reason {
        command.env("SKIP_REASON_FILE", file);
    }
    let attempt = env::var("NEXTEST_ATTEMPT").unwrap_or_else(|_| "1".to_owned());
    let logs =
        env::var_os("FAILED_DIR").map(|dir| Path::new(&dir).join(format!("{test}.{attempt}")));
    if let Some(logs) = &logs {
        fs::create_dir_all(logs).context("cannot create a directory in $FAILED_DIR")?;
        command.env("ATTEMPT_DIR", logs);
    }

    let started = Instant::now();
    let status = run(&mut command)?;
    record_cost(&test, started.elapsed()).context("cannot append to $COSTS_FILE")?;
    match skip_reason.filter(|file| file.exists()) {
        Some(file) if status == 0 => fs::remove_file(file)?,
        Some(_) => {}
        None if status == 0 => {}
        None => return Ok(ExitCode::from(status)),
    }
    logs.map_or(Ok(()), fs::remove_dir_all)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the test's exit status. Agents and shims outlive their parents, so this process adopts
/// them. Otherwise their CPU time, and that of their nodes, would not be counted.
fn run(command: &mut Command) -> Result<u8> {
    prctl::set_child_subreaper(true)?;
    let test = Pid::from_raw(command.spawn().context("cannot start the test")?.id().try_into()?);
    let status = loop {
        match wait()? {
            WaitStatus::Exited(pid, status) if pid == test => break status,
            WaitStatus::Signaled(pid, signal, _) if pid == test => {
                bail!("the test was killed by {signal}");
            }
            _ => {}
        }
    };
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it != WaitStatus::StillAlive) {}
    Ok(status.try_into()?)
}

fn record_cost(test: &str, elapsed: Duration) -> Result<()> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let cpu = (usage.user_time() + usage.system_time()).num_microseconds();
    let cpu = Duration::from_micros(cpu.try_into()?);
    let binary = env::var("NEXTEST_BINARY_ID").unwrap_or_default();
    // One write, so that the lines of concurrent tests do not mix.
    let line =
        format!("{:.2}\t{:.2}\t{binary}\t{test}\n", cpu.as_secs_f64(), elapsed.as_secs_f64());
    let mut file = File::options().create(true).append(true).open(env::var("COSTS_FILE")?)?;
    Ok(file.write_all(line.as_bytes())?)
}
