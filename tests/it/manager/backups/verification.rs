//! Verification and restore across etcd versions, and verification that cannot run.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::json;

use super::{SOON, list, packed, put, verified_with};
use crate::{
    harness::{
        cluster::Cluster,
        ctl, http,
        manager::Managed,
        mount::SmallDisk,
        oracle::{self, Kind, Version},
        phrases,
        ports::Port,
        safety::{ensure_safety, ensure_safety_eq},
        skip, wait,
    },
    node::restore::restore,
};

const BACKUP: &str = "[backup]\nto = \"backups\"\n";

/// Backs up a stock etcd, then restores its backup through the manager.
fn verifies_and_restores(kind: Kind) -> Result<()> {
    let binary = oracle::server(kind)?;
    let old = Managed::new(1, &format!("[defaults]\nbinary = '{}'\n{BACKUP}", binary.display()))?;
    old.ended(&["apply"], 0)?;
    put(&old, 0..4)?;
    let output = old.ended(&["backup", "create"], 0)?;
    ensure!(output.contains(phrases::backup::SAME_KEYS), "never compacted: {output}");
    // The hash treats a deletion at the compacted revision specially.
    ctl::ok(Version::V35, &old.endpoints(), &["del", "k3"])?;
    ctl::ok(Version::V35, &old.endpoints(), &["compaction", "--physical", "6"])?;
    put(&old, 4..5)?;
    old.ended(&["backup", "create"], 0)?;
    verified_with(&old, 4)?;

    let (new, from) = (Managed::new(1, "")?, old.root().join("backups").display().to_string());
    new.ended(&["restore", "--from", &from, "--confirm", "it"], 0)?;
    let found = ctl::ok(Version::V35, &new.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 4, "{found}");
    Ok(())
}

#[test]
fn backups_of_etcd_3_6_verify_and_restore() -> Result<()> {
    verifies_and_restores(Kind::Real36)
}

#[test]
fn backups_of_etcd_3_7_verify_and_restore() -> Result<()> {
    verifies_and_restores(Kind::Real37)
}

/// Restores a snapshot and the data directory of a stock etcd with `etcd-node restore`.
async fn node_restores(kind: Kind) -> Result<()> {
    let mut old = Cluster::start(kind, 1, &[]).await?;
    let snapshot = old.nodes[0].root().join("snapshot.db");
    old.nodes[0].api()?.put("k", "kept").await?;
    ctl::ok(
        Version::V35,
        &old.endpoints(),
        &["snapshot", "save", &snapshot.display().to_string()],
    )?;
    old.nodes[0].stop()?;
    for source in [snapshot, old.nodes[0].data_dir()] {
        let mut new = Cluster::prepare(&[Kind::Ours], &[])?;
        restore(&source, &new.nodes[0], &new.nodes[0].data_dir())?;
        new.nodes[0].start()?;
        new.ready().await?;
        let found = ctl::ok(Version::V35, &new.endpoints(), &["get", "k"])?;
        ensure_safety!(found.contains("kept"), "{kind:?}, {}: {found}", source.display());
    }
    Ok(())
}

#[tokio::test]
async fn the_node_restores_snapshots_and_data_directories_of_etcd_3_6_and_3_7() -> Result<()> {
    node_restores(Kind::Real36).await?;
    node_restores(Kind::Real37).await
}

#[tokio::test]
async fn the_node_restores_a_snapshot_and_a_data_directory_of_etcd_3_3() -> Result<()> {
    node_restores(Kind::Real33).await
}

#[test]
fn backups_marked_as_damaged_without_evidence_are_verified_again() -> Result<()> {
    let managed = Managed::new(1, BACKUP)?;
    managed.ended(&["apply"], 0)?;
    for number in 0..3 {
        put(&managed, number..number + 1)?;
        managed.ended(&["backup", "create"], 0)?;
    }
    managed.ended(&["stop", "--with-agent"], 0)?;
    let faults = [(1, "its hash of the keys is 1"), (2, "the copy does not serve: its node ended")];
    let with_keys = |keys: u64| -> Result<_> {
        list(&managed)?.into_iter().find(|it| it["keys"] == keys).context("a backup")
    };
    for (keys, fault) in faults {
        let path = packed(&with_keys(keys)?).with_extension("").with_extension("verified.json");
        let mark = json!({ "schema": 1, "at_ms": 1, "fault": fault });
        disk::replace_checked(&RealDisk, &path, mark.to_string().as_bytes())?;
    }
    let marked = with_keys(2)?;
    ensure!(marked["damage"].is_null() && marked["verified_ms"].is_null(), "{marked:#}");
    managed.ended(&["apply"], 0)?;
    wait::until_blocking(SOON, "the backup is verified again", || {
        with_keys(2)?["verified_ms"].as_u64().context("not verified")
    })?;
    assert_eq!(with_keys(1)?["damage"], faults[0].1);
    Ok(())
}

