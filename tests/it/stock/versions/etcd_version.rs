//! `etcd-version` in the spec: upgrades and downgrades of `etcd-node`, and the manager's other
//! operations on a cluster that is newer than 3.5.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{
    crash::writers::{self, Writers},
    harness::{
        cluster::Cluster,
        ctl, http,
        manager::Managed,
        oracle::{self, Kind, Version},
        ports::Port,
        safety::ensure_safety_eq,
        wait,
    },
};

const SOON: Duration = Duration::from_secs(30);
const COMMON: &str =
    "[backup]\nto = \"backups\"\nevery = \"9h\"\n[update]\nlearner-steady = \"100ms\"\n";

/// The start of a spec with this `etcd-version`, or without the key if `version` is empty.
fn spec(version: &str, extra: &str) -> String {
    let key =
        if version.is_empty() { String::new() } else { format!("etcd-version = '{version}'") };
    format!("{key}\n{COMMON}{extra}")
}

fn binary(kind: Kind) -> Result<String> {
    Ok(format!("[defaults]\nbinary = '{}'\n", oracle::server(kind)?.display()))
}

fn started(count: usize, version: &str, extra: &str) -> Result<Managed> {
    let managed = Managed::new(count, &spec(version, extra))?;
    managed.ended(&["apply"], 0)?;
    Ok(managed)
}

fn apply(managed: &Managed, version: &str, extra: &str, code: i32) -> Result<String> {
    managed.write_spec(&spec(version, extra))?;
    managed.ended(&["apply"], code)
}

/// Waits until every member is `program`, and it and the cluster have this minor version.
fn await_running(managed: &Managed, program: &str, version: &str) -> Result<()> {
    let has_version = |text: &Value| text.as_str().is_some_and(|it| it.starts_with(version));
    wait::until_blocking(SOON, "the members run the version", || {
        let status = managed.status()?;
        ensure!(status["converged"] == true, "{status:#}");
        for (at, url) in managed.urls().iter().enumerate() {
            let member = &status["members"][at];
            ensure!(member["program"] == program && has_version(&member["version"]), "{member}");
            let versions: Value =
                serde_json::from_str(&http::request("GET", url, "/version")?.body)?;
            ensure!(has_version(&versions["etcdcluster"]), "{versions}");
        }
        Ok(())
    })
}

fn await_ours(managed: &Managed, version: &str) -> Result<()> {
    await_running(managed, "etcd-node", version)
}

fn etcdctl(managed: &Managed, arguments: &[&str]) -> Result<String> {
    ctl::ok(Version::V37, &managed.endpoints(), arguments)
}

fn assert_value(managed: &Managed, value: &str) -> Result<()> {
    for url in managed.urls() {
        ensure_safety_eq!(ctl::ok(Version::V37, &url, &["get", "k"])?, format!("k\n{value}\n"));
    }
    Ok(())
}

#[test]
fn soak_a_v2_user_stops_the_upgrade_of_etcd_node_until_it_is_waived() -> Result<()> {
    let stock = binary(Kind::Real35)?;
    let managed = started(1, "", &format!("{stock}[defaults.flags]\nenable-v2 = true\n"))?;
    let rest = "Content-Type: application/json\r\n\r\n{\"user\":\"app\",\"password\":\"x\"}";
    let created = http::request_with("PUT", &managed.urls()[0], "/v2/auth/users/app", rest)?;
    assert_eq!(created.code, 201);
    apply(&managed, "", "", 0)?;
    await_ours(&managed, "3.5")?;
    ensure!(apply(&managed, "3.6", "", 5)?.contains("users/app"));
    apply(&managed, "3.6", "[defaults.flags]\nv2-deprecation = 'write-only-skip-check'\n", 0)?;
    await_ours(&managed, "3.6")?;
    apply(&managed, "3.6", "", 0).map(drop)
}

#[test]
fn a_stock_binary_of_another_version_is_refused() -> Result<()> {
    let managed = Managed::new(1, &spec("3.7", &binary(Kind::Real36)?))?;
    ensure!(managed.ended(&["apply"], 5)?.contains(Version::V36.number()));
    apply(&managed, "3.6", &binary(Kind::Real36)?, 0)?;
    await_running(&managed, "etcd", "3.6")?;
    apply(&managed, "3.7", &binary(Kind::Real36)?, 5).map(drop)
}

