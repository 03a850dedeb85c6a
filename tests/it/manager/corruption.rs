//! A member whose data differs from the others' is detected, reported and replaced, and never
//! supplies a verified backup.

use std::{
    fs::OpenOptions, io::Write, os::unix::fs::OpenOptionsExt, path::PathBuf, time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        child::Process,
        cluster::{Cluster, READY},
        ctl,
        flip::{self, FLIPPED, GOOD},
        http,
        manager::Managed,
        oracle::{self, Kind, Version},
        phrases,
        ports::Port,
        safety::ensure_safety,
        wait,
    },
};

const SOON: Duration = Duration::from_secs(120);
const AUTO: &str = "[recovery]\nmode = \"auto\"\nafter = \"2s\"\n";
const BACKUP: &str = "[backup]\nto = \"backups\"\n";
const ROOT: &str = "--user=root:secret";

fn binary(kind: Kind) -> Result<String> {
    Ok(format!("[defaults]\nbinary = '{}'\n", oracle::server(kind)?.display()))
}

fn etcdctl(managed: &Managed, node: usize, arguments: &[&str]) -> Result<String> {
    ctl::ok(Version::V35, &managed.urls()[node], arguments)
}

/// Leaves the store compacted at its current revision, which is a deletion: the hardest case for the hash.
fn fill(managed: &Managed) -> Result<()> {
    // Stock etcd keeps a copy of a very small key space in memory, which would hide a flip in the file.
    let padding = "v".repeat(2000);
    for (key, value) in [("padding", &*padding), ("k", "old"), ("k", GOOD), ("gone", "v")] {
        etcdctl(managed, 0, &["put", key, value])?;
    }
    etcdctl(managed, 0, &["del", "gone"])?;
    etcdctl(managed, 0, &["compaction", "--physical", "6"]).map(drop)
}

fn await_status(managed: &Managed, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::until_blocking(SOON, what, || {
        let status = managed.status()?;
        ensure!(holds(&status), "{status:#}");
        Ok(status)
    })
}

fn await_comparison(managed: &Managed, revision: i64) -> Result<Value> {
    await_status(managed, "the members were compared", |status| {
        let comparison = &status["comparison"];
        comparison["compared_ms"].is_u64() && comparison["revision"].as_i64() >= Some(revision)
    })
}

fn data_dir(status: &Value, node: usize) -> Result<PathBuf> {
    Ok(status["members"][node]["data_dir"].as_str().context("a data dir")?.into())
}

/// The follower from which the next backup is taken.
fn first_follower(status: &Value) -> usize {
    usize::from(status["members"][0]["role"] == "leader")
}

/// Stock etcd maps its store into memory, so it serves a flipped bit at once.
fn flip_in_running_etcd(managed: &Managed, node: usize, user: &[&str]) -> Result<()> {
    let store = flip::store(Kind::Real35, &data_dir(&managed.status()?, node)?);
    flip::value(&store)?;
    wait::until_blocking(READY, "the member serves the flipped value", || {
        let value = etcdctl(managed, node, &[user, &["get", "k"]].concat())?;
        ensure!(value.contains(FLIPPED), "{value}");
        Ok(())
    })
}

fn assert_repaired(managed: &Managed, before: &Value, victim: usize, user: &[&str]) -> Result<()> {
    let after = await_status(managed, "the member is replaced", |status| {
        let id = &status["members"][victim]["id"];
        status["converged"] == true && *id != before["members"][victim]["id"]
    })?;
    for node in 0..3 {
        let is_kept = after["members"][node]["id"] == before["members"][node]["id"];
        assert_eq!(is_kept, node != victim, "{after:#}");
        let value = etcdctl(managed, node, &[user, &["get", "k"]].concat())?;
        ensure!(value.contains(GOOD), "n{}: {value}", node + 1);
    }
    etcdctl(managed, victim, &[user, &["put", "after", "v"]].concat())?;
    let archives = managed.ended(&["archives", "list"], 0)?;
    ensure!(archives.contains(&format!("n{}-", victim + 1)), "{archives}");
    Ok(())
}

