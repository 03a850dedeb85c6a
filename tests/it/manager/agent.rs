//! Agent failures and edge cases: a killed agent, a second agent, a port in use, and spec edits
//! while it runs.

mod account;
mod arenas;
mod binary;
mod codes;
mod ends;
mod interrupt;
mod logs;
mod oom;
mod records;
mod shim;

use std::{net::TcpListener, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use disk::{Disk, RealDisk};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use crate::harness::{
    ctl,
    manager::{Managed, pids_or_null as member_pids},
    oracle::Version,
    phrases, wait,
};

const SOON: Duration = Duration::from_secs(40);

fn apply(managed: &Managed) -> Result<()> {
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0, "apply: {output:?}");
    Ok(())
}

fn agent_pid(status: &Value) -> Result<Pid> {
    let pid = status["agent"]["pid"].as_i64().with_context(|| format!("agent pid in {status}"))?;
    Ok(Pid::from_raw(i32::try_from(pid)?))
}

fn pid_of(member: &Value) -> Result<Pid> {
    let pid = member["pid"].as_i64().with_context(|| format!("a pid in {member}"))?;
    Ok(Pid::from_raw(i32::try_from(pid)?))
}

/// Waits until node `at` is healthy and its status satisfies `desired`. Returns that status.
fn healthy_when(managed: &Managed, at: usize, desired: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::until_blocking(SOON, "the node is healthy", || {
        let status = managed.status()?;
        let member = &status["members"][at];
        ensure!(member["health"] == "healthy" && desired(member), "{member}");
        Ok::<_, anyhow::Error>(member.clone())
    })
}

#[test]
fn a_killed_agent_leaves_the_nodes_running_and_the_next_adopts_them() -> Result<()> {
    let managed = Managed::new(3, "[supervise]\nbackoff-min = \"100ms\"\n")?;
    apply(&managed)?;
    let before = managed.status()?;
    kill(agent_pid(&before)?, Signal::SIGKILL)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "while", "orphaned"])?;
    // Kill a node while no agent runs. Its shim records the exit.
    let victim = before["members"][1]["pid"].as_i64().context("pid")?;
    kill(Pid::from_raw(i32::try_from(victim)?), Signal::SIGKILL)?;
    apply(&managed)?;
    let after = wait::until_blocking(SOON, "all are healthy again", || {
        let status = managed.status()?;
        let healthy = status["members"]
            .as_array()
            .is_some_and(|members| members.iter().all(|member| member["health"] == "healthy"));
        ensure!(healthy, "{status}");
        Ok::<_, anyhow::Error>(status)
    })?;
    ensure!(agent_pid(&before)? != agent_pid(&after)?, "another agent");
    let (old, new) = (member_pids(&before), member_pids(&after));
    assert_eq!((&old[0], &old[2]), (&new[0], &new[2]), "adopted, not restarted");
    ensure!(old[1] != new[1], "the dead one was started again");
    let member = &after["members"][1];
    ensure!(member["last_exit"].to_string().contains("SIGKILL"), "its exit is recorded: {member}");
    Ok(())
}

#[test]
fn second_agent_on_one_state_dir_is_refused() -> Result<()> {
    let managed = Managed::new(1, "")?;
    apply(&managed)?;
    let status = managed.status()?;
    let dir = status["agent"]["state_dir"].as_str().context("state_dir")?;
    let output = managed.run(&["agent", "--state-dir", dir])?;
    assert_eq!(output.code, 7, "{output:?}");
    ensure!(output.err.contains(dir), "the error must name the directory: {output:?}");
    managed.ended(&["status", "--agent", &format!("{dir}/agent.sock")], 0)?;
    assert_eq!(agent_pid(&status)?, agent_pid(&managed.status()?)?);
    Ok(())
}

