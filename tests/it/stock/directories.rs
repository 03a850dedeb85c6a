//! `etcd-node image`, `inspect` and `restore --for-etcd` on the data directories of real etcd.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    harness::{
        cluster::{Cluster, Node},
        ctl, http,
        oracle::{self, Kind, Version},
        safety::ensure_safety_eq,
        wait,
    },
    node::restore::{flags, inspect, ours, run},
};

const KINDS: [Kind; 5] = [Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37];
const FAST: [&str; 3] = ["--heartbeat-interval=20", "--election-timeout=200", "--snapshot-count=5"];
const BUMP: i64 = 1_000_000;
const ROOT: &str = "--user=root:secret";

fn etcdctl(node: &Node, arguments: &[&str]) -> Result<String> {
    ctl::ok(Version::V35, &node.url(), arguments)
}

fn image(node: &Node, out: &Path) -> Result<Value> {
    let (dir, out) = (node.data_dir().display().to_string(), out.display().to_string());
    let arguments = ["image", "--data-dir", &dir, "--out", &out].map(str::to_owned);
    let made = run(oracle::server(Kind::Ours)?, &arguments)?;
    ensure!(made.code == 0, "{:?}: {made:?}", node.kind);
    Ok(serde_json::from_str(&made.out)?)
}

/// Fills a member and kills it, so that its last writes are only in the WAL. Returns the lease and
/// the revision.
async fn killed(kind: Kind) -> Result<(Cluster, String, i64)> {
    let mut cluster = Cluster::start(kind, 1, &FAST).await?;
    let node = &mut cluster.nodes[0];
    if kind == Kind::Real37 {
        // etcd records its storage version shortly after it starts serving.
        wait::until_blocking(Duration::from_secs(20), "the storage version", || {
            let body = http::request("GET", &node.url(), "/version")?.body;
            ensure!(serde_json::from_str::<Value>(&body)?["storage"] == "3.7.0", "{body}");
            Ok(())
        })?;
    }
    let granted = etcdctl(node, &["lease", "grant", "3600"])?;
    let lease = granted.split_whitespace().nth(1).context("a lease")?.to_owned();
    etcdctl(node, &["put", "leased", "1", "--lease", &lease])?;
    etcdctl(node, &["role", "add", "reader"])?;
    let (mut api, mut revision) = (node.api()?, 0);
    for number in 0..30 {
        revision = api.put(&format!("k{}", number % 20), &number.to_string()).await?;
    }
    node.kill();
    Ok((cluster, lease, revision))
}

/// Restores `file` for each node, with a separate WAL directory, and starts the cluster.
async fn restored(file: &Path, kinds: &[Kind]) -> Result<Cluster> {
    // On a busy machine, short timeouts would make several members change their leader.
    let mut cluster = Cluster::prepare(kinds, if kinds.len() == 1 { &FAST } else { &[] })?;
    for node in &mut cluster.nodes {
        let wal = node.data_dir().with_extension("wal").display().to_string();
        node.set_flag("--wal-dir", &wal);
        // Without this, a member that ignored the directory would start an empty cluster.
        node.set_flag("--initial-cluster-state", "existing");
        let mut arguments = flags(node, &node.data_dir());
        arguments.extend(node.kind.version().map(|it| format!("--for-etcd={}", it.number())));
        arguments.extend([format!("--wal-dir={wal}"), format!("--bump-revision={BUMP}")]);
        arguments.push("--bump-index=2000000000000".to_owned());
        arguments.extend(["--mark-compacted".to_owned(), file.display().to_string()]);
        let done = ours(&arguments)?;
        ensure!(done.code == 0, "{done:?}");
        let mode =
            |path: &str| anyhow::Ok(fs::metadata(node.data_dir().join(path))?.mode() & 0o777);
        assert_eq!((mode("")?, mode("member/snap/db")?), (0o700, 0o600));
        node.start()?;
    }
    cluster.ready().await?;
    Ok(cluster)
}

async fn check_serves(node: &Node, lease: &str, revision: i64) -> Result<()> {
    let mut api = node.api()?;
    let found = api.get("k9").await?;
    ensure_safety_eq!(found.kvs.first().context("k9")?.value, "29", "{:?}", node.kind);
    assert_eq!(found.header.context("a header")?.revision, revision + BUMP, "{:?}", node.kind);
    let keys = etcdctl(node, &["get", "", "--from-key", "--keys-only"])?;
    assert_eq!(keys.split_whitespace().count(), 21, "{keys}");
    ensure!(etcdctl(node, &["lease", "timetolive", lease, "--keys"])?.contains("leased"));
    ensure!(etcdctl(node, &["role", "list"])?.contains("reader"));
    let old = ctl::run(Version::V35, &node.url(), &["get", "k9", &format!("--rev={revision}")])?;
    ensure!(old.err.contains("compacted"), "{:?}: {old:?}", node.kind);
    Ok(())
}