/// Covers safety rule R5 (docs/internals/invariants.md).
#[test]
fn an_outvoted_member_stays_stopped_until_the_command_that_status_prints_replaces_it() -> Result<()>
{
    let metrics = Port::take()?;
    let spec = format!(
        "[agent]\nmetrics = '127.0.0.1:{}'\n[defaults.flags]\nexperimental-corrupt-check-time = '1s'\n\
         experimental-initial-corrupt-check = false\n",
        metrics.number()
    );
    let managed = Managed::new(3, &spec)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed)?;
    let before = managed.status()?;
    managed.ended(&["stop", "n3"], 0)?;
    flip::value(&flip::store(Kind::Ours, &data_dir(&before, 2)?))?;
    // Whether it counts as started depends on whether the alarm comes first.
    managed.run(&["start", "n3", "--timeout", "3s"])?;
    await_status(&managed, "n3 is named and stopped, and the alarm is cleared", |status| {
        status["divergent"] == json!(["n3"])
            && status["members"][2]["state"] == "stopped"
            && !status["members"][0]["errors"].to_string().contains("CORRUPT")
    })?;
    wait::until_blocking(READY, "the others accept writes", || {
        etcdctl(&managed, 0, &["put", "accepted", "v"])
    })?;
    let status = managed.status()?;
    ensure_safety!(status["members"][2]["state"] == "stopped", "{status:#}");
    ensure!(status["converged"] == false, "{status:#}");
    let page = http::request("GET", &metrics.url(), "/metrics")?.body;
    ensure!(page.contains("etcd_manager_node_divergent{node=\"n3\"} 1"), "{page}");
    let warning = status["warnings"][0].as_str().context("a warning")?;
    let command = warning.split('`').nth(1).and_then(|it| it.strip_prefix("etcd-manager "));
    managed.ended(&command.context("a command")?.split(' ').collect::<Vec<_>>(), 0)?;
    assert_repaired(&managed, &before, 2, &[])?;
    let events = managed.ended(&["events"], 0)?;
    ensure!(
        events.contains(phrases::health::DIFFERS_FROM_MAJORITY)
            && events.contains(phrases::health::ALARM_CLEARED),
        "{events}"
    );
    Ok(())
}

fn enable_auth(managed: &Managed, spec: &str) -> Result<()> {
    let secret = managed.root().join("secret");
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&secret)?;
    file.write_all(b"secret\n")?;
    managed.write_spec(&format!(
        "{spec}[auth]\nuser = 'root'\npassword-file = '{}'\n",
        secret.display()
    ))?;
    managed.ended(&["apply"], 0)?;
    for arguments in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        etcdctl(managed, 0, arguments)?;
    }
    Ok(())
}

/// R8. The backup is what notices the flip: nothing restarts, and the next regular comparison is a minute away.
fn is_outvoted_and_replaced_unattended(kind: Kind) -> Result<()> {
    let spec = format!("{}{AUTO}{BACKUP}", binary(kind)?);
    let managed = Managed::new(3, &spec)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed)?;
    enable_auth(&managed, &spec)?;
    await_status(&managed, "the first backup is verified", |it| {
        it["backup"]["verified"].is_string()
    })?;
    let before = await_comparison(&managed, 1)?;
    let victim = first_follower(&before);
    flip_in_running_etcd(&managed, victim, &[ROOT])?;
    let created = managed.ended(&["backup", "create"], 0)?;
    let source = created
        .lines()
        .rfind(|line| line.contains(phrases::backup::RECEIVING_FROM))
        .context("a source")?;
    let from_victim = format!("{}n{}", phrases::backup::RECEIVING_FROM, victim + 1);
    ensure!(!source.contains(&from_victim), "{created}");
    assert_repaired(&managed, &before, victim, &[ROOT])?;
    let events = managed.ended(&["events"], 0)?;
    ensure!(events.contains(phrases::health::STORE_HASH_DIFFERS), "{events}");
    let status = await_status(&managed, "the backup is verified", |it| {
        it["backup"]["verified"] == it["backup"]["id"]
    })?;
    ensure!(status["backup"]["failure"].is_null(), "{status:#}");
    Ok(())
}