#[test]
fn a_new_agent_waits_until_the_last_one_has_closed_the_control_log() -> Result<()> {
    let managed = Managed::new(1, "")?;
    apply(&managed)?;
    let dir = PathBuf::from(managed.status()?["agent"]["state_dir"].as_str().context("dir")?);
    managed.ended(&["stop", "--with-agent", "-f", "cluster.toml"], 0)?;
    let held = wait::until_blocking(SOON, "the log is closed", || {
        let segment = dir.join("control/wal/0000000000000000-0000000000000000.wal");
        ensure!(segment.exists(), "{}", segment.display());
        Ok::<_, anyhow::Error>(RealDisk.lock(&segment)?)
    })?;
    std::thread::scope(|scope| {
        let applied = scope.spawn(|| apply(&managed));
        wait::until_blocking(SOON, "the new agent waits", || {
            let log = std::fs::read_to_string(dir.join("agent.log"))?;
            ensure!(log.contains(phrases::agent::WAITING_FOR_PREVIOUS), "{log}");
            Ok::<_, anyhow::Error>(())
        })?;
        drop(held);
        applied.join().expect("no panic")
    })
}

#[test]
fn a_port_in_use_is_named_with_its_owner() -> Result<()> {
    let managed = Managed::new(1, "[supervise]\nbackoff-min = \"50ms\"\nready-timeout = \"5s\"\n")?;
    let port = managed.ports[0].0.number();
    let _owner = TcpListener::bind(("127.0.0.1", port))?;
    let output = managed.run(&["apply", "cluster.toml", "--timeout", "15s"])?;
    ensure!(output.code == 1, "{output:?}");
    let own = std::process::id().to_string();
    let text = format!("{}{}", output.out, output.err);
    ensure!(text.contains(&port.to_string()) && text.contains(&own), "{text}");
    Ok(())
}

#[test]
fn auto_apply_applies_valid_spec_edits() -> Result<()> {
    let managed = Managed::new(1, "[agent]\nauto-apply = true\n")?;
    apply(&managed)?;
    let before = member_pids(&managed.status()?);
    // An invalid edit is rejected, and the node keeps running.
    managed.write_spec("[agent]\nauto-apply = true\n[defaults.flags]\nnonsense = 1\n")?;
    managed.write_spec("[agent]\nauto-apply = true\n[defaults.flags]\nsnapshot-count = 4321\n")?;
    wait::until_blocking(SOON, "the edit took effect", || {
        let status = managed.status()?;
        let pid = status["members"][0]["pid"].as_i64().context("pid")?;
        let environment = std::fs::read(format!("/proc/{pid}/environ"))?;
        let environment = String::from_utf8_lossy(&environment).into_owned();
        ensure!(environment.contains("ETCD_SNAPSHOT_COUNT=4321"), "not yet");
        ensure!(status["members"][0]["health"] == "healthy", "{status}");
        Ok::<_, anyhow::Error>(())
    })?;
    ensure!(before != member_pids(&managed.status()?), "restarted with the new flag");
    Ok(())
}

/// An agent that has not joined a group supervises no nodes, so it can exit immediately on a
/// configuration error.
#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn agent_without_certificates_exits_and_check_validates_its_config() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let text = "[agent]\nhost = \"127.0.0.1\"\nstate-dir = \"own\"\n[tls]\ndir = \"pki\"\n";
    std::fs::write(managed.root().join("agent.toml"), text)?;
    for arguments in [&["agent", "--config", "agent.toml"][..], &["pki", "init", "--dir", "pki"]] {
        let code = i32::from(arguments[0] == "agent");
        let output = managed.ended(arguments, code)?;
        ensure!(code == 0 || output.contains("hosts/127.0.0.1/agent.pem"), "{output}");
    }
    let check = ["agent", "--config", "agent.toml", "--check"];
    managed.ended(&["pki", "issue", "127.0.0.2", "--dir", "pki"], 0)?;
    let pki = managed.root().join("pki/hosts");
    std::fs::rename(pki.join("127.0.0.2"), pki.join("127.0.0.1"))?;
    let output = managed.ended(&check, 1)?;
    ensure!(output.contains(&phrases::access::wrong_agent_certificate("127.0.0.1")), "{output}");
    managed.ended(&["pki", "issue", "127.0.0.1", "--renew", "--dir", "pki"], 0)?;
    managed.ended(&check, 0)?;
    std::fs::write(managed.root().join("agent.toml"), text.replace("host =", "hots ="))?;
    let output = managed.ended(&check, 3)?;
    ensure!(output.contains(&phrases::agent::did_you_mean("host")), "{output}");
    Ok(())
}
