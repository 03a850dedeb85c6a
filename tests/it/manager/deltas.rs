//! Deltas record the writes between backups, so that any revision or second can be restored and a
//! disaster loses almost nothing.

mod auth;
mod continuity;
mod leases;
pub(crate) mod mass_delete;
mod watchers;

use std::{
    collections::BTreeMap,
    fs,
    ops::ControlFlow,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use base::{Clock as _, SystemClock};
use disk::RealDisk;
use prost::Message;
use rand::{RngExt as _, SeedableRng, rngs::SmallRng};
use serde_json::Value;
use wire::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest,
        PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
    },
    mvccpb::KeyValue,
};

use crate::harness::{
    api::Api,
    manager::{Managed, kill_all},
    oracle::{self, Kind},
    phrases,
    safety::ensure_safety,
    wait,
};

const SOON: Duration = Duration::from_secs(60);

/// A cluster that records a delta every second, and takes no scheduled backup after the first.
fn managed(kind: Kind, count: usize) -> Result<Managed> {
    managed_with(kind, count, "delta-every = \"1s\"")
}

/// A running cluster whose spec continues with `rest` after the directories of `[backup]`.
fn managed_with(kind: Kind, count: usize, rest: &str) -> Result<Managed> {
    let binary = oracle::server(kind)?;
    let binary = binary.display();
    let backup = format!("[backup]\nto = [\"one\", \"two\"]\n{rest}\n");
    let managed = Managed::new(count, &format!("[defaults]\nbinary = \"{binary}\"\n{backup}"))?;
    managed.ended(&["apply"], 0)?;
    Ok(managed)
}

/// Kills the agent and leaves the nodes running. `apply` starts it again.
fn kill_agent(managed: &Managed) -> Result<()> {
    let agents = || {
        let all = managed.processes()?.into_iter();
        anyhow::Ok(all.filter(|(_, line)| line.contains(" agent ")).collect::<Vec<_>>())
    };
    kill_all(&agents()?);
    wait::until_blocking(SOON, "the agent has exited", || {
        ensure!(agents()?.is_empty());
        Ok(())
    })
}

/// Waits for a warning of `status` that contains this text.
fn await_warning(managed: &Managed, text: &str) -> Result<()> {
    wait::until_blocking(SOON, "status has the warning", || {
        let warnings = managed.status()?["warnings"].to_string();
        ensure!(warnings.contains(text), "{text:?} is not in {warnings}");
        Ok(())
    })
}

/// The backups in the first directory, the latest first.
fn backups(managed: &Managed) -> Result<Vec<Value>> {
    let arguments = ["backup", "list", "--from", "one", "--output", "json"];
    Ok(serde_json::from_str(&managed.ended(&arguments, 0)?)?)
}

fn now_ms() -> u64 {
    base::unix_ms(SystemClock.wall())
}

/// Waits until all earlier writes are in the backup directories.
pub(crate) fn await_recorded(managed: &Managed) -> Result<()> {
    let now = now_ms();
    wait::until_blocking(SOON, "the write is recorded", || {
        let status = managed.status()?;
        let until = status["backup"]["recorded_ms"].as_u64().context("nothing is recorded")?;
        ensure!(until > now, "{until}: {}", status["notes"]);
        Ok::<_, anyhow::Error>(())
    })
}

/// Runs random transactions of puts, leased puts and deletes. Returns the revision after each.
async fn write(api: &mut Api, random: &mut SmallRng, count: usize) -> Result<Vec<i64>> {
    let grant = LeaseGrantRequest { ttl: 5000, ..LeaseGrantRequest::default() };
    let lease = api.lease.lease_grant(grant).await?.into_inner().id;
    let mut revisions = Vec::new();
    for _ in 0..count {
        let first = random.random_range(0..40);
        let success = (first..first + random.random_range(1..4)).map(|key: u32| {
            let key = format!("k{key}").into_bytes();
            let request = if random.random_bool(0.3) {
                let key = key.into();
                Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
            } else {
                let value = vec![random.random::<u8>(); random.random_range(0..300)];
                let lease = if random.random_bool(0.2) { lease } else { 0 };
                let (key, value) = (key.into(), value.into());
                Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })
            };
            RequestOp { request: Some(request) }
        });
        let txn = TxnRequest { success: success.collect(), ..Default::default() };
        let answer = api.kv.txn(txn).await?.into_inner();
        revisions.push(answer.header.context("a header")?.revision);
    }
    Ok(revisions)
}

/// All keys at `revision`, as the cluster serves them.
async fn had(api: &mut Api, revision: i64) -> Result<Vec<KeyValue>> {
    let all = || vec![0].into();
    let request = RangeRequest { key: all(), range_end: all(), revision, ..Default::default() };
    Ok(api.kv.range(request).await?.into_inner().kvs)
}

/// The revision and the sorted keys of a snapshot file.
fn has(snapshot: &Path) -> Result<(i64, Vec<KeyValue>)> {
    let reader = bolt::Reader::open(&RealDisk, snapshot)?;
    let (mut revision, mut keys) = (1, BTreeMap::new());
    reader.scan(b"key", &mut |row, value| {
        revision = base::Revision::of_row(row).map_or(0, base::Revision::get);
        let kv = KeyValue::decode(value).unwrap_or_default();
        if row.ends_with(b"t") && row.len() == 18 {
            keys.remove(&kv.key);
        } else {
            keys.insert(kv.key.clone(), kv);
        }
        ControlFlow::Continue(())
    })?;
    Ok((revision, keys.into_values().collect()))
}