#[test]
fn a_stock_member_is_outvoted_with_authentication_on_and_supplies_no_backup() -> Result<()> {
    is_outvoted_and_replaced_unattended(Kind::Real36)
}

#[test]
fn soak_a_member_of_every_other_version_is_outvoted_and_replaced() -> Result<()> {
    for kind in [Kind::Real34, Kind::Real35, Kind::Real37] {
        is_outvoted_and_replaced_unattended(kind).with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

#[test]
fn soak_doctor_compares_the_hashes() -> Result<()> {
    let managed = Managed::new(3, &binary(Kind::Real35)?)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed)?;
    await_comparison(&managed, 1)?;
    let report = managed.ended(&["doctor", "--output", "json"], 0)?;
    ensure!(report.contains(phrases::health::SAME_HASH), "{report}");
    flip_in_running_etcd(&managed, 1, &[])?;
    let report = managed.ended(&["doctor", "--output", "json"], 1)?;
    ensure!(report.contains(phrases::health::DIFFERS_FROM_MAJORITY), "{report}");
    await_status(&managed, "n2 is named", |status| status["divergent"] == json!(["n2"]))?;
    let line = managed.ended(&["status", "--check"], 2)?;
    ensure!(line.matches(phrases::health::DIFFERS_FROM_MAJORITY).count() == 1, "{line}");
    Ok(())
}

#[test]
fn soak_the_regular_comparison_names_a_member_of_etcd_3_3() -> Result<()> {
    let managed = Managed::new(3, &binary(Kind::Real33)?)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed)?;
    await_comparison(&managed, 1)?;
    flip_in_running_etcd(&managed, 1, &[])?;
    await_status(&managed, "n2 is named", |status| status["divergent"] == json!(["n2"])).map(drop)
}

#[test]
fn soak_a_compaction_at_revision_0_does_not_hide_a_corrupt_member() -> Result<()> {
    let managed = Managed::new(3, &binary(Kind::Real35)?)?;
    managed.ended(&["apply"], 0)?;
    etcdctl(&managed, 0, &["compaction", "--physical", "0"])?;
    etcdctl(&managed, 0, &["put", "padding", &"v".repeat(2000)])?;
    etcdctl(&managed, 0, &["put", "k", GOOD])?;
    await_comparison(&managed, 3)?;
    // Stock etcd serves its latest writes from memory until the next one. The hash commits that.
    etcdctl(&managed, 1, &["put", "later", "v"])?;
    etcdctl(&managed, 1, &["endpoint", "hashkv"])?;
    flip_in_running_etcd(&managed, 1, &[])?;
    // A restart triggers a comparison.
    managed.run(&["restart", "n1"])?;
    await_status(&managed, "n2 is named", |status| status["divergent"] == json!(["n2"])).map(drop)
}

#[test]
fn without_a_majority_nothing_is_replaced_and_no_backup_is_verified() -> Result<()> {
    let managed = Managed::new(2, &format!("{}{AUTO}{BACKUP}", binary(Kind::Real35)?))?;
    managed.ended(&["apply"], 0)?;
    // A compaction before the recorder runs would leave a gap, and trigger a backup before the flip.
    await_status(&managed, "the first backup", |it| it["backup"]["verified"].is_string())?;
    fill(&managed)?;
    managed.ended(&["backup", "create"], 0)?;
    let before = await_status(&managed, "the data is in a verified backup", |it| {
        it["backup"]["verified"].as_str().is_some_and(|id| id.ends_with("-r6"))
    })?;
    let victim = first_follower(&before);
    flip_in_running_etcd(&managed, victim, &[])?;
    managed.run(&["backup", "create"])?;
    let status = await_status(&managed, "the dispute is reported", |status| {
        status["comparison"]["disputed"] == true && status["backup"]["failure"].is_string()
    })?;
    let warnings = status["warnings"].to_string();
    for words in [
        phrases::health::NO_MAJORITY,
        &phrases::health::hash_of("n1"),
        &phrases::health::hash_of("n2"),
        phrases::backup::NOT_CONFIRMED,
    ] {
        ensure!(warnings.contains(words), "{words}: {warnings}");
    }
    assert_eq!(status["backup"]["verified"], before["backup"]["verified"]);
    ensure!(status["converged"] == false && status["divergent"] == json!([]), "{status:#}");
    assert_eq!(status["members"][victim]["pid"], before["members"][victim]["pid"]);
    // The operator decides.
    managed.ended(&["member", "replace", &format!("n{}", victim + 1)], 0)?;
    await_status(&managed, "the dispute is over", |status| status["converged"] == true)?;
    ensure_safety!(
        etcdctl(&managed, victim, &["get", "k"])?.contains(GOOD),
        "a written key is missing or has another value"
    );
    Ok(())
}

