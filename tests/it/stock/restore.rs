//! `etcd-manager restore` on clusters of stock etcd.

mod auth;
mod obstacles;

use std::{
    fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    harness::{
        child::Process,
        ctl,
        hosts::{Hosts, Profile},
        manager::Managed,
        oracle::{self, Kind, Version},
        phrases,
        safety::ensure_safety,
        wait,
    },
    node::restore::run,
};

const SOON: Duration = Duration::from_secs(60);
const RESTORE: [&str; 3] = ["restore", "--confirm", "it"];

fn spec(kind: Kind, backups: &str) -> Result<String> {
    Ok(format!(
        "[defaults]\nbinary = \"{}\"\n[backup]\nto = \"{backups}\"\n",
        oracle::server(kind)?.display()
    ))
}

fn etcdctl(managed: &Managed, arguments: &[&str]) -> Result<String> {
    ctl::ok(Version::V35, &managed.endpoints(), arguments)
}

fn value(managed: &Managed) -> Result<String> {
    Ok(etcdctl(managed, &["get", "k", "--print-value-only"])?.trim().to_owned())
}

/// Writes the key and returns the response header.
fn put(managed: &Managed, value: &str) -> Result<Value> {
    let response: Value =
        serde_json::from_str(&etcdctl(managed, &["put", "k", value, "-w=json"])?)?;
    Ok(response["header"].clone())
}

/// A cluster with a backup in which `k` is `good`.
fn backed_up(kind: Kind, count: usize) -> Result<(Managed, Value)> {
    let managed = Managed::new(count, &spec(kind, "backups")?)?;
    managed.ended(&["apply"], 0)?;
    let header = put(&managed, "good")?;
    managed.ended(&["backup", "create"], 0)?;
    Ok((managed, header))
}

/// R9: compares the response headers from before and after a restore.
fn check_new_generation(before: &Value, after: &Value) -> Result<()> {
    let is_above = after["revision"].as_i64() > before["revision"].as_i64().map(|it| it + 1000);
    ensure_safety!(after["cluster_id"] != before["cluster_id"] && is_above, "R9: {before} {after}");
    Ok(())
}

/// Checks that the data is back, under a new cluster ID and above the revisions of `before`.
fn check_restored(managed: &Managed, before: &Value) -> Result<()> {
    let restored = value(managed)?;
    ensure_safety!(restored == "good", "the restored value is {restored:?}");
    check_new_generation(before, &put(managed, "good")?)?;
    wait::until_blocking(SOON, "the cluster has converged", || {
        let status = managed.status()?;
        ensure!(status["converged"] == true, "{status:#}");
        ensure!(status["quorum"]["healthy"] == managed.ports.len(), "{status:#}");
        Ok(())
    })
}

fn restores_running(kind: Kind, count: usize) -> Result<()> {
    let (managed, good) = backed_up(kind, count)?;
    let bad = put(&managed, "bad")?;
    let revision = good["revision"].to_string();
    let preview = managed.ended(&["restore", "--revision", &revision, "--dry-run"], 0)?;
    ensure!(!preview.contains("API v2"), "the cluster has no v2 keys: {preview}");
    ensure_safety!(value(&managed)? == "bad", "the dry run has changed the key");
    let output = managed.ended(&[&RESTORE[..], &["--revision", &revision]].concat(), 0)?;
    ensure!(output.contains(phrases::restore::ARCHIVED_IN), "{output}");
    check_restored(&managed, &bad)?;
    managed.ended(&["backup", "create"], 0).map(drop)
}

