//! kube-apiserver on `etcd-node`: as kubeadm's local etcd, and as the external etcd of
//! docs/applications/kubernetes.md, whose commands and settings the test uses. The rolling
//! restart follows the table of tested applications, and also runs on stock etcd.

mod control_plane;
mod history;
mod recipe;
mod rescue;

use std::{fs::File, io::Write};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::applications::{add_user, client_settings};
use crate::{
    harness::{
        child::Process,
        hosts::{Hosts, OPERATOR, Profile},
        netns,
        oracle::{self, Kind},
        safety::ensure_safety,
        wait,
    },
    packaging::manual::blocks,
};
use control_plane::{ControlPlane, SOON};

const GUIDE: &str = include_str!("../../../docs/applications/kubernetes.md");
/// Replaces `ssh`: runs the command with the `/etc` of the simulated host.
const SSH: &str = r#"ssh() { unshare -m sh -ec "mount --bind etc${1##*.} /etc; $2"; }"#;

/// The blocks of one section of the guide, with the addresses of the simulated hosts.
fn guide(title: &str, language: &str) -> Result<String> {
    let (_, rest) = GUIDE.split_once(&format!("\n## {title}\n")).context(title.to_owned())?;
    let mut text = blocks(rest.split("\n## ").next().unwrap_or_default(), language);
    ensure!(!text.is_empty(), "the section {title:?} has no {language} block");
    for (documented, host) in [(1, 15), (2, 16), (3, 17), (9, OPERATOR)] {
        text = text.replace(&format!("10.0.0.{documented}"), &netns::address(host));
    }
    Ok(text)
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}-{number}")).collect()
}

/// Creates, updates and deletes objects around `fault`. One watch must deliver every change.
fn watch_through(
    plane: &ControlPlane<'_>,
    prefix: &str,
    fault: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let (before, version) = plane.list()?;
    let watch = plane.watch(version)?;
    plane.write(&names(prefix, 10), "first")?;
    fault()?;
    plane.write(&names(prefix, 15), "second")?;
    plane.run(&format!("kubectl delete configmap {prefix}-0 {prefix}-1"))?;
    let (after, _) = plane.list()?;
    let written = after.iter().filter(|(name, _)| !before.contains_key(*name));
    let values: Vec<&str> = written.map(|(_, (_, value))| value.as_str()).collect();
    ensure_safety!(values == ["second"; 13], "acknowledged changes are lost: {values:?}");
    watch.check(before, 10 + 15 + 2, &after)
}

#[test]
fn the_api_server_runs_on_the_etcd_command_of_kubeadms_manifest() -> Result<()> {
    let hosts = Hosts::apart(0, 0)?;
    let plane = ControlPlane::new(&hosts)?;
    plane.configure("")?;
    let node = plane.start_pod("etcd", &oracle::server(Kind::Ours)?)?;
    let probes = "for path in readyz livez; do curl -fsS http://127.0.0.1:2381/$path; done";
    wait::until_blocking(SOON, "the manifest's probes pass", || plane.run(probes))
        .with_context(|| node.log_tail())?;
    let server = plane.start_api_server()?;
    watch_through(&plane, "object", || Ok(())).with_context(|| server.log_tail())
}

/// Kills the node that is the leader, after checking the version of every member.
fn kill_leader(hosts: &Hosts) -> Result<()> {
    let status = hosts.await_converged(15)?;
    let members = status["members"].as_array().context("no members")?;
    for member in members {
        ensure!(member["version"].as_str().is_some_and(|it| it.starts_with("3.7.")), "{member}");
    }
    let leader = members.iter().find(|member| member["role"] == "leader").context("no leader")?;
    let pid = i32::try_from(leader["pid"].as_i64().context("no pid")?)?;
    Ok(kill(Pid::from_raw(pid), Signal::SIGKILL)?)
}