/// R8: the evidence from a member's own host rests on this.
#[tokio::test]
async fn the_hash_of_a_stopped_store_is_the_hash_that_the_member_served() -> Result<()> {
    hashes_match(&[Kind::Ours, Kind::Real35]).await
}

#[tokio::test]
async fn soak_the_hash_of_a_stopped_store_is_right_for_every_version() -> Result<()> {
    hashes_match(&[Kind::Real33, Kind::Real34, Kind::Real36, Kind::Real37]).await
}

async fn hashes_match(kinds: &[Kind]) -> Result<()> {
    for &kind in kinds {
        let mut cluster = Cluster::start(kind, 1, &[]).await?;
        let url = cluster.nodes[0].url();
        let script = [
            "put a 1",
            "put a 2",
            "put b 1",
            "put c 1",
            "del c",
            "compaction --physical 6",
            "put b 2",
            "put d 1",
        ];
        for line in script {
            ctl::ok(Version::V35, &url, &line.split(' ').collect::<Vec<_>>())?;
        }
        let served = ctl::ok(Version::V35, &url, &["endpoint", "hashkv", "--rev=7", "-w", "json"])?;
        let served: Value = serde_json::from_str(&served)?;
        cluster.nodes[0].stop()?;
        let dir = cluster.nodes[0].data_dir().display().to_string();
        let arguments = ["--json", "--hash-at", "7", &dir].map(str::to_owned);
        let report: Value = serde_json::from_str(&datadir::inspect::command::run(&arguments).out)?;
        ensure!(report["backend"]["hash"].is_u64(), "{kind:?}: {report:#}");
        assert_eq!(report["backend"]["hash"], served[0]["HashKV"]["hash"], "{kind:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_fails_its_scrub_stops_and_restarts_with_a_sound_key_space() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &["--snapshot-count=5"]).await?;
    let mut api = cluster.nodes[0].api()?;
    api.put("k", GOOD).await?;
    // The page of the value is full after these, so it is not rewritten.
    for number in 0..20 {
        api.put(&format!("later{number}"), &"v".repeat(1000)).await?;
    }
    let victim = &mut cluster.nodes[2];
    victim.stop()?;
    victim.start_in(&[("EM_SCRUB_INTERVAL".to_owned(), "100ms".to_owned())])?;
    let log = || victim.process.as_ref().map_or_default(Process::log);
    wait::until_blocking(READY, "a scrub passes", || {
        log().contains(phrases::node::SCRUB_PASSED).then_some(()).ok_or_else(log)
    })?;
    ensure!(!log().contains(phrases::node::UNCLEAN_STOP), "a clean stop needs no check");
    flip::value(&flip::store(Kind::Ours, &victim.data_dir()))?;
    let process = victim.process.as_mut().context("it was started")?;
    ensure!(process.wait(READY)?.code() == Some(1), "it must fail");
    ensure!(process.log_tail().contains(phrases::node::CHECKSUMS_FAILED), "{}", process.log_tail());
    victim.start()?;
    cluster.ready().await?;
    let found = cluster.nodes[2].api()?.get("k").await?;
    ensure_safety!(found.kvs[0].value == GOOD.as_bytes(), "{found:?}");
    same_hash_everywhere(&cluster).await
}
