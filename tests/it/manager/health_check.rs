//! `status --check` and `status --wait`.

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::harness::manager::Managed;

/// Runs the plugin, and checks that its only output is one line with `text`.
fn check(managed: &Managed, options: &[&str], code: i32, text: &str) -> Result<()> {
    let output = managed.run(&[&["status", "--check"], options].concat())?;
    let state = ["OK", "WARNING", "CRITICAL", "UNKNOWN"][usize::try_from(code)?];
    ensure!(
        output.code == code && output.out.starts_with(&format!("ETCD {state} - ")),
        "{output:?}"
    );
    ensure!(output.out.lines().count() == 1 && output.err.is_empty(), "{output:?}");
    ensure!(output.out.contains(text), "expected {text:?}: {output:?}");
    Ok(())
}

#[test]
fn usage_and_connection_errors_are_unknown() -> Result<()> {
    let managed = Managed::new(1, "")?;
    check(&managed, &[], 3, "no agent")?;
    for word in ["--no-such-option", "--watch", "--wait", "--timeout", "n1", "absent.toml"] {
        check(&managed, &[word], 3, word)?;
    }
    check(&managed, &["--timeout", "0"], 3, "positive duration")?;
    check(&managed, &["--output", "json"], 3, "--output")?;
    check(&managed, &["--context", "absent"], 3, "absent")?;
    managed.ended(&["status", "--timeout", "5s"], 2)?;
    managed.ended(&["status", "--wait", "n1"], 2)?;
    managed.ended(&["status", "--wait", "absent.toml"], 3)?;
    managed.ended(&["status", "--wait", "--timeout", "1"], 1).map(drop)
}

#[test]
fn soak_check_and_wait_follow_a_cluster_through_an_outage() -> Result<()> {
    let managed = Managed::new(3, "")?;
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| managed.ended(&["status", "--wait"], 0));
        managed.ended(&["apply"], 0)?;
        let output = waiting.join().ok().context("the thread panicked")??;
        ensure!(
            output.contains("waiting: ") && output.contains("3 of 3 voters healthy"),
            "{output}"
        );
        Ok(())
    })?;
    check(&managed, &[], 0, "| healthy_voters=3;;;0;3 tolerance=1 ")?;

    managed.ended(&["stop", "n3"], 0)?;
    check(&managed, &[], 1, "n3")?;
    let output = managed.ended(&["status", "--wait", "--timeout", "5s"], 1)?;
    ensure!(output.contains("Last result: it: 2 of 3 voters healthy"), "{output}");
    managed.ended(&["stop", "n2"], 0)?;
    check(&managed, &[], 2, "NO QUORUM")?;
    managed.ended(&["start"], 0)?;

    let output = managed.run(&["status", "--wait", "--output", "json"])?;
    let status: serde_json::Value = serde_json::from_str(&output.out)?;
    assert_eq!(status["quorum"]["healthy"], 3);
    let agent = Pid::from_raw(status["agent"]["pid"].as_i64().context("a PID")?.try_into()?);
    kill(agent, Signal::SIGSTOP)?;
    let hung = check(&managed, &["--timeout", "300ms"], 3, "no status within 300ms");
    kill(agent, Signal::SIGCONT)?;
    hung
}