/// The agent, like any client, still has a token of the old cluster, and must not hang on it.
#[test]
#[expect(clippy::disallowed_methods, reason = "the operator writes the password file")]
fn clients_log_in_again_after_a_restore() -> Result<()> {
    let auth = "[auth]\nuser = \"root\"\npassword-file = \"password\"\n";
    let managed = Managed::new(1, &(spec(Kind::Real34, "backups")? + auth))?;
    let password = managed.root().join("password");
    fs::write(&password, "secret")?;
    fs::set_permissions(&password, fs::Permissions::from_mode(0o600))?;
    managed.ended(&["apply"], 0)?;
    let setup = "etcdctl put k good; etcdctl user add root:secret; etcdctl auth enable";
    ctl::shell(Version::V35, &managed.endpoints(), setup)?;
    managed.ended(&["backup", "create"], 0)?;
    etcdctl(&managed, &["--user=root:secret", "put", "k", "bad"])?;
    managed.ended(&[&RESTORE[..], &["--revision", "2", "--timeout", "60s"]].concat(), 0)?;
    let pair = etcdctl(&managed, &["--user=root:secret", "get", "k"])?;
    ensure_safety!(pair.contains("good"), "the restored key is {pair:?}");
    ensure_safety!(value(&managed).is_err(), "authentication is off");
    Ok(())
}

#[test]
fn a_running_cluster_is_restored_r9() -> Result<()> {
    let hosts = Hosts::new(Profile::of(Kind::Real37))?;
    let put = |value| -> Result<Value> {
        let response = hosts.etcdctl(&["put", "k", value, "-w=json"])?;
        Ok(serde_json::from_str::<Value>(&response)?["header"].take())
    };
    let value = || hosts.etcdctl(&["get", "k", "--print-value-only"]);
    let revision = put("good")?["revision"].to_string();
    wait::until_blocking(SOON, "a backup is taken", || hosts.succeed(&["backup", "create"]))?;
    let before = put("bad")?;
    hosts.succeed(&["restore", "--revision", &revision, "--dry-run", "--allow-weaker-auth"])?;
    ensure_safety!(value()? == "bad\n", "the dry run has changed the key");
    let output = hosts.succeed(&[
        "restore",
        "--revision",
        &revision,
        "--confirm",
        "many",
        "--allow-weaker-auth",
    ])?;
    ensure!(output.contains(phrases::restore::ARCHIVED_IN), "{output}");
    let restored = value()?;
    ensure_safety!(restored == "good\n", "the restored value is {restored:?}");
    check_new_generation(&before, &put("good")?)?;
    assert_eq!(hosts.await_converged(15)?["quorum"]["healthy"], 3);
    hosts.succeed(&["backup", "create"]).map(drop)
}

#[test]
fn soak_etcd_3_3_is_backed_up_and_restored() -> Result<()> {
    restores_running(Kind::Real33, 3)
}

#[test]
fn soak_etcd_3_4_is_backed_up_and_restored() -> Result<()> {
    restores_running(Kind::Real34, 3)
}

#[test]
fn soak_etcd_3_5_is_backed_up_and_restored() -> Result<()> {
    restores_running(Kind::Real35, 3)
}

#[test]
fn soak_etcd_3_6_is_backed_up_and_restored() -> Result<()> {
    restores_running(Kind::Real36, 3)
}

#[test]
fn soak_etcd_3_7_is_backed_up_and_restored() -> Result<()> {
    restores_running(Kind::Real37, 3)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
fn soak_lost_data_is_restored_after_a_member_was_replaced() -> Result<()> {
    let (managed, good) = backed_up(Kind::Real35, 3)?;
    let text = fs::read_to_string(managed.spec())?;
    fs::write(managed.spec(), text.replace("name = \"n2\"", "name = \"n2\"\nincarnation = 2"))?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["stop"], 0)?;
    for node in ["n1", "n2", "n3"] {
        fs::remove_dir_all(managed.root().join("data").join(node))?;
    }
    managed.ended(&RESTORE, 0)?;
    check_restored(&managed, &good)
}

