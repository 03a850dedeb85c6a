//! Rolling updates of binaries and flags, with a monitored canary and rollback on failure.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    crash::writers::{self, Writers},
    harness::{
        ctl, documents,
        manager::{self, Managed},
        oracle::{self, Kind, Version},
        phrases::{self, change::LEARNER_REMOVED, update::ROLLED_BACK},
        ports::Port,
        wait,
    },
};

fn spec(binary: &std::path::Path, update: &str) -> String {
    let supervise = "backoff-min = \"100ms\"\nrestart-limit = 2\nready-timeout = \"20s\"";
    format!(
        "[defaults]\nbinary = \"{}\"\n[supervise]\n{supervise}\n[update]\n{update}\n",
        binary.display()
    )
}

/// Writes a shell script to use as the node's program.
#[expect(clippy::disallowed_methods, reason = "simulates an operator installing the file")]
fn program(managed: &Managed, name: &str, text: &str) -> Result<PathBuf> {
    use std::os::unix::fs::PermissionsExt;
    let path = managed.root().join(name);
    fs::write(&path, format!("#!/bin/sh\n{text}\n"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// A script that reports `version` for `--version`, and otherwise runs `then`.
fn says(version: &str, then: &str) -> String {
    format!("[ \"$1\" = --version ] && echo \"etcd Version: {version}\" && exit 0\n{then}")
}

/// Like [`says`], for a script that stands in for `etcd-node`.
fn says_ours(then: &str) -> String {
    says("3.5.21\netcd-node Version: 0.1.0", then)
}

fn pids(managed: &Managed) -> Result<Vec<i64>> {
    manager::pids(&managed.status()?)
}

/// A minor upgrade under load. The canary goes first and is monitored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_3_4_becomes_one_of_3_5_under_load() -> Result<()> {
    let update = "canary = \"n3\"\nsoak = \"2s\"";
    let managed = Managed::new(3, &spec(&oracle::server(Kind::Real34)?, update))?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let writers = Writers::start(&managed.urls(), 3)?;
    writers.acknowledged_more(50).await?;
    managed.write_spec(&spec(&oracle::server(Kind::Real35)?, update))?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code == 0, "{said:?}");
    let at = |text: &str| said.out.find(text).with_context(|| format!("{text}: {}", said.out));
    let canary = at(&phrases::update::restart_and_watch("n3", "2s"))?;
    ensure!(canary < at(&phrases::change::restart("n1"))?, "{}", said.out);
    ensure!(said.out.contains(&phrases::update::healthy_for("2s")), "{}", said.out);
    writers.acknowledged_more(50).await?;
    let acknowledged = writers.stop().await?;
    writers::all_there(&managed.urls(), &acknowledged).await?;
    let status =
        ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "status", "-w", "json"])?;
    let status: Value = serde_json::from_str(&status)?;
    for member in status.as_array().context("members")? {
        ensure!(member["Status"]["version"] == Version::V35.number(), "{member}");
    }
    Ok(())
}

/// The first node whose new binary fails to start stops the update, and is rolled back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_binary_that_does_not_start_is_rolled_back() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let good = spec(&oracle::server(Kind::Ours)?, "");
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    let bad = program(&managed, "etcd-broken", &says_ours("exit 3"))?;
    managed.write_spec(&spec(&bad, ""))?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code != 0 && format!("{said:?}").contains(ROLLED_BACK), "{said:?}");
    let after = pids(&managed)?;
    let same = before.iter().zip(&after).filter(|(before, after)| before == after).count();
    ensure!(same == 2, "only the first was touched: {before:?} {after:?}");
    ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "health"])?;
    let last = managed.status()?["last"].clone();
    ensure!(last["reason"].as_str().is_some_and(|why| why.contains(ROLLED_BACK)), "{last}");
    let touched = before.iter().zip(&after).position(|(before, after)| before != after);
    let touched = touched.map(|position| format!("n{}", position + 1));
    ensure!(last["outcome"] == "failed" && last["rolled_back"].as_str() == touched.as_deref());
    // With the spec corrected, `apply` succeeds.
    managed.write_spec(&good)?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code == 0, "{said:?}");
    ensure!(pids(&managed)? == after, "nothing had to be restarted");
    Ok(())
}

/// A bad flag is rolled back too, and the node's own error is reported.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flag_that_no_node_can_run_with_is_rolled_back() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let good = spec(&oracle::server(Kind::Ours)?, "");
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    let elsewhere = "[defaults.flags]\nlisten-metrics-urls = \"http://203.0.113.1:9999\"\n";
    managed.write_spec(&(good + elsewhere))?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code == 1 && said.err.contains(phrases::update::ROLLBACK_DONE), "{said:?}");
    ensure!(said.err.contains("203.0.113.1"), "the error must include the node's own: {said:?}");
    let after = pids(&managed)?;
    let same = before.iter().zip(&after).filter(|(before, after)| before == after).count();
    ensure!(same == 2, "only the first was touched: {before:?} {after:?}");
    ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "health"])?;
    Ok(())
}

