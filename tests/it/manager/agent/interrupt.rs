//! If a command is interrupted by SIGINT or SIGKILL, the next run completes the change.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{SOON, member_pids};
use crate::harness::{
    child::Process,
    ctl,
    manager::{Managed, pids},
    oracle,
    oracle::Version,
    phrases, wait,
};

/// Starts `apply`, and sends `signal` once its output contains `when`.
fn interrupted(managed: &Managed, signal: Signal, when: &str) -> Result<(Option<i32>, String)> {
    interrupted_once(managed, signal, |log| log.contains(when))
}

/// Starts `apply`, and sends `signal` once `is_due` accepts its output.
fn interrupted_once(
    managed: &Managed,
    signal: Signal,
    is_due: impl Fn(&str) -> bool,
) -> Result<(Option<i32>, String)> {
    let log = managed.root().join(format!("apply-{signal}.out"));
    let spec = managed.spec().display().to_string();
    let arguments = ["apply".to_owned(), spec];
    let mut process = Process::start(&oracle::manager(), &arguments, &[], &log)?;
    wait::until_blocking(SOON, "the change has reached this step", || {
        let log = process.log();
        ensure!(is_due(&log), "{log}");
        Ok::<_, anyhow::Error>(())
    })?;
    process.signal(signal)?;
    let status = process.wait(SOON)?;
    Ok((status.code(), process.log()))
}

/// Checks that each data directory has exactly one node process.
fn one_process_each(managed: &Managed) -> Result<()> {
    let mut dirs = BTreeSet::new();
    for (pid, _) in managed.processes()? {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let environment = String::from_utf8_lossy(&environment).into_owned();
        let Some(dir) = environment.split('\0').find(|text| text.starts_with("ETCD_DATA_DIR="))
        else {
            continue;
        };
        ensure!(dirs.insert(dir.to_owned()), "{dir} has two processes");
    }
    assert_eq!(dirs.len(), managed.ports.len());
    Ok(())
}

fn completes(managed: &Managed) -> Result<()> {
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0, "{output:?}");
    let status = managed.status()?;
    assert_eq!(status["converged"], true, "{status}");
    one_process_each(managed)?;
    let listed = ctl::ok(Version::V35, &managed.endpoints(), &["member", "list"])?;
    assert_eq!(listed.lines().count(), managed.ports.len(), "{listed}");
    Ok(())
}