/// Moves the data of a killed member into a new directory for each target.
async fn moves(from: Kind, targets: &[Kind]) -> Result<()> {
    let (old, lease, revision) = killed(from).await?;
    let (source, file) = (&old.nodes[0], old.nodes[0].root().join("image.db"));
    let report = inspect(&source.data_dir())?;
    ensure!(report["kind"] == "go-etcd" && report["start"].is_object(), "{report:#}");
    assert_eq!(report["configurations"][0]["voters"][0], report["member_id"], "{report:#}");
    assert_eq!(image(source, &file)?["revision"], revision, "{from:?}");
    for target in targets {
        let mut new = restored(&file, &[*target]).await?;
        check_serves(&new.nodes[0], &lease, revision).await?;
        let written = new.nodes[0].api()?.put("after", "1").await?;
        new.nodes[0].kill();
        new.nodes[0].start()?;
        new.ready().await?;
        let found = new.nodes[0].api()?.get("after").await?;
        ensure_safety_eq!(found.kvs.first().map(|it| it.mod_revision), Some(written), "{target:?}");
    }
    Ok(())
}

/// Each version is read once and written once, in both directions between versions.
#[tokio::test]
async fn every_version_starts_on_a_directory_built_from_another_r9() -> Result<()> {
    for (from, target) in KINDS.into_iter().zip(KINDS.into_iter().rev()) {
        moves(from, &[target]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_data_moves_between_all_versions() -> Result<()> {
    for from in KINDS {
        moves(from, &KINDS).await?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_members_of_different_programs_start_from_one_image() -> Result<()> {
    let (old, lease, revision) = killed(Kind::Real35).await?;
    let file = old.nodes[0].root().join("image.db");
    image(&old.nodes[0], &file)?;
    for kinds in [
        [Kind::Ours, Kind::Real35, Kind::Ours],
        [Kind::Real33, Kind::Real34, Kind::Real34],
        [Kind::Real35, Kind::Real36, Kind::Real36],
        [Kind::Real36, Kind::Real37, Kind::Real37],
    ] {
        let new = restored(&file, &kinds).await?;
        for node in &new.nodes {
            check_serves(node, &lease, revision).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn etcd_3_7_needs_no_snap_files() -> Result<()> {
    let (old, _, revision) = killed(Kind::Real37).await?;
    let node = &old.nodes[0];
    let before = inspect(&node.data_dir())?;
    for item in fs::read_dir(node.data_dir().join("member/snap"))? {
        let path = item?.path();
        if path.extension().is_some_and(|it| it == "snap") {
            fs::remove_file(path)?;
        }
    }
    let after = inspect(&node.data_dir())?;
    ensure!(after["start"].is_object(), "{after:#}");
    for field in ["start", "last", "configurations"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert_eq!(image(node, &node.root().join("image.db"))?["revision"], revision);
    Ok(())
}

#[tokio::test]
async fn a_snap_file_that_etcd_3_3_had_only_created_is_no_damage() -> Result<()> {
    let (old, _, revision) = killed(Kind::Real33).await?;
    let node = &old.nodes[0];
    let files = fs::read_dir(node.data_dir().join("member/snap"))?.flatten().map(|it| it.path());
    let newest = files.filter(|path| path.extension().is_some_and(|it| it == "snap")).max();
    fs::OpenOptions::new().write(true).open(newest.context("a snapshot")?)?.set_len(0)?;
    let report = inspect(&node.data_dir())?;
    ensure!(report["verdict"] == "intact" && report["start"].is_object(), "{report:#}");
    assert_eq!(image(node, &node.root().join("image.db"))?["revision"], revision);
    Ok(())
}

/// etcd 3.3 saves a change of permissions without its index, so the image applies it again.
#[tokio::test]
async fn writes_after_a_repeated_change_of_permissions_are_kept() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real33, 1, &FAST[..2]).await?;
    let node = &mut cluster.nodes[0];
    let setup = "etcdctl user add root:secret; etcdctl role add reader; etcdctl auth enable";
    ctl::shell(Version::V33, &node.url(), setup)?;
    etcdctl(node, &[ROOT, "put", "before", "1"])?;
    etcdctl(node, &[ROOT, "role", "grant-permission", "reader", "read", "k"])?;
    let database = node.data_dir().join("member/snap/db");
    let saved = node.root().join("saved.db");
    etcdctl(node, &[ROOT, "snapshot", "save", &saved.display().to_string()])?;
    etcdctl(node, &[ROOT, "put", "after", "1"])?;
    node.kill();
    // The database as it was before the last write, as after a crash.
    fs::copy(&saved, &database)?;
    let made = image(node, &node.root().join("image.db"))?;
    assert_eq!(made["revision"], 3, "{made:#}");
    assert_eq!(made["log"]["end"]["access"]["enabled"], true, "{made:#}");
    Ok(())
}
