//! `migrate` from unmanaged clusters: under load, across interruptions, and against sources that change in other ways.

mod joined_hosts;
mod restored;
mod variants;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use client::{Client, ClientOptions};
use serde_json::Value;
use tokio::task::JoinHandle;
use wire::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest},
    mvccpb::KeyValue,
};

use crate::harness::{
    child::Process,
    cluster::{Cluster, READY},
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
    safety::ensure_safety,
    wait,
};

const OPEN: &str = "--writers-stopped --settle 500ms";

/// The lines of `--output json`.
#[derive(Debug)]
struct Lines(Vec<Value>);

impl Lines {
    fn parse(text: &str) -> Self {
        Self(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    }

    fn last(&self, kind: &str) -> &Value {
        self.0.iter().rfind(|line| line["kind"] == kind).unwrap_or(&Value::Null)
    }

    fn has(&self, kind: &str) -> bool {
        !self.last(kind).is_null()
    }
}

/// Runs `migrate`, which must exit with status `code`.
fn migrate(target: &Managed, from: &str, options: &str, code: i32) -> Result<Lines> {
    let mut arguments = vec!["migrate", "--output", "json", "--from", from];
    arguments.extend(options.split_whitespace());
    let lines = Lines::parse(&target.ended(&arguments, code)?);
    ensure!(lines.last("result")["exit_status"] == code, "{lines:?}");
    Ok(lines)
}

/// Starts `migrate --follow`.
fn follow(target: &Managed, from: &str) -> Result<Process> {
    let spec = target.spec().display().to_string();
    let arguments = ["migrate", &spec, "--follow", "--output", "json", "--from", from];
    let contexts = target.root().join("contexts.toml").display().to_string();
    let environment = [("ETCD_MANAGER_CONTEXTS".to_owned(), contexts)];
    let log = target.root().join("follow.log");
    Process::start(&oracle::manager(), &arguments.map(str::to_owned), &environment, &log)
}

fn await_copied(process: &Process, revision: i64) -> Result<()> {
    wait::until_blocking(READY, "the copy has reached the revision", || {
        let copied = Lines::parse(&process.log()).last("lag")["revision"].as_i64();
        if copied >= Some(revision) { Ok(()) } else { Err(process.log_tail()) }
    })
}

fn connect(url: &str) -> Result<Client> {
    Ok(Client::new(&[url], ClientOptions::default())?)
}

async fn is_closed(target: &Managed) -> Result<bool> {
    Ok(connect(&target.urls()[0])?.get("any").await.is_err())
}

/// All keys, and all leases with their TTLs.
async fn content(client: &Client) -> Result<(Vec<KeyValue>, Vec<(i64, Option<i64>)>)> {
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let (keys, mut leases) = (client.range(all).await?.kvs, Vec::new());
    for id in client.leases().await? {
        leases.push((id, client.lease_ttl(id).await?));
    }
    leases.sort_unstable();
    Ok((keys, leases))
}

/// Also checks R9: the new cluster has another ID and a higher revision.
async fn assert_migrated(source: &Client, target: &Client) -> Result<()> {
    let (copy, original) = (content(target).await?, content(source).await?);
    ensure_safety!(copy == original, "the new cluster has {copy:?}, and the source {original:?}");
    let (old, new) = (source.status().await?, target.status().await?);
    ensure_safety!(new.cluster != old.cluster && new.revision > old.revision, "{old:?} {new:?}");
    Ok(())
}

/// Grants a lease, and attaches `key` to it unless that is empty.
async fn lease(source: &Cluster, id: i64, ttl: i64, key: &'static str) -> Result<()> {
    let mut api = source.nodes.last().context("a member")?.api()?;
    api.lease.lease_grant(LeaseGrantRequest { id, ttl }).await?;
    if !key.is_empty() {
        api.kv.put(PutRequest { key: key.into(), lease: id, ..Default::default() }).await?;
    }
    Ok(())
}

/// A client that overwrites, creates and deletes keys.
struct Writer {
    task: JoinHandle<()>,
    is_stopped: Arc<AtomicBool>,
    revision: Arc<AtomicI64>,
}

impl Writer {
    fn start(client: Client) -> Self {
        let (is_stopped, revision) = (Arc::<AtomicBool>::default(), Arc::<AtomicI64>::default());
        let (stop, last) = (is_stopped.clone(), revision.clone());
        let task = tokio::spawn(async move {
            for number in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let put = client.put(format!("key/{}", number % 500), number.to_string()).await;
                let revision = put.ok().and_then(|it| it.header).map_or(0, |it| it.revision);
                last.fetch_max(revision, Ordering::Relaxed);
                if number % 3 == 0 {
                    drop(client.delete(format!("key/{}", number / 2 % 500)).await);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        Self { task, is_stopped, revision }
    }

    fn revision(&self) -> i64 {
        self.revision.load(Ordering::Relaxed)
    }

    async fn stop(self) -> Result<()> {
        self.is_stopped.store(true, Ordering::Relaxed);
        Ok(self.task.await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loaded_cluster_is_migrated_across_an_interruption_and_a_lost_member() -> Result<()> {
    let mut source = Cluster::start(Kind::Real35, 3, &[]).await?;
    let (from, old) = (source.endpoints(), connect(&source.nodes[2].url())?);
    lease(&source, 1, 600, "kept").await?;
    lease(&source, 2, 700, "").await?;
    let (writer, target) = (Writer::start(old.clone()), Managed::new(1, "")?);
    let directory = target.root().join("it.migration");

    assert_eq!(migrate(&target, &from, "--dry-run", 0)?.last("source")["members"], 3);
    ensure!(!directory.exists() && target.processes()?.is_empty());

    let mut following = follow(&target, &from)?;
    await_copied(&following, 10)?;
    migrate(&target, &from, "", 5).context("the work directory is locked")?;
    source.nodes[0].kill();
    await_copied(&following, writer.revision() + 100)?;
    following.kill();

    let refused = migrate(&target, &from, OPEN, 5)?;
    ensure!(refused.has("resumed") && refused.has("verified") && !refused.has("snapshot"));
    ensure_safety!(is_closed(&target).await?, "the new cluster serves before the cut-over");

    // Of these changes, only the new key has a revision.
    writer.stop().await?;
    lease(&source, 3, 800, "late").await?;
    lease(&source, 4, 900, "").await?;
    source.nodes[2].api()?.lease.lease_revoke(LeaseRevokeRequest { id: 2 }).await?;
    let revision = old.revision().await?;
    let opened = migrate(&target, &from, OPEN, 0)?;
    ensure!(!opened.has("snapshot"), "{opened:?}");
    assert_eq!(opened.last("result")["revision"], revision.get());
    assert_eq!(opened.last("result")["leases"], 3);
    let new = connect(&target.urls()[0])?;
    assert_migrated(&old, &new).await?;
    ensure!(old.revision().await? == revision && !directory.join("copy.db").exists());

    // A repeated command restores nothing, and reports writes that the source still accepted.
    new.put("new", "1").await?;
    migrate(&target, &from, OPEN, 0)?;
    old.put("lost", "1").await?;
    assert_eq!(migrate(&target, &from, OPEN, 1)?.last("result")["opened"], true);
    migrate(&target, &from, "--writers-stopped --work-dir other", 5)?;
    assert_eq!(new.get("new").await?.count, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_or_a_new_user_needs_a_new_snapshot_and_another_cluster_is_refused()
-> Result<()> {
    let source = Cluster::start(Kind::Ours, 1, &[]).await?;
    let other = Cluster::start(Kind::Ours, 1, &[]).await?;
    let (from, old) = (source.endpoints(), connect(&source.endpoints())?);
    let target = Managed::new(1, "")?;
    old.put("a", "1").await?;
    // This cluster serves, but is empty.
    target.ended(&["apply"], 0)?;
    migrate(&target, &target.endpoints(), "--dry-run", 5)?;
    migrate(&target, &target.endpoints().replace("127.0.0.1", "localhost"), "--dry-run", 5)?;
    migrate(&target, &format!("{from},{}", other.endpoints()), "--dry-run", 5)?;
    migrate(&target, &from, "--work-dir data", 2)?;
    ensure!(migrate(&target, &from, "--yes", 6)?.has("snapshot"));
    migrate(&target, &other.endpoints(), OPEN, 5)?;

    for value in ["2", "3", "4"] {
        old.put("a", value).await?;
    }
    old.compact(old.revision().await?, true).await?;
    ensure!(migrate(&target, &from, "", 6)?.has("snapshot"));
    ensure!(!migrate(&target, &from, "", 6)?.has("snapshot"));

    ctl::ok(Version::V35, &from, &["role", "add", "reader"])?;
    ensure!(migrate(&target, &from, OPEN, 0)?.has("snapshot"));
    let new = connect(&target.urls()[0])?;
    assert_migrated(&old, &new).await?;
    assert_eq!(new.role_names().await?, ["reader"]);
    Ok(())
}