/// Restores a snapshot file, and checks that the cluster has kept its version.
fn restore(managed: &Managed, snapshot: &str, version: &str) -> Result<()> {
    etcdctl(managed, &["put", "k", "bad"])?;
    managed.ended(&["restore", "--confirm", "it", "--from-snapshot", snapshot], 0)?;
    await_ours(managed, version)?;
    assert_value(managed, "good")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_a_restore_keeps_the_version_whatever_the_source() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut snapshots = Vec::new();
    for kind in [Kind::Real34, Kind::Real37] {
        let source = Cluster::start(kind, 1, &[]).await?;
        let file = directory.path().join(format!("{kind:?}.db")).display().to_string();
        ctl::ok(Version::V35, &source.endpoints(), &["put", "k", "good"])?;
        ctl::ok(Version::V35, &source.endpoints(), &["snapshot", "save", &file])?;
        snapshots.push(file);
    }
    for version in ["3.5", "3.6", "3.7"] {
        let managed = started(3, version, "")?;
        for key in [version, ""] {
            apply(&managed, key, "", 0)?;
            snapshots.iter().try_for_each(|file| restore(&managed, file, version))?;
        }
        let put: Value =
            serde_json::from_str(&etcdctl(&managed, &["put", "k", "good", "-w=json"])?)?;
        managed.ended(&["backup", "create"], 0)?;
        etcdctl(&managed, &["put", "k", "bad"])?;
        let revision = put["header"]["revision"].to_string();
        managed.ended(&["restore", "--confirm", "it", "--revision", &revision], 0)?;
        await_ours(&managed, version)?;
        assert_value(&managed, "good")?;
    }
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
fn soak_members_are_added_replaced_and_recovered_at_3_7() -> Result<()> {
    let mut managed = started(1, "3.7", "[defaults.flags]\nmax-learners = 2\n")?;
    etcdctl(&managed, &["put", "k", "good"])?;
    for key in ["3.7", ""] {
        managed.ports.push((Port::take()?, Port::take()?));
        apply(&managed, key, "", 0)?;
        await_ours(&managed, "3.7")?;
    }
    for key in ["", "3.7"] {
        apply(&managed, key, "", 0)?;
        managed.ended(&["stop"], 0)?;
        for node in ["n2", "n3"] {
            fs::remove_dir_all(managed.root().join("data").join(node))?;
        }
        managed.ended(&["recover", "--yes", "--accept-loss", "any"], 0)?;
        managed.ended(&["apply"], 0)?;
        await_ours(&managed, "3.7")?;
        assert_value(&managed, "good")?;
    }
    managed.ended(&["member", "replace", "n2", "--yes"], 0)?;
    await_ours(&managed, "3.7")?;
    assert_value(&managed, "good")?;
    managed.ended(&["doctor"], 0).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_stock_3_7_is_migrated_to_etcd_node_3_7() -> Result<()> {
    let source = Cluster::start(Kind::Real37, 1, &[]).await?;
    ctl::ok(Version::V37, &source.endpoints(), &["put", "k", "good"])?;
    let managed = Managed::new(3, &spec("3.7", ""))?;
    managed.ended(&["migrate", "--from", &source.nodes[0].url(), "--writers-stopped"], 0)?;
    await_ours(&managed, "3.7")?;
    assert_value(&managed, "good")
}

/// The cluster starts as `etcd-node` 3.5, so its log has entries that stock 3.7 cannot apply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_the_program_is_switched_both_ways_at_each_version() -> Result<()> {
    let managed = started(3, "3.5", "")?;
    let writers = Writers::with_pause(&managed.urls(), 2, Duration::from_millis(20))?;
    for (version, stock) in [("3.5", Kind::Real35), ("3.6", Kind::Real36), ("3.7", Kind::Real37)] {
        apply(&managed, version, "", 0)?;
        apply(&managed, version, &binary(stock)?, 0)?;
        await_running(&managed, "etcd", version)?;
        writers.acknowledged_more(30).await?;
        apply(&managed, "", "", 0)?;
        await_ours(&managed, version)?;
    }
    writers::all_there(&managed.urls(), &writers.stop().await?).await
}