/// The first restore fails because a port is in use, which leaves the empty cluster running.
fn restores_into_new_cluster(from: Kind, kind: Kind, count: usize) -> Result<()> {
    let (old, good) = backed_up(from, 1)?;
    old.ended(&["stop", "--with-agent"], 0)?;
    let backups = old.root().join("backups").display().to_string();
    let new = Managed::new(count, &spec(kind, &backups)?)?;
    new.ended(&["restore", "--dry-run"], 0)?;
    let (client, peer) = new.ports.first().context("a node")?;
    let taken = TcpListener::bind(("127.0.0.1", peer.number()))?;
    new.ended(&[&RESTORE[..], &["--timeout", "1s"]].concat(), 1)?;
    // Stock etcd cannot resume a first start that is stopped just after it has created its WAL.
    new.ended(&["stop", "--with-agent"], 0)?;
    drop(taken);
    new.ended(&["apply"], 0)?;
    let status = new.status()?;
    ensure!(status["awaits_restore"] == true && status["quorum"]["healthy"] == count, "{status:#}");
    ensure_safety!(
        TcpStream::connect(("127.0.0.1", client.number())).is_err(),
        "clients can connect"
    );
    new.ended(&RESTORE, 0)?;
    check_restored(&new, &good)
}

#[test]
fn a_new_cluster_is_closed_to_clients_until_it_is_restored() -> Result<()> {
    restores_into_new_cluster(Kind::Real37, Kind::Real35, 1)
}

#[test]
fn soak_new_clusters_of_other_versions_are_restored() -> Result<()> {
    restores_into_new_cluster(Kind::Ours, Kind::Real37, 3)?;
    restores_into_new_cluster(Kind::Real36, Kind::Real33, 3)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the operator moves the old data aside")]
fn soak_a_cluster_restored_with_etcdutl_is_taken_back() -> Result<()> {
    let (managed, good) = backed_up(Kind::Real35, 3)?;
    let snapshot = managed.root().join("snapshot.db").display().to_string();
    managed.ended(&["backup", "export", &snapshot], 0)?;
    put(&managed, "bad")?;
    managed.ended(&["stop"], 0)?;
    let peers = managed.ports.iter().enumerate();
    let peers: Vec<String> =
        peers.map(|(at, ports)| format!("n{}={}", at + 1, ports.1.url())).collect();
    for (name, url) in peers.iter().filter_map(|peer| peer.split_once('=')) {
        let dir = managed.root().join("data").join(name);
        fs::rename(&dir, managed.root().join(name))?;
        let arguments = format!(
            "snapshot restore {snapshot} --name {name} --data-dir {} --initial-cluster {} --initial-advertise-peer-urls {url}",
            dir.display(),
            peers.join(",")
        );
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let done = run(oracle::tool(Version::V35, "etcdutl")?, &arguments)?;
        ensure!(done.code == 0, "{done:?}");
    }
    let command = wait::until_blocking(SOON, "status advises a restore", || {
        let status = managed.status()?;
        let advice = status["advice"]["text"].as_str().unwrap_or_default();
        let command = advice.split('`').find_map(|it| it.strip_prefix("etcd-manager restore "));
        command.map(str::to_owned).with_context(|| format!("{status:#}"))
    })?;
    managed.ended(&RESTORE.into_iter().chain(command.split(' ')).collect::<Vec<_>>(), 0)?;
    check_restored(&managed, &good)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
fn soak_a_member_forced_into_a_new_cluster_is_taken_back() -> Result<()> {
    let (managed, _) = backed_up(Kind::Real35, 3)?;
    managed.ended(&["stop"], 0)?;
    for node in ["n2", "n3"] {
        fs::remove_dir_all(managed.root().join("data").join(node))?;
    }
    let command = managed.run(&["flags", "n1"])?.out;
    let arguments = ["-c".to_owned(), format!("exec {} --force-new-cluster", command.trim())];
    let log = managed.root().join("forced.log");
    let mut forced = Process::start("/bin/sh".as_ref(), &arguments, &[], &log)?;
    let first = &managed.urls()[0];
    wait::until_blocking(SOON, "it serves alone", || ctl::ok(Version::V35, first, &["get", "k"]))?;
    forced.kill();
    managed.ended(&["start", "n1"], 0)?;
    managed.ended(&["apply"], 0)?;
    ensure_safety!(value(&managed)? == "good", "the forced member has lost a write");
    assert_eq!(managed.status()?["quorum"]["healthy"], 3);
    Ok(())
}
