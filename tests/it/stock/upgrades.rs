//! Changes of `binary` with real programs: upgrades and downgrades. `switch` covers `etcd-node`,
//! and `leave_v2` covers `migrate-v2`.

mod leave_v2;
mod switch;

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    crash::writers::{self, Writers},
    harness::{
        ctl, http,
        manager::{self, Managed},
        oracle::{self, Kind, Version},
        phrases::{backup, update},
        safety::ensure_safety_eq,
        wait,
    },
};

const BACKUP: &str = "[backup]\nto = \"backups\"\nevery = \"9h\"\n";
const V2_ON: &str = "[defaults.flags]\nenable-v2 = true\n";

fn spec(kind: Kind, extra: &str) -> Result<String> {
    Ok(spec_of(&oracle::server(kind)?, extra))
}

fn spec_of(binary: &Path, extra: &str) -> String {
    let update = "[update]\nlearner-steady = \"100ms\"\n";
    format!("[defaults]\nbinary = \"{}\"\n{extra}\n{update}", binary.display())
}

fn started(count: usize, kind: Kind, extra: &str) -> Result<Managed> {
    let managed = Managed::new(count, &spec(kind, extra)?)?;
    managed.ended(&["apply"], 0)?;
    Ok(managed)
}

/// Edits the spec and applies it, expecting the exit status `code`.
fn apply(managed: &Managed, kind: Kind, extra: &str, code: i32) -> Result<String> {
    managed.write_spec(&spec(kind, extra)?)?;
    managed.ended(&["apply"], code)
}

/// The number of members whose process is this program.
fn running(managed: &Managed, kind: Kind) -> Result<usize> {
    let name = |path: &Path| path.file_name().map(ToOwned::to_owned);
    let (status, program) = (managed.status()?, oracle::server(kind)?);
    let is_kind = |member: &&Value| {
        let executable = fs::read_link(format!("/proc/{}/exe", member["pid"]));
        executable.is_ok_and(|path| name(&path) == name(&program))
            && kind.version().is_none_or(|version| member["version"] == version.number())
    };
    Ok(status["members"].as_array().context("members")?.iter().filter(is_kind).count())
}

fn change(managed: &Managed, kind: Kind, extra: &str) -> Result<String> {
    let said = apply(managed, kind, extra, 0)?;
    ensure!(running(managed, kind)? == managed.ports.len(), "{kind:?}: {said}");
    Ok(said)
}

/// Changes to each program in turn under load, and checks every acknowledged write.
async fn under_load(managed: &Managed, route: &[Kind], extra: &str) -> Result<Vec<String>> {
    let writers = Writers::with_pause(&managed.urls(), 2, Duration::from_millis(10))?;
    let mut outputs = Vec::new();
    for kind in route {
        writers.acknowledged_more(30).await?;
        outputs.push(change(managed, *kind, extra)?);
        // A load balancer's health check, which etcd before 3.5 logs as an API v2 request.
        http::request("GET", &managed.urls()[0], "/health")?;
    }
    writers.acknowledged_more(30).await?;
    writers::all_there(&managed.urls(), &writers.stop().await?).await?;
    Ok(outputs)
}

fn await_cluster_version(managed: &Managed, release: &str) -> Result<()> {
    wait::until_blocking(Duration::from_secs(20), "the cluster version", || {
        let text = http::request("GET", &managed.urls()[0], "/version")?.body;
        let versions: Value = serde_json::from_str(&text)?;
        ensure!(versions["etcdcluster"] == format!("{release}.0"), "{versions}");
        Ok(())
    })
}

