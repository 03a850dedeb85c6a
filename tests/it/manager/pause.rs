//! `pause` and `resume`: nothing changes during a pause, and recorded changes continue afterwards.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::harness::{
    documents,
    manager::{Managed, pids},
    phrases, wait,
};

const CHANGED: &str = "[defaults.flags]\nsnapshot-count = 5000\n";

#[test]
fn while_paused_an_apply_is_only_recorded_and_resume_carries_it_out() -> Result<()> {
    let managed = Managed::new(3, "[supervise]\nbackoff-min = \"100ms\"\n")?;
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    let output = managed.ended(&["pause", "--reason", "moving racks"], 0)?;
    ensure!(output.contains("moving racks") && output.contains("resume"), "{output}");
    managed.write_spec(CHANGED)?;
    let output = managed.ended(&["apply"], 6)?;
    ensure!(
        output.contains(&phrases::change::recorded(2)) && output.contains("moving racks"),
        "{output}"
    );
    for command in [["stop", "n1"], ["restart", "n1"]] {
        let output = managed.ended(&command, 5)?;
        ensure!(output.contains("moving racks"), "{output}");
    }
    let plan = managed.ended(&["plan"], 0)?;
    ensure!(
        plan.contains("snapshot-count") && plan.contains(phrases::change::PAUSED_SINCE),
        "{plan}"
    );
    // The pause survives an agent restart.
    let agent = Pid::from_raw(i32::try_from(
        managed.status()?["agent"]["pid"].as_i64().context("the agent's pid")?,
    )?);
    kill(agent, Signal::SIGKILL)?;
    managed.ended(&["pause", "--reason", "still moving racks"], 0)?;
    let status = managed.status()?;
    assert_eq!(status["paused"]["reason"], "still moving racks", "{status}");
    assert_eq!(status["last"]["outcome"], "postponed", "{status}");
    assert_eq!(status["spec_revision"], 2);
    assert_eq!(pids(&status)?, before, "nothing was restarted");
    let table = managed.ended(&["status"], 0)?;
    ensure!(
        table.contains(phrases::change::PAUSED_SINCE) && table.contains("still moving racks"),
        "{table}"
    );
    // Supervision continues with the old settings, not those of the recorded spec.
    kill(Pid::from_raw(i32::try_from(before[0])?), Signal::SIGKILL)?;
    let revived = wait::until_blocking(Duration::from_secs(30), "n1 runs again", || {
        let status = managed.status().map_err(|error| error.to_string())?;
        let pid = status["members"][0]["pid"].as_i64();
        pid.filter(|pid| *pid != before[0]).ok_or_else(|| status.to_string())
    })?;
    let environment = std::fs::read(format!("/proc/{revived}/environ"))?;
    let environment = String::from_utf8_lossy(&environment).into_owned();
    ensure!(!environment.contains("SNAPSHOT_COUNT=5000"), "{environment}");
    managed.ended(&["resume"], 0)?;
    wait::until_blocking(Duration::from_secs(60), "the recorded spec is applied", || {
        let status = managed.status().map_err(|error| error.to_string())?;
        let is_over = status["converged"] == true && status["paused"].is_null();
        if is_over { Ok(()) } else { Err(status.to_string()) }
    })?;
    let after = pids(&managed.status()?)?;
    ensure!(after.iter().all(|pid| !before.contains(pid) && *pid != revived), "{after:?}");
    let output = managed.ended(&["resume"], 0)?;
    ensure!(output.contains(phrases::change::NOT_PAUSED), "{output}");
    let mut events = documents::events(&managed.run(&["events", "--output", "json"])?)?;
    events.retain(|event| event["kind"] == "pause");
    let reasons: Vec<_> = events.iter().filter_map(|event| event["why"].as_str()).collect();
    assert_eq!(reasons, ["moving racks", "still moving racks", ""], "two pauses and one resume");
    Ok(())
}