#[test]
fn verification_that_cannot_run_is_reported_and_marks_no_damage() -> Result<()> {
    let port = Port::take()?;
    let metrics = format!("[agent]\nmetrics = '127.0.0.1:{}'\n", port.number());
    let managed = Managed::new(1, &metrics)?;
    managed.ended(&["apply"], 0)?;
    // The test member cannot open its log.
    let obstacle = managed.root().join("data/agent/backup.log");
    fs::create_dir_all(&obstacle)?;
    managed.write_spec(&format!("{metrics}{BACKUP}"))?;
    managed.ended(&["apply"], 0)?;
    wait::until_blocking(SOON, "the failure is reported", || {
        let warnings = managed.status()?["warnings"].to_string();
        ensure!(warnings.contains(phrases::backup::CANNOT_VERIFY), "{warnings}");
        let page = http::request("GET", &port.url(), "/metrics")?.body;
        let is_set = |line: &str| line.contains("backup_unverifiable") && line.ends_with(" 1");
        ensure!(page.lines().any(is_set), "{page}");
        anyhow::Ok(())
    })?;
    let events = managed.ended(&["events"], 0)?;
    ensure!(events.contains(phrases::backup::NOT_VERIFIED), "{events}");
    ensure!(list(&managed)?.iter().all(|it| it["damage"].is_null()));
    fs::remove_dir(obstacle)?;
    managed.ended(&["backup", "verify"], 0)?;
    ensure!(managed.status()?["backup"]["failure"].is_null());
    Ok(())
}

/// Files in an overlay whose layers are on two file systems have another device number than its directories.
#[test]
fn verification_works_in_a_scratch_directory_that_is_a_link_into_an_overlay() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, &format!("{BACKUP}scratch = 'link'\n"))?;
    let at = |name: &str| managed.root().join(name);
    let _layers = [SmallDisk::mount(&at("lower"), "1m")?, SmallDisk::mount(&at("upper"), "1g")?];
    for directory in ["upper/files", "upper/work", "merged"] {
        fs::create_dir_all(at(directory))?;
    }
    let root = managed.root().display();
    let options = format!(
        "lowerdir={root}/lower,upperdir={root}/upper/files,workdir={root}/upper/work,xino=off"
    );
    mount(Some("overlay"), &at("merged"), Some("overlay"), MsFlags::empty(), Some(&*options))
        .map_err(|error| skip::unavailable(format!("cannot mount an overlay: {error}")))?;
    let verified = symlink(Path::new("merged"), at("link"))
        .context("create a link")
        .and_then(|()| managed.ended(&["apply"], 0))
        .and_then(|_| managed.ended(&["backup", "create"], 0))
        .and_then(|_| list(&managed));
    umount2(&at("merged"), MntFlags::MNT_DETACH)?;
    let backups = verified?;
    ensure!(backups.iter().any(|backup| backup["verified_ms"].is_u64()), "{backups:#?}");
    Ok(())
}

#[test]
fn a_directory_with_a_bind_mount_in_it_is_not_purged() -> Result<()> {
    skip::unless_root()?;
    let root = tempfile::tempdir()?;
    let (live, inside) = (root.path().join("live"), root.path().join("archive/n1/wal"));
    fs::create_dir_all(live.join("kept"))?;
    fs::create_dir_all(&inside)?;
    mount(Some(&live), &inside, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    let purged = disk::purge(&root.path().join("archive"), "n1");
    umount2(&inside, MntFlags::MNT_DETACH)?;
    ensure!(purged.is_err() && live.join("kept").exists());
    Ok(())
}

#[test]
fn soak_a_scheduled_backup_that_a_manual_one_overtakes_is_verified() -> Result<()> {
    let managed = Managed::new(1, &format!("{BACKUP}every = '5s'\nkeep-last = 100\n"))?;
    managed.ended(&["apply"], 0)?;
    for round in 0..4 {
        let before = managed.status()?["backup"]["id"].take();
        // The schedule verifies its backup only in its next round.
        let scheduled = wait::until_blocking(SOON, "a scheduled backup", || {
            let id = managed.status()?["backup"]["id"].take();
            ensure!(id != before);
            Ok(id)
        })?;
        put(&managed, round..round + 1)?;
        managed.ended(&["backup", "create"], 0)?;
        wait::until_blocking(SOON, "it is verified", || {
            let all = list(&managed)?;
            let is_verified =
                all.iter().any(|it| it["id"] == scheduled && it["verified_ms"].is_u64());
            ensure!(is_verified, "{all:#?}");
            Ok(())
        })?;
    }
    Ok(())
}