/// The membership already has the new peer URLs, so no rollback is recorded for the node. The next
/// spec fixes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_cannot_roll_back_is_fixed_by_the_next_spec() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let good = spec(&oracle::server(Kind::Ours)?, "").replace("20s", "5s");
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let text = fs::read_to_string(managed.spec())?;
    let (port, other) = (managed.ports[2].1.number(), Port::take()?);
    let elsewhere = format!(
        "peer-port = {}\nflags = {{ listen-metrics-urls = \"http://203.0.113.1:9999\" }}",
        other.number()
    );
    put(&managed, &text.replace(&format!("peer-port = {port}"), &elsewhere))?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    // The file is watched, so the agent may have tried the change already.
    let causes = [phrases::update::NOT_ROLLED_BACK, phrases::update::CRASH_LOOP];
    ensure!(said.code == 1 && causes.iter().any(|cause| said.err.contains(cause)), "{said:?}");
    let status = managed.status()?;
    ensure!(status["trials"] == serde_json::json!([]), "{:#}", status["trials"]);
    ensure!(status["last"]["rolled_back"].is_null(), "{:#}", status["last"]);
    put(&managed, &text)?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code == 0, "{said:?}");
    ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "health"])?;
    Ok(())
}

/// A timeout is not a node failure. The node keeps the change, and the others wait for the next
/// `apply`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_node_is_kept_if_apply_times_out_while_monitoring_it() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let good = spec(&oracle::server(Kind::Ours)?, "soak = \"60s\"\ncanary = \"n2\"");
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    managed.write_spec(&(good + "[defaults.flags]\nsnapshot-count = 5000\n"))?;
    let said = managed.run(&["apply", "cluster.toml", "--timeout", "5s"])?;
    ensure!(said.code == 1 && said.err.contains(phrases::update::MONITORING_STOPPED), "{said:?}");
    ensure!(!said.err.contains(ROLLED_BACK), "{said:?}");
    let after = pids(&managed)?;
    ensure!(before[0] == after[0] && before[1] != after[1] && before[2] == after[2], "{after:?}");
    let environment = fs::read(format!("/proc/{}/environ", after[1]))?;
    let environment = String::from_utf8_lossy(&environment).into_owned();
    ensure!(environment.contains("ETCD_SNAPSHOT_COUNT=5000"), "{environment}");
    Ok(())
}

/// A node that exits during the soak period has failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binary_that_exits_while_monitored_is_rolled_back() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let ours = oracle::server(Kind::Ours)?;
    let update = "soak = \"20s\"\ncanary = \"n2\"";
    let good = spec(&ours, update);
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    let mortal = format!("(sleep 4; kill -9 $$) & exec {}", ours.display());
    let bad = program(&managed, "etcd-mortal", &says_ours(&mortal))?;
    managed.write_spec(&spec(&bad, update))?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(
        said.code == 1 && format!("{said:?}").contains(phrases::update::ROLLBACK_DONE),
        "{said:?}"
    );
    let after = pids(&managed)?;
    ensure!(before[0] == after[0] && before[2] == after[2], "{before:?} {after:?}");
    ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "health"])?;
    // The old program is unchanged. The plan still lists the update, but nothing is retried
    // automatically.
    let plan = documents::plan(&managed)?;
    ensure!(documents::steps(&plan)?.iter().any(|step| step == "restart-node n2"), "{plan:#}");
    ensure!(pids(&managed)? == after, "nothing is tried again");
    Ok(())
}

/// Version changes that etcd does not support are rejected before any change.
#[test]
fn versions_that_etcd_does_not_allow_are_refused() -> Result<()> {
    let managed = Managed::new(3, &spec(&oracle::server(Kind::Real35)?, ""))?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    let old = oracle::server(Kind::Real34)?;
    let far = program(&managed, "etcd-far", &says("3.7.0", "exit 3"))?;
    let mute = program(&managed, "etcd-mute", "echo hello")?;
    let none = managed.root().join("etcd-none");
    for (binary, why) in [
        (&old, phrases::update::BELOW_CLUSTER_VERSION),
        (&far, phrases::update::upgrade_first("3.6").as_str()),
        (&mute, phrases::update::NO_VERSION),
        (&none, phrases::update::BINARY_NOT_FOUND),
    ] {
        managed.write_spec(&spec(binary, ""))?;
        let said = managed.run(&["apply", "cluster.toml"])?;
        ensure!(said.code == 5 && format!("{said:?}").contains(why), "{why}: {said:?}");
    }
    ensure!(pids(&managed)? == before, "nothing was touched");
    assert_eq!(managed.status()?["spec_revision"], 1, "no refused spec may be recorded");
    Ok(())
}