#[test]
fn a_first_apply_that_was_interrupted_is_completed_by_the_next() -> Result<()> {
    for (signal, when) in [
        (Signal::SIGINT, phrases::change::FORM_CLUSTER),
        (Signal::SIGKILL, phrases::change::FORM_CLUSTER),
        (Signal::SIGINT, phrases::change::WAIT_UNTIL_HEALTHY),
    ] {
        let managed = Managed::new(3, "")?;
        let (code, log) = interrupted(&managed, signal, when)?;
        let desired = if signal == Signal::SIGINT { Some(6) } else { None };
        assert_eq!(code, desired, "{signal} {when}: {log}");
        ensure!(
            code.is_none() || log.contains(phrases::change::INTERRUPTED),
            "the log must report the interrupt: {log}"
        );
        completes(&managed)?;
        assert_eq!(managed.status()?["spec_revision"], 1);
    }
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator writing a hook")]
fn an_interrupt_does_not_separate_new_peer_urls_from_the_restart() -> Result<()> {
    let mut managed = Managed::new(2, "")?;
    let spare = managed.ports.remove(1).1;
    let hook = managed.root().join("hook");
    std::fs::write(&hook, "#!/bin/sh\n[ $ETCD_MANAGER_STEP != update-member ] || sleep 2")?;
    std::fs::set_permissions(&hook, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let hooks = format!("[hooks]\nafter = {hook:?}");
    managed.write_spec(&hooks)?;
    completes(&managed)?;
    let _old = std::mem::replace(&mut managed.ports[0].1, spare);
    managed.write_spec(&hooks)?;

    let arguments = ["apply".to_owned(), managed.spec().display().to_string()];
    let apply = Process::start(&oracle::manager(), &arguments, &[], &managed.root().join("out"))?;
    wait::until_blocking(SOON, "the member list has the new URL", || {
        let list = ctl::ok(Version::V35, &managed.endpoints(), &["member", "list"])?;
        ensure!(list.contains(&managed.ports[0].1.url()), "{}", apply.log());
        Ok(())
    })?;
    apply.signal(Signal::SIGINT)?;
    wait::until_blocking(SOON, "the node has restarted", || {
        let status = managed.status()?;
        ensure!(status["converged"] == true, "{status}");
        Ok(())
    })
}

#[test]
fn an_interrupted_stop_does_not_advise_apply_and_is_resumed_by_stop() -> Result<()> {
    let managed = Managed::new(2, "")?;
    completes(&managed)?;
    let nodes = pids(&managed.status()?)?;
    let signal_nodes = |signal| {
        nodes
            .iter()
            .try_for_each(|pid| anyhow::Ok(kill(Pid::from_raw(i32::try_from(*pid)?), signal)?))
    };
    // Frozen nodes keep the command waiting.
    signal_nodes(Signal::SIGSTOP)?;
    let arguments = ["stop", "--file", &managed.spec().display().to_string()].map(str::to_owned);
    let mut stop =
        Process::start(&oracle::manager(), &arguments, &[], &managed.root().join("out"))?;
    wait::until_blocking(SOON, "the first node is being stopped", || {
        ensure!(stop.log().contains("stop n"), "{}", stop.log());
        Ok(())
    })?;
    stop.signal(Signal::SIGINT)?;
    let code = stop.wait(SOON)?.code();
    signal_nodes(Signal::SIGCONT)?;
    let log = stop.log();
    ensure!(code == Some(6) && !log.contains("apply"), "{code:?}: {log}");
    wait::until_blocking(SOON, "the command is repeated", || managed.ended(&["stop"], 0))?;
    let status = managed.status()?;
    let members = status["members"].as_array().context("members")?;
    ensure!(members.iter().all(|it| it["state"] == "stopped"), "{status:#}");
    Ok(())
}

#[test]
fn an_interrupted_rolling_restart_finishes_its_step_and_then_holds() -> Result<()> {
    let managed = Managed::new(3, "")?;
    completes(&managed)?;
    for (signal, count) in [(Signal::SIGINT, 5001), (Signal::SIGKILL, 5002)] {
        let before = member_pids(&managed.status()?);
        managed.write_spec(&format!("[defaults.flags]\nsnapshot-count = {count}\n"))?;
        // A step that has only been announced is cancelled, so wait for its node to exit.
        let has_exited = |pid: &Value| !Path::new(&format!("/proc/{pid}")).exists();
        let (code, log) = interrupted_once(&managed, signal, |_| before.iter().any(has_exited))?;
        ensure!(signal == Signal::SIGKILL || code == Some(6), "{code:?}: {log}");
        let held = wait::until_blocking(Duration::from_secs(30), "the agent holds", || {
            let status = managed.status()?;
            ensure!(status["goal"].is_null() && status["last"]["outcome"] == "held", "{status}");
            Ok::<_, anyhow::Error>(status)
        })?;
        let changed = before.iter().zip(member_pids(&held)).filter(|(old, new)| **old != *new);
        assert_eq!(
            changed.count(),
            1,
            "the running step must finish, and no other may start: {held}"
        );
        for member in held["members"].as_array().context("members")? {
            assert_eq!(
                member["health"], "healthy",
                "the step must leave the node healthy: {member}"
            );
        }
        assert_eq!(held["converged"], false);
        completes(&managed)?;
        let after = member_pids(&managed.status()?);
        ensure!(before.iter().all(|pid| !after.contains(pid)), "all run with the new flag");
    }
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a removed disk")]
fn a_lost_disk_is_reported_while_an_interrupted_apply_prevents_its_replacement() -> Result<()> {
    let auto = "[recovery]\nmode = \"auto\"\nafter = \"2s\"\n";
    let managed = Managed::new(3, auto)?;
    completes(&managed)?;
    managed.write_spec(&format!("{auto}[defaults.flags]\nsnapshot-count = 5001\n"))?;
    interrupted(&managed, Signal::SIGINT, &phrases::change::restart("n"))?;
    let pids = wait::until_blocking(SOON, "the step has ended", || {
        let status = managed.status()?;
        ensure!(status["goal"].is_null(), "{status}");
        pids(&status)
    })?;
    let node = Pid::from_raw(i32::try_from(pids[1])?);
    kill(node, Signal::SIGSTOP)?;
    std::fs::rename(managed.root().join("data/n2"), managed.root().join("lost"))?;
    kill(node, Signal::SIGKILL)?;
    wait::until_blocking(SOON, "the loss is reported", || {
        let events = managed.ended(&["events"], 0)?;
        ensure!(events.contains(phrases::recovery::NOT_REPLACED), "{events}");
        Ok(())
    })?;
    completes(&managed)
}