/// Checks that each exported revision equals the cluster's own state at that revision, even after
/// compaction.
async fn any_revision_can_be_had_again(kind: Kind) -> Result<()> {
    let managed = managed(kind, 3)?;
    let mut api = Api::lazy(&managed.urls()[0])?;
    let mut random = SmallRng::seed_from_u64(7);
    await_recorded(&managed)?;
    let first = write(&mut api, &mut random, 150).await?;
    // Times are recorded with a resolution of one second.
    tokio::time::sleep(Duration::from_millis(2100)).await;
    let between = now_ms();
    let last = *first.last().context("a revision")?;
    tokio::time::sleep(Duration::from_millis(2100)).await;
    let second = write(&mut api, &mut random, 150).await?;
    let mut known = BTreeMap::new();
    for revision in first.iter().chain(&second).step_by(29).chain([&last]) {
        known.insert(*revision, had(&mut api, *revision).await?);
    }
    await_recorded(&managed)?;
    let compacted = CompactionRequest { revision: second[100], physical: true };
    api.kv.compact(compacted).await?;
    let export = |arguments: &[&str]| {
        let out = managed.root().join("out.db");
        managed.ended(&[&["backup", "export", "out.db"], arguments].concat(), 0)?;
        let found = has(&out)?;
        fs::remove_file(&out)?;
        anyhow::Ok(found)
    };
    for (revision, keys) in &known {
        let found = export(&["--revision", &revision.to_string()])?;
        ensure_safety!(
            found == (*revision, keys.clone()),
            "{kind:?}, revision {revision}: {found:?}"
        );
    }
    let at = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(between));
    assert_eq!(export(&["--at", &at.to_string()])?, (last, known[&last].clone()));
    let latest = export(&[])?;
    assert_eq!(latest.1, had(&mut api, 0).await?);
    // The next backup verifies that the deltas lead up to it.
    let said = managed.ended(&["backup", "create"], 0)?;
    ensure!(said.contains(phrases::deltas::VERIFYING), "{said}");
    let status = managed.status()?;
    ensure!(status["backup"]["failure"].is_null(), "{:#}", status["backup"]);
    Ok(())
}

#[tokio::test]
async fn any_revision_of_etcd_node_can_be_restored() -> Result<()> {
    any_revision_can_be_had_again(Kind::Ours).await
}

#[tokio::test]
async fn any_revision_of_stock_etcd_can_be_restored() -> Result<()> {
    any_revision_can_be_had_again(Kind::Real34).await?;
    any_revision_can_be_had_again(Kind::Real35).await
}

/// The nodes are restarted and one directory is temporarily missing. Both directories end up
/// complete.
#[tokio::test]
async fn a_disaster_costs_nothing_that_was_recorded() -> Result<()> {
    let managed = managed(Kind::Ours, 3)?;
    let mut api = Api::lazy(&managed.urls()[0])?;
    let mut random = SmallRng::seed_from_u64(11);
    await_recorded(&managed)?;
    write(&mut api, &mut random, 50).await?;
    for node in ["n1", "n2", "n3"] {
        managed.ended(&["restart", node], 0)?;
    }
    let mut api = Api::lazy(&managed.urls()[0])?;
    let (there, away) = (managed.root().join("two"), managed.root().join("away"));
    #[expect(clippy::disallowed_methods, reason = "a disk that is not mounted for a while")]
    fs::rename(&there, &away)?;
    write(&mut api, &mut random, 50).await?;
    await_recorded(&managed)?;
    ensure_safety!(!there.exists(), "the agent recreated {there:?}");
    #[expect(clippy::disallowed_methods, reason = "the directory is mounted again")]
    fs::rename(&away, &there)?;
    let last = *write(&mut api, &mut random, 50).await?.last().context("a revision")?;
    await_recorded(&managed)?;
    let keys = had(&mut api, 0).await?;
    wait::until_blocking(SOON, "both directories have all files", || {
        for dir in ["one", "two"] {
            let arguments = ["backup", "list", "--from", dir, "--output", "json"];
            let listed: Value = serde_json::from_str(&managed.ended(&arguments, 0)?)?;
            ensure!(listed[0]["reaches_revision"] == last, "{dir}: {listed:#}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    for node in ["n1", "n2", "n3"] {
        #[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
        fs::remove_dir_all(managed.root().join("data").join(node))?;
    }
    let output = managed.ended(&["restore", "--confirm", "it"], 0)?;
    ensure!(output.contains(phrases::restore::READING), "{output}");
    let restored = had(&mut Api::lazy(&managed.urls()[0])?, 0).await?;
    assert_eq!(restored, keys);
    for lease in keys.iter().map(|kv| kv.lease).filter(|lease| *lease != 0) {
        let request = LeaseTimeToLiveRequest { id: lease, keys: false };
        let found = Api::lazy(&managed.urls()[0])?.lease.lease_time_to_live(request).await?;
        assert_eq!(found.into_inner().granted_ttl, 5000, "a lease that no backup has");
    }
    ensure!(keys.iter().any(|kv| kv.lease != 0), "some have a lease");
    Ok(())
}