/// Follows upstream's upgrade notes, even if the cluster was stopped first.
#[test]
fn unsafe_upgrade_is_rejected() -> Result<()> {
    // `etcd-node` runs as 3.5 here, so only a stock 3.5 can replace it.
    let managed = Managed::new(3, &spec(&oracle::server(Kind::Ours)?, ""))?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let before = pids(&managed)?;
    let next = program(&managed, "etcd-next", &says("3.6.14", "exit 3"))?;
    managed.write_spec(&spec(&next, ""))?;
    let is_refused = || {
        let said = managed.run(&["apply", "cluster.toml"])?;
        let text = format!("{said:?}");
        let is_named = text.contains(&phrases::update::switch_to_stock("3.5"));
        ensure!(said.code == 5 && is_named, "{text}");
        Ok(())
    };
    is_refused()?;
    ensure!(pids(&managed)? == before, "nothing was touched");
    ensure!(managed.run(&["stop", "n1", "n2", "n3"])?.code == 0);
    is_refused()
}

/// An `etcd-node` that starts slowly, as it does with a large database.
fn slow_program(managed: &Managed, seconds: u32) -> Result<PathBuf> {
    let ours = oracle::server(Kind::Ours)?;
    let text = format!("[ $# = 0 ] && sleep {seconds}\nexec '{}' \"$@\"", ours.display());
    program(managed, "etcd-slow", &text)
}

#[test]
fn a_learner_may_take_longer_than_the_ready_timeout() -> Result<()> {
    let good = spec(&oracle::server(Kind::Ours)?, "");
    let mut managed = Managed::new(1, &good)?;
    managed.ended(&["apply"], 0)?;
    managed.ports.push((Port::take()?, Port::take()?));
    managed.write_spec(&good.replace("20s", "1s"))?;
    let binary = format!("binary = \"{}\"\n", slow_program(&managed, 4)?.display());
    put(&managed, &(fs::read_to_string(managed.spec())? + &binary))?;
    managed.ended(&["apply"], 0)?;
    assert_eq!(managed.status()?["quorum"]["healthy"], 2);
    Ok(())
}

#[test]
fn apply_returns_at_its_timeout_and_the_restart_continues() -> Result<()> {
    let managed = Managed::new(1, &spec(&oracle::server(Kind::Ours)?, ""))?;
    managed.ended(&["apply"], 0)?;
    managed.write_spec(&spec(&slow_program(&managed, 14)?, ""))?;
    managed.ended(&["apply", "--timeout", "3s"], 1)?;
    wait::until_blocking(Duration::from_secs(60), "the restart finishes", || {
        let status = managed.status()?;
        ensure!(
            status["converged"] == true && status["last"]["outcome"] == "reached",
            "{status:#}"
        );
        Ok(())
    })
}

/// A learner that never catches up is removed at its time limit, and nothing else changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_learner_is_removed() -> Result<()> {
    let update = "learner-limit = \"2s\"";
    let mut managed = Managed::new(1, "")?;
    let good = spec(&oracle::server(Kind::Ours)?, update).replace("20s", "8s");
    managed.write_spec(&good)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let mute = program(&managed, "etcd-mute", "exec sleep 600")?;
    let ports = &Port::take;
    managed.ports.push((ports()?, ports()?));
    managed.write_spec(&good)?;
    let mut text = fs::read_to_string(managed.spec())?;
    text += &format!("binary = \"{}\"\n", mute.display());
    put(&managed, &text)?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code != 0 && format!("{said:?}").contains(LEARNER_REMOVED), "{said:?}");
    let first = managed.ports[0].0.url();
    let listed = ctl::ok(Version::V35, &first, &["member", "list"])?;
    ensure!(listed.lines().count() == 1, "{listed}");
    // With a binary that works it joins.
    managed.write_spec(&good)?;
    let said = managed.run(&["apply", "cluster.toml"])?;
    ensure!(said.code == 0, "{said:?}");
    let listed = ctl::ok(Version::V35, &first, &["member", "list"])?;
    ensure!(listed.lines().count() == 2, "{listed}");
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn put(managed: &Managed, text: &str) -> Result<()> {
    fs::write(managed.spec(), text).context("write cluster.toml")
}