/// A spec section whose hook vetoes one step for one node, which interrupts the apply there.
#[expect(clippy::disallowed_methods, reason = "simulates an operator installing the hook")]
fn veto(managed: &Managed, step: &str, node: &str) -> Result<String> {
    use std::os::unix::fs::PermissionsExt;
    let path = managed.root().join("veto");
    let test = format!("[ \"$ETCD_MANAGER_STEP $ETCD_MANAGER_NODE\" != '{step} {node}' ]");
    fs::write(&path, format!("#!/bin/sh\n{test}\n"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(format!("[hooks]\nbefore = \"{}\"\n", path.display()))
}

fn v2(managed: &Managed, method: &str, path: &str) -> Result<u16> {
    Ok(http::request(method, &managed.urls()[0], &format!("/v2/keys{path}"))?.code)
}

#[test]
fn v2_keys_stay_reachable_until_they_are_deleted_for_3_6() -> Result<()> {
    let fast = "[defaults.flags]\nheartbeat-interval = 20\nelection-timeout = 200\n";
    let on = format!("{fast}enable-v2 = true\n");
    let managed = started(1, Kind::Real33, fast)?;
    assert_eq!(v2(&managed, "PUT", "/dir/key?value=1")?, 201);
    ensure!(apply(&managed, Kind::Real34, fast, 5)?.contains("/dir"));
    change(&managed, Kind::Real34, &on)?;
    assert_eq!(v2(&managed, "GET", "/dir/key")?, 200);
    await_cluster_version(&managed, "3.4")?;
    change(&managed, Kind::Real35, fast)?;
    ensure!(apply(&managed, Kind::Real36, fast, 5)?.contains("/dir"), "found with the API off");
    change(&managed, Kind::Real35, &on)?;
    assert_eq!(v2(&managed, "DELETE", "/dir?recursive=true")?, 200);
    apply(&managed, Kind::Real36, fast, 5)?;
    change(&managed, Kind::Real35, fast)?;
    // 3.6 would panic on the deletion in the WAL.
    ensure!(change(&managed, Kind::Real36, fast)?.contains(update::RAFT_SNAPSHOT));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_3_7_is_downgraded_under_load_after_a_backup() -> Result<()> {
    let managed = started(3, Kind::Real37, "")?;
    let before = manager::pids(&managed.status()?)?;
    apply(&managed, Kind::Real36, "", 5)?;
    apply(&managed, Kind::Real35, BACKUP, 5)?;
    assert_eq!(manager::pids(&managed.status()?)?, before);
    let said = under_load(&managed, &[Kind::Real36], BACKUP).await?.concat();
    let at = |text: &str| said.find(text).with_context(|| format!("{text}: {said}"));
    ensure!(at(backup::CREATED)? < at(update::ENABLE_DOWNGRADE)?, "{said}");
    ensure!(at(backup::VERIFIED)? < at(update::ENABLE_DOWNGRADE)?, "{said}");
    await_cluster_version(&managed, "3.6")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_3_3_is_upgraded_to_3_7_and_downgraded_to_3_5_under_load() -> Result<()> {
    let managed = started(3, Kind::Real33, BACKUP)?;
    let up = [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37];
    let route = [&up[..], &[Kind::Real36, Kind::Real35, Kind::Real36]].concat();
    under_load(&managed, &route, BACKUP).await?;
    await_cluster_version(&managed, "3.6")
}

#[test]
fn soak_an_interrupted_downgrade_is_cancelled_or_resumed() -> Result<()> {
    let managed = started(3, Kind::Real36, BACKUP)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
    let interrupt = || {
        ctl::ok(Version::V35, &managed.endpoints(), &["endpoint", "health"])?;
        managed.ended(&["leader", "move", "n1"], 0)?;
        let hook = veto(&managed, "restart-node", "n3")?;
        apply(&managed, Kind::Real35, &format!("{BACKUP}{hook}"), 1)?;
        ensure!(running(&managed, Kind::Real35)? > 0 && running(&managed, Kind::Real36)? > 0);
        Ok(())
    };
    interrupt()?;
    ensure!(change(&managed, Kind::Real36, BACKUP)?.contains(update::CANCEL_DOWNGRADE));
    await_cluster_version(&managed, "3.6")?;
    interrupt()?;
    let agents = managed.processes()?.into_iter().filter(|(_, line)| line.contains(" agent"));
    manager::kill_all(&agents.collect::<Vec<_>>());
    change(&managed, Kind::Real35, BACKUP)?;
    ensure_safety_eq!(
        ctl::ok(Version::V35, &managed.endpoints(), &["get", "key"])?,
        "key\nvalue\n"
    );
    Ok(())
}

/// A client's `AuthStatus` call to the first 3.5 member crashes the 3.4 members at every start.
#[test]
fn a_second_apply_finishes_an_upgrade_that_crashed_the_3_4_members() -> Result<()> {
    let managed = started(3, Kind::Real34, BACKUP)?;
    ctl::ok(Version::V34, &managed.endpoints(), &["put", "key", "value"])?;
    managed.write_spec(&(spec(Kind::Real35, BACKUP)? + "canary = \"n2\"\nsoak = \"60s\"\n"))?;
    let first = managed.urls().swap_remove(1);
    let client = std::thread::spawn(move || {
        wait::until_blocking(Duration::from_secs(60), "n2 serves with 3.5", || {
            let text = http::request("GET", &first, "/version")?.body;
            ensure!(serde_json::from_str::<Value>(&text)?["etcdserver"] == Version::V35.number());
            ctl::ok(Version::V35, &first, &["get", "key"])
        })?;
        // The call fails if the leader crashes before it reports the commit.
        ctl::run(Version::V35, &first, &["auth", "status"]).map(drop)
    });
    let said = managed.ended(&["apply"], 1)?;
    client.join().ok().context("the client panicked")??;
    ensure!(managed.status()?["trials"] == serde_json::json!([]), "{said}");
    let pid = &managed.status()?["members"][1]["pid"];
    let binary = fs::read_link(format!("/proc/{pid}/exe"))?;
    assert_eq!(binary, oracle::server(Kind::Real35)?.canonicalize()?, "{said}");

    managed.ended(&["apply"], 0)?;
    assert_eq!(running(&managed, Kind::Real35)?, 3);
    for url in managed.urls() {
        ensure_safety_eq!(ctl::ok(Version::V35, &url, &["get", "key"])?, "key\nvalue\n");
    }
    Ok(())
}

#[test]
fn soak_v2_users_are_refused_and_a_rollback_restores_the_snapshot_count() -> Result<()> {
    let managed = started(1, Kind::Real35, V2_ON)?;
    let (url, path, user) =
        (&managed.urls()[0], "/v2/auth/users/app", r#"{"user":"app","password":"x"}"#);
    let rest = format!("Content-Type: application/json\r\n\r\n{user}");
    assert_eq!(http::request_with("PUT", url, path, &rest)?.code, 201);
    change(&managed, Kind::Real35, "")?;
    managed.write_spec(&spec(Kind::Real36, "")?)?;
    ensure!(managed.ended(&["plan"], 5)?.contains("users/app"));
    change(&managed, Kind::Real35, V2_ON)?;
    assert_eq!(http::request("DELETE", url, path)?.code, 200);
    change(&managed, Kind::Real35, "")?;

    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let bad =
        format!("[defaults.flags]\nlisten-metrics-urls = \"http://{}\"\n", taken.local_addr()?);
    ensure!(apply(&managed, Kind::Real36, &bad, 1)?.contains(update::RAFT_SNAPSHOT));
    let status = managed.status()?;
    assert_eq!(status["last"]["rolled_back"], "n1");
    let variables = fs::read_to_string(format!("/proc/{}/environ", status["members"][0]["pid"]))?;
    ensure!(variables.contains("ETCD_SNAPSHOT_COUNT=10000\0"), "{variables}");
    change(&managed, Kind::Real36, "").map(drop)
}