/// Takes a backup, changes objects, and restores the backup while the API server runs or is stopped.
/// Returns the API server that runs afterwards.
fn restore(
    hosts: &Hosts,
    plane: &ControlPlane<'_>,
    server: Process,
    is_stopped: bool,
) -> Result<Process> {
    let manage = |arguments: &[&str]| {
        let output = hosts.run(arguments)?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(())
    };
    let (saved, revision) = plane.list()?;
    manage(&["backup", "create"])?;
    plane.write(&names("discarded", 5), "later")?;
    plane.run("kubectl delete configmap leader-2")?;
    let (_, discarded) = plane.list()?;
    let server = (!is_stopped).then_some(server);
    manage(&[
        "restore",
        "--revision",
        &revision.to_string(),
        "--confirm",
        "many",
        "--allow-weaker-auth",
    ])?;
    let server = server.map_or_else(|| plane.start_api_server(), Ok)?;
    wait::until_blocking(SOON, "the objects are those of the backup", || {
        let (objects, version) = plane.list()?;
        ensure!(objects == saved && version > discarded, "{objects:?} at {version}");
        anyhow::Ok(())
    })
    .with_context(|| server.log_tail())?;
    plane.watch(discarded)?.check_expired()?;
    watch_through(plane, &format!("restored-{is_stopped}"), || Ok(()))?;
    Ok(server)
}

#[test]
fn soak_the_api_server_follows_external_etcd_through_a_leader_kill_and_restores() -> Result<()> {
    let hosts = Hosts::apart_with_tls(3, None)?;
    let plane = ControlPlane::new(&hosts)?;
    for host in &hosts.numbers {
        // The package creates this user.
        let mut users = File::options().append(true).open(hosts.own_etc(*host)?.join("passwd"))?;
        writeln!(users, "etcd:x:2379:2379::/:/bin/false")?;
    }
    let certify = format!("{SSH}\n{}", guide("Create the certificates", "sh")?);
    plane.run(&certify)?;
    let settings = guide("Create the etcd cluster", "toml")?;
    hosts.write_spec(&format!(
        "etcd-version = \"3.7\"\n{settings}[backup]\nto = \"data/backups\"\n"
    ))?;
    hosts.apply()?;
    plane.configure(&guide("Connect the API server", "yaml")?)?;
    let server = plane.start_api_server()?;
    assert_eq!(plane.run(&guide("Connect the API server", "sh")?)?, "ok");
    watch_through(&plane, "leader", || kill_leader(&hosts)).with_context(|| server.log_tail())?;
    hosts.await_converged(15)?;

    let server = restore(&hosts, &plane, server, false).context("under a running API server")?;
    // The next restore restarts all nodes and the API server, with renewed certificates.
    plane.run(&format!("rm kubeadm/apiserver-etcd-client.*\n{certify}"))?;
    restore(&hosts, &plane, server, true).context("with the API server stopped")?;
    hosts.await_converged(15).map(drop)
}

fn follows_a_rolling_restart(kind: Kind) -> Result<()> {
    let flags = guide("Use the manager's CA", "toml")?;
    let profile = Profile { settings: &flags, ..Profile::of(kind) };
    let hosts = Hosts::initialized_with(profile, &["--auth"])?;
    let plane = ControlPlane::new(&hosts)?;
    hosts.apply()?;
    add_user(&hosts, "kube-apiserver", &[])?;
    plane.configure(&client_settings(&hosts, "Kubernetes", "kube-apiserver")?)?;
    let server = plane.start_api_server()?;
    watch_through(&plane, "restart", || hosts.succeed(&["restart", "--all"]).map(drop))
        .with_context(|| server.log_tail())
}

#[test]
fn soak_the_api_server_follows_a_rolling_restart() -> Result<()> {
    follows_a_rolling_restart(Kind::Ours)
}

#[test]
fn soak_the_api_server_follows_a_rolling_restart_on_stock_etcd() -> Result<()> {
    follows_a_rolling_restart(Kind::Real37)
}
