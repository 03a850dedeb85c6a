//! Tests the runner, with shell commands in place of tests.
#![expect(clippy::tests_outside_test_module, reason = "this program contains only tests")]

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};

#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn runner(directory: &Path, script: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_test-runner"));
    command
        .args(["/bin/sh", "-c", script])
        .env_clear()
        .env("NEXTEST_TEST_NAME", "example")
        .env("COSTS_FILE", directory.join("costs"));
    command
}

#[test]
fn a_failure_stands_unless_the_test_lacks_a_tool_and_may_be_skipped() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (directory, reason) = (directory.path(), directory.path().join("example"));
    let with_skips = |script| runner(directory, script).env("SKIPPED_DIR", directory).status();
    let lacks_tool = "echo no etcd >\"${SKIP_REASON_FILE:-/dev/null}\"; exit 101";

    assert_eq!(with_skips("exit 101")?.code(), Some(101));
    assert_eq!(with_skips("kill -9 $$")?.code(), Some(1));
    assert_eq!(runner(directory, lacks_tool).status()?.code(), Some(101));
    assert!(with_skips(lacks_tool)?.success());
    assert_eq!(fs::read_to_string(&reason)?, "no etcd\n");
    assert!(with_skips("exit 0")?.success());
    assert!(!reason.exists(), "a test that passes is not listed as skipped");
    Ok(())
}

#[test]
fn only_the_logs_of_a_failed_attempt_are_kept() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (directory, failed) = (directory.path(), directory.path().join("failed"));
    let script = "echo $NEXTEST_ATTEMPT >$ATTEMPT_DIR/agent.log; [ $NEXTEST_ATTEMPT = 2 ]";
    for attempt in ["1", "2"] {
        let mut runner = runner(directory, script);
        runner.env("FAILED_DIR", &failed).env("NEXTEST_ATTEMPT", attempt).status()?;
    }
    assert_eq!(fs::read_to_string(failed.join("example.1/agent.log"))?, "1\n");
    assert_eq!(fs::read_dir(failed)?.count(), 1);
    Ok(())
}

#[test]
fn the_cpu_time_of_an_orphan_is_counted() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // The kernel kills the orphan after one second of CPU time.
    let script = "orphan=$( (ulimit -t 1; while :; do :; done) & echo $!)
        while [ -e /proc/$orphan ]; do :; done";
    assert!(runner(directory.path(), script).status()?.success());
    let line = fs::read_to_string(directory.path().join("costs"))?;
    let (cpu, rest) = line.split_once('\t').context("a line with several columns")?;
    assert!(cpu.parse::<f64>()? > 0.5 && rest.ends_with("\texample\n"), "{line}");
    Ok(())
}
