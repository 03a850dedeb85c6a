//! A learner that stalls is reported and is removed at its time limit, without blocking writes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    crash::writers::{self, Writers},
    harness::{
        ctl,
        manager::Managed,
        oracle::{self, Kind, Version},
        phrases,
        ports::Port,
        wait,
    },
};

const SOON: Duration = Duration::from_secs(30);
const LIMIT: Duration = Duration::from_secs(9);

fn spec(steady: &str) -> Result<String> {
    let ours = oracle::server(Kind::Ours)?;
    let update = format!("learner-steady = \"{steady}\"\nlearner-limit = \"{}s\"", LIMIT.as_secs());
    let supervise = "stop-timeout = \"2s\"\nready-timeout = \"20s\"";
    let binary = ours.display();
    Ok(format!("[defaults]\nbinary = \"{binary}\"\n[supervise]\n{supervise}\n[update]\n{update}\n"))
}

fn member(managed: &Managed, name: &str) -> Result<Value> {
    let status = managed.status()?;
    let members = status["members"].as_array().context("members")?;
    members.iter().find(|member| member["name"] == name).cloned().context("it is not there")
}

fn listed(managed: &Managed) -> Result<usize> {
    let first = managed.ports[0].0.url();
    Ok(ctl::ok(Version::V35, &first, &["member", "list"])?.lines().count())
}

/// Sends SIGSTOP to a learner as soon as it is healthy.
fn freeze(managed: &Managed, name: &str) -> Result<Pid> {
    let pid = wait::until_blocking(SOON, "the node follows as a learner", || {
        let seen = member(managed, name)?;
        ensure!(seen["role"] == "learner" && seen["health"] == "healthy", "{seen}");
        seen["pid"].as_i64().context("its pid")
    })?;
    let pid = Pid::from_raw(i32::try_from(pid)?);
    kill(pid, Signal::SIGSTOP)?;
    Ok(pid)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn frozen_learner_is_removed_at_its_limit_and_blocks_no_writes() -> Result<()> {
    let mut managed = Managed::new(2, &spec("6s")?)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let urls = managed.urls();
    managed.ports.push((Port::take()?, Port::take()?));
    managed.write_spec(&spec("6s")?)?;
    let writers = Writers::start(&urls, 2)?;
    writers.acknowledged_more(20).await?;
    let (frozen, output) = std::thread::scope(|scope| {
        let frozen = scope.spawn(|| freeze(&managed, "n3"));
        let output = managed.run(&["apply", "cluster.toml", "--timeout", "8s"]);
        let frozen = frozen.join().map_err(|_panic| anyhow::anyhow!("it panicked"))?;
        Ok::<_, anyhow::Error>((frozen?, output?))
    })?;
    // `apply` timed out before the learner's limit, so the learner remains and is reported.
    ensure!(output.code == 1 && output.err.contains(phrases::change::NOT_PROMOTED), "{output:?}");
    wait::until_blocking(SOON, "the learner is reported as stalled", || {
        let seen = member(&managed, "n3")?;
        ensure!(seen["health"] == "unhealthy", "{seen:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    ensure!(listed(&managed)? == 3);
    writers.acknowledged_more(50).await?;
    // Another `apply` does not reset the learner's limit.
    let started = Instant::now();
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(
        output.code == 1 && output.err.contains(phrases::change::LEARNER_REMOVED),
        "{output:?}"
    );
    ensure!(started.elapsed() < LIMIT, "the timeout was restarted: {:?}", started.elapsed());
    ensure!(listed(&managed)? == 2, "the learner must have been removed");
    ensure!(kill(frozen, None).is_err(), "its process is gone");
    let archives = managed.run(&["archives", "list"])?;
    ensure!(archives.out.contains("n3-"), "R4: {archives:?}");
    writers.acknowledged_more(50).await?;
    let acknowledged = writers.stop().await?;
    writers::all_there(&urls, &acknowledged).await?;
    // The next learner runs normally and is promoted.
    managed.write_spec(&spec("1s")?)?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0 && listed(&managed)? == 3, "{output:?}");
    let seen = member(&managed, "n3")?;
    ensure!(matches!(seen["role"].as_str(), Some("leader" | "follower")), "{seen}");
    Ok(())
}

#[test]
fn a_learner_that_is_in_sync_at_its_limit_is_promoted() -> Result<()> {
    let spec = "[update]\nlearner-steady = \"3s\"\nlearner-limit = \"1s\"\n";
    let mut managed = Managed::new(1, spec)?;
    managed.ended(&["apply"], 0)?;
    managed.ports.push((Port::take()?, Port::take()?));
    managed.write_spec(spec)?;
    managed.ended(&["apply"], 0)?;
    assert_eq!(member(&managed, "n2")?["role"], "follower");
    Ok(())
}
