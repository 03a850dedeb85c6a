//! The lifecycle of a stock etcd cluster under write load: create, restart, crash, change a setting,
//! add, replace and remove a member, and back up.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::spec_of;
use crate::{
    crash::writers::{self, Writers},
    harness::{
        documents,
        manager::{self, Managed},
        oracle::Kind,
        wait,
    },
};

const SOON: Duration = Duration::from_secs(60);
const FIRST_THREE: [usize; 3] = [0, 1, 2];

fn apply(managed: &Managed, nodes: &[usize], kind: Kind, flags: &str, code: i32) -> Result<String> {
    let spec = format!("[backup]\nto = \"backups\"\n{}", spec_of(kind, flags)?);
    managed.write_spec_of(nodes, &spec)?;
    managed.ended(&["apply", "cluster.toml", "--timeout", "120s"], code)
}

/// Waits until `count` healthy members run this version. Returns `field` of each.
fn healthy(managed: &Managed, kind: Kind, count: usize, field: &str) -> Result<Vec<Value>> {
    let version = kind.version().context("a stock version")?.number();
    wait::until_blocking(SOON, "all members are healthy", || {
        let status = managed.status()?;
        let members = status["members"].as_array().context("members")?;
        let is_good = |it: &Value| it["version"] == version && it["health"] == "healthy";
        ensure!(members.len() == count && members.iter().all(is_good), "{status:#}");
        ensure!(status["quorum"]["voters"] == count, "{status:#}");
        Ok::<_, anyhow::Error>(members.iter().map(|member| member[field].clone()).collect())
    })
}

fn restarts_and_survives_a_crash(managed: &Managed, kind: Kind) -> Result<()> {
    let before = healthy(managed, kind, 3, "pid")?;
    managed.ended(&["restart", "n1"], 0)?;
    let crashed = i32::try_from(before[1].as_i64().context("a pid")?)?;
    manager::kill_all(&[(crashed, String::new())]);
    wait::until_blocking(SOON, "n1 and n2 have new processes", || {
        let now = healthy(managed, kind, 3, "pid")?;
        ensure!(now[0] != before[0] && now[1] != before[1] && now[2] == before[2], "{now:?}");
        Ok::<_, anyhow::Error>(())
    })
}

fn changes_a_setting(managed: &Managed, kind: Kind, flags: &str) -> Result<()> {
    apply(managed, &FIRST_THREE, kind, flags, 0)?;
    for pid in healthy(managed, kind, 3, "pid")? {
        let environment = fs::read_to_string(format!("/proc/{pid}/environ"))?;
        ensure!(environment.contains("CORRUPT_CHECK_TIME=1h"), "{environment}");
    }
    Ok(())
}

fn adds_replaces_and_removes(managed: &Managed, kind: Kind, flags: &str) -> Result<()> {
    apply(managed, &[0, 1, 2, 3], kind, flags, 0)?;
    let before = healthy(managed, kind, 4, "id")?;
    managed.ended(&["member", "replace", "n2"], 0)?;
    let after = healthy(managed, kind, 4, "id")?;
    ensure!(after[1] != before[1] && after[0] == before[0], "{before:?} {after:?}");
    managed.ended(&["member", "remove", "n4"], 0)?;
    assert_eq!(healthy(managed, kind, 3, "id")?, after[..3]);
    Ok(())
}

/// R6: etcd 3.3 would add a voter instead of a learner. The test follows the advice for a lost disk.
#[expect(clippy::disallowed_methods, reason = "simulates a removed disk")]
fn adds_only_after_an_upgrade(managed: &Managed, flags: &str) -> Result<()> {
    let before = healthy(managed, Kind::Real33, 3, "id")?;
    let refusal = managed.ended(&["member", "replace", "n2"], 5)?;
    ensure!(refusal.contains("3.4"), "{refusal}");
    for kind in [Kind::Real33, Kind::Real34] {
        apply(managed, &[0, 1, 2, 3], kind, flags, 5)?;
    }
    assert_eq!(healthy(managed, Kind::Real33, 3, "id")?, before);

    managed.ended(&["stop", "n2"], 0)?;
    fs::rename(managed.root().join("data/n2"), managed.root().join("lost"))?;
    let blocked = apply(managed, &FIRST_THREE, Kind::Real33, flags, 1)?;
    ensure!(blocked.contains("member remove n2"), "{blocked}");
    managed.ended(&["member", "remove", "n2"], 0)?;
    apply(managed, &[0, 2], Kind::Real34, flags, 0)?;
    apply(managed, &FIRST_THREE, Kind::Real34, flags, 0)?;
    ensure!(healthy(managed, Kind::Real34, 3, "id")?[1] != before[1]);
    Ok(())
}

fn backs_up(managed: &Managed) -> Result<()> {
    managed.ended(&["backup", "create"], 0)?;
    managed.ended(&["backup", "verify"], 0)?;
    let backups = documents::rows(&managed.run(&["backup", "list", "--output", "json"])?, 0)?;
    let is_good = |it: &Value| it["keys"].as_u64() >= Some(20) && it["verified_ms"].is_u64();
    ensure!(backups.iter().any(is_good), "{backups:#?}");
    Ok(())
}

async fn lives(kind: Kind) -> Result<()> {
    let managed = Managed::new(4, "")?;
    let flags = "corrupt-check-time = \"1h\"";
    apply(&managed, &FIRST_THREE, kind, "", 0)?;
    let urls = managed.urls();
    let writers =
        Writers::with_pause(&[urls[0].clone(), urls[2].clone()], 2, Duration::from_millis(30))?;
    writers.acknowledged_more(20).await?;
    restarts_and_survives_a_crash(&managed, kind)?;
    changes_a_setting(&managed, kind, flags)?;
    backs_up(&managed)?;
    if kind == Kind::Real33 {
        adds_only_after_an_upgrade(&managed, flags)?;
    } else {
        adds_replaces_and_removes(&managed, kind, flags)?;
    }
    writers.acknowledged_more(20).await?;
    writers::all_there(&urls[..3], &writers.stop().await?).await
}

#[test]
fn etcd_3_3_runs_but_gets_no_new_member() -> Result<()> {
    let managed = Managed::new(2, "")?;
    let spec = spec_of(Kind::Real33, "")?;
    managed.write_spec_of(&[0], &spec)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    managed.write_spec(&spec)?;
    managed.ended(&["apply", "cluster.toml"], 5)?;
    managed.ended(&["restart", "n1"], 0)?;
    healthy(&managed, Kind::Real33, 1, "id").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_lifecycle_of_etcd_3_3() -> Result<()> {
    lives(Kind::Real33).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_lifecycle_of_etcd_3_4() -> Result<()> {
    lives(Kind::Real34).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_lifecycle_of_etcd_3_5() -> Result<()> {
    lives(Kind::Real35).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_lifecycle_of_etcd_3_6() -> Result<()> {
    lives(Kind::Real36).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifecycle_of_etcd_3_7() -> Result<()> {
    lives(Kind::Real37).await
}
