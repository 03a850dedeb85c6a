//! Restores from compressed snapshots, and from database files copied out of a data directory.

use std::fs;

use anyhow::{Result, ensure};
use disk::RealDisk;

use crate::{
    harness::{
        cluster::Cluster,
        ctl,
        manager::Managed,
        oracle::{Kind, Version},
        phrases,
        safety::ensure_safety,
    },
    node::restore::{inspect, ours, run},
};

#[tokio::test]
async fn packed_snapshots_and_copied_databases_are_restored() -> Result<()> {
    let (mut old, managed) = (Cluster::start(Kind::Real35, 1, &[]).await?, Managed::new(1, "")?);
    let path = |name: &str| managed.root().join(name).display().to_string();
    old.nodes[0].api()?.put("k", "in the snapshot").await?;
    ctl::ok(Version::V35, &old.endpoints(), &["snapshot", "save", &path("plain")])?;
    old.nodes[0].api()?.put("k", "in the copy").await?;
    old.nodes[0].stop()?;
    fs::copy(old.nodes[0].data_dir().join("member/snap/db"), path("copied"))?;
    disk::replace(&RealDisk, path("short").as_ref(), &fs::read(path("plain"))?[..12_288])?;
    for name in ["plain", "copied"] {
        let pack = format!("cd {} && tar -czf {name}-packed {name}", path(""));
        ensure!(run("/bin/sh".into(), &["-c".to_owned(), pack])?.code == 0);
    }

    for (file, advice) in [
        ("copied", phrases::restore::ADD_SKIP_HASH_CHECK),
        ("copied-packed", phrases::restore::ADD_SKIP_HASH_CHECK),
        ("short", phrases::restore::TRUNCATED),
    ] {
        let output = managed.ended(&["restore", "--dry-run", "--from-snapshot", file], 2)?;
        ensure!(output.contains(advice), "{output}");
        let output = ours(&[path(file), format!("--data-dir={}", path("node"))])?;

        ensure!(output.code == 1 && output.err.contains(advice), "{output:?}");
        ensure!(!managed.root().join("node").exists());
    }
    managed.ended(&["restore", "--dry-run", "--from-snapshot", "short", "--skip-hash-check"], 2)?;
    let job = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/testdata/c9e29d8/backups/job");
    for own in [job, &format!("{job}/etcd-2b2a51df/20270104T111921Z-e2-r22.db.zst.age")] {
        let output = managed.ended(&["restore", "--dry-run", "--from-snapshot", own], 2)?;
        ensure!(output.contains("--from DIR"), "{output}");
    }
    let output = ours(&[path("plain-packed"), format!("--data-dir={}", path("node"))])?;
    ensure!(output.code == 0 && fs::read_dir(path("node"))?.count() == 1, "{output:?}");
    assert_eq!(inspect(path("node").as_ref())?["backend"]["revision"], 2);
    for (source, value) in [
        (&["plain-packed"][..], "in the snapshot"),
        (&["copied", "--skip-hash-check"], "in the copy"),
    ] {
        managed.ended(&[&["restore", "--confirm", "it", "--from-snapshot"], source].concat(), 0)?;
        let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k"])?;
        ensure_safety!(found.contains(value), "{found}");
    }
    let mut left = fs::read_dir(path("data"))?.flatten();
    ensure!(!left.any(|it| it.file_name().to_string_lossy().starts_with("restore-")));
    Ok(())
}
