//! The keys of API v2 in backups, restores, recoveries and migrations.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use serde_json::Value;

use crate::{
    harness::{
        cluster::{Cluster, READY},
        ctl, http,
        manager::{Managed, kill_all, pids},
        oracle::{self, Kind, Version},
        phrases,
        safety::ensure_safety_eq,
        wait,
    },
    node::restore::ours,
};

const BACKUP: &str = "[backup]\nto = \"backups\"\n";
const RESTORE: [&str; 3] = ["restore", "--confirm", "it"];
const VISIBLE: [&str; 4] = ["/app/plain", "/app/ttl", "/empty", "/queue?sorted=true"];
const HIDDEN: &str = "/app/_hidden";

/// A low `snapshot-count` puts some keys into a `.snap` file and leaves others in the log.
fn spec(kind: Kind) -> Result<String> {
    let binary = match kind {
        Kind::Ours => String::new(),
        _ => format!("binary = \"{}\"\n", oracle::server(kind)?.display()),
    };
    Ok(format!("[defaults]\n{binary}flags = {{ enable-v2 = true, snapshot-count = 20 }}\n"))
}

fn v2(method: &str, url: &str, key: &str) -> Result<Value> {
    let answer = http::request(method, url, &format!("/v2/keys{key}"))?;
    ensure!(answer.code < 300, "{method} {key}: {answer:?}");
    Ok(serde_json::from_str::<Value>(&answer.body)?["node"].clone())
}

fn fill(url: &str) -> Result<()> {
    v2("PUT", url, "/app/_hidden?value=secret")?;
    v2("PUT", url, "/app/ttl?value=leased&ttl=3600")?;
    v2("PUT", url, "/empty?dir=true")?;
    for number in 0..25 {
        v2("POST", url, &format!("/queue?value={number}"))?;
    }
    v2("PUT", url, "/app/plain?value=good").map(drop)
}

/// The nodes with their values, indexes and expiry times.
fn nodes(url: &str, keys: &[&str]) -> Result<Vec<Value>> {
    let read = |key: &&str| {
        let separator = if key.contains('?') { '&' } else { '?' };
        let mut node = v2("GET", url, &format!("{key}{separator}quorum=true"))?;
        node.as_object_mut().context("a node")?.remove("ttl");
        Ok(node)
    };
    wait::until_blocking(READY, "the keys are served", || {
        keys.iter().map(read).collect::<Result<Vec<Value>>>()
    })
}

fn all_nodes(url: &str) -> Result<Vec<Value>> {
    nodes(url, &[&VISIBLE[..], &[HIDDEN]].concat())
}

fn backups(managed: &Managed) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&managed.run(&["backup", "list", "--output", "json"])?.out)?)
}

/// Returns a whole second that lies between the calls before and after.
fn moment() -> Result<String> {
    let seconds = |time: SystemTime| base::unix_ms(time) / 1000;
    let at = seconds(SystemClock.wall()) + 1;
    wait::until_blocking(READY, "the moment has passed", || {
        if seconds(SystemClock.wall()) > at { Ok(()) } else { Err("not yet") }
    })?;
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(at);
    Ok(humantime::format_rfc3339_seconds(at).to_string())
}

/// Both backups have the same revision, so only their times tell them apart.
fn restores_an_earlier_moment(kind: Kind, count: usize) -> Result<Managed> {
    let managed = Managed::new(count, &(spec(kind)? + BACKUP))?;
    managed.ended(&["apply"], 0)?;
    let url = managed.urls().remove(0);
    fill(&url)?;
    managed.ended(&["backup", "create"], 0)?;
    assert_eq!(backups(&managed)?[0]["v2_keys"], 31);
    let (before, at) = (all_nodes(&url)?, moment()?);
    let seen = v2("PUT", &url, "/app/plain?value=bad")?["modifiedIndex"].as_u64();
    v2("DELETE", &url, HIDDEN)?;
    managed.ended(&["backup", "create"], 0)?;
    let printed = managed.ended(&[&RESTORE[..], &["--at", &at]].concat(), 0)?;
    ensure!(printed.contains(phrases::restore::V2_AS_OF_BACKUP), "{printed}");
    for url in managed.urls() {
        ensure_safety_eq!(all_nodes(&url)?, before, "{url}");
    }
    let seen = seen.context("an index")?;
    let wait = format!("/v2/keys/app/plain?wait=true&waitIndex={}", seen + 1);
    let missed: Value = serde_json::from_str(&http::request("GET", &url, &wait)?.body)?;
    assert_eq!(missed["errorCode"], 401, "a waiting client must read again");
    ensure!(v2("POST", &url, "/other?value=1")?["modifiedIndex"].as_u64() > Some(seen + 1000));
    Ok(managed)
}

#[test]
fn v2_keys_are_restored_as_of_the_last_backup_before_a_moment() -> Result<()> {
    let managed = restores_an_earlier_moment(Kind::Real33, 1)?;
    let listed = backups(&managed)?;
    let with_keys = listed.iter().find(|it| it["v2_keys"] == 31).context("a backup")?;
    let id = with_keys["id"].as_str().context("an ID")?;
    let printed = managed.ended(&["backup", "export", "--id", id, "state.db"], 0)?;
    ensure!(printed.contains(phrases::backup::ETCDUTL_IGNORES_V2), "{printed}");
    let file = managed.root().join("state.db").display().to_string();
    let to = |name: &str| format!("--data-dir={}", managed.root().join(name).display());
    ctl::save_dir(Version::V35, &["snapshot", "restore", &file, &to("upstream")])?;
    ensure!(
        printed.contains("restore --from-snapshot") && printed.contains("--for-etcd"),
        "{printed}"
    );
    let kept = ours(&[file.clone(), "--for-etcd=3.5".to_owned(), to("kept")])?;
    let found =
        managed.run_program(&oracle::server(Kind::Ours)?, &["v2-keys", &to("kept")], &[])?;
    ensure!(found.out.contains(HIDDEN), "{kept:?} {found:?}");
    for version in ["--for-etcd=3.6", "--etcd-version=3.7"] {
        let refused = ours(&[to("later"), version.to_owned(), file.clone()])?;
        ensure!(refused.code == 1 && refused.err.contains("--discard-v2-keys"), "{refused:?}");
    }
    let plain = managed.root().join("plain.db").display().to_string();
    ctl::ok(Version::V35, &managed.endpoints(), &["snapshot", "save", &plain])?;
    let refused = managed.ended(&["restore", "--dry-run", "--from-snapshot", &plain], 5)?;
    let advised = phrases::restore::advised(&refused)?;
    ensure!(advised.contains(&"--discard-v2-keys"), "{refused}");
    managed.ended(&advised, 0)?;
    let later = Managed::new(
        1,
        &format!("[defaults]\nbinary = \"{}\"\n", oracle::server(Kind::Real36)?.display()),
    )?;
    let restore = [&RESTORE[..], &["--from-snapshot", &file]].concat();
    let refused = later.run(&restore)?;
    ensure!(refused.code != 0 && refused.err.contains("--discard-v2-keys"), "{refused:?}");
    later.ended(&[&restore[..], &["--discard-v2-keys"]].concat(), 0).map(drop)
}

#[test]
fn soak_v2_keys_are_restored_on_every_version() -> Result<()> {
    for kind in [Kind::Real34, Kind::Real35, Kind::Ours] {
        restores_an_earlier_moment(kind, 3).with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

/// Kills the nodes at these positions and deletes their data.
#[expect(clippy::disallowed_methods, reason = "the disks are lost")]
fn lose(managed: &Managed, running: &[i64], positions: &[usize]) -> Result<()> {
    for position in positions {
        let directory = managed.root().join(format!("data/n{}", position + 1));
        // Without its directory the node is not restarted.
        fs::rename(&directory, managed.root().join(format!("lost{position}")))?;
        kill_all(&[(i32::try_from(running[*position])?, String::new())]);
    }
    Ok(())
}

fn recover(managed: &Managed) -> Result<String> {
    wait::until_blocking(READY, "a recovery is possible", || {
        let preview = managed.run(&["recover", "--dry-run", "--output", "json"])?;
        ensure!(serde_json::from_str::<Value>(&preview.out)?["verdict"] == "choose", "{preview:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["recover", "--yes", "--accept-loss", "any"], 0)
}

/// The keys were written after the last backup, so they come from the survivor's files.
#[test]
fn v2_keys_outlive_a_recovery() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Real34)?)?;
    managed.ended(&["apply"], 0)?;
    fill(&managed.urls()[0])?;
    let before = all_nodes(&managed.urls()[0])?;
    lose(&managed, &pids(&managed.status()?)?, &[1, 2])?;
    recover(&managed)?;
    for url in managed.urls() {
        ensure_safety_eq!(all_nodes(&url)?, before, "{url}");
    }
    Ok(())
}

#[test]
fn soak_a_recovery_takes_later_v2_keys_from_a_backup() -> Result<()> {
    let managed = Managed::new(3, &(spec(Kind::Real35)? + BACKUP))?;
    managed.ended(&["apply"], 0)?;
    let url = managed.urls().remove(1);
    v2("PUT", &url, "/app/plain?value=old")?;
    let running = pids(&managed.status()?)?;
    managed.ended(&["stop", "n1"], 0)?;
    fill(&url)?;
    let before = all_nodes(&url)?;
    managed.ended(&["backup", "create"], 0)?;
    lose(&managed, &running, &[1, 2])?;
    recover(&managed)?;
    ensure_safety_eq!(all_nodes(&url)?, before);
    Ok(())
}

fn migrate(target: &Managed, url: &str, data_dir: Option<&Path>) -> Result<String> {
    let mut arguments = vec!["migrate", "--from", url, "--writers-stopped", "--settle", "500ms"];
    let directory = data_dir.map(|it| format!("--from-data-dir={}", it.display()));
    arguments.push(directory.as_deref().unwrap_or("--skip-hidden-v2-keys"));
    target.ended(&arguments, 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_copies_hidden_v2_keys_from_a_data_directory_or_needs_consent() -> Result<()> {
    let source = Cluster::start(Kind::Real33, 1, &[]).await?;
    let (url, data_dir) = (source.nodes[0].url(), source.nodes[0].data_dir());
    fill(&url)?;
    let target = Managed::new(1, &spec(Kind::Real35)?)?;
    let printed = target.ended(&["migrate", "--from", &url, "--writers-stopped"], 5)?;
    ensure!(printed.contains(phrases::restore::HIDDEN_V2_KEYS), "{printed}");
    target.ended(&phrases::restore::advised(&printed)?, 0)?;
    assert_eq!(nodes(&target.urls()[0], &VISIBLE)?, nodes(&url, &VISIBLE)?);
    let complete = Managed::new(1, &spec(Kind::Real35)?)?;
    let foreign = format!("--from-data-dir={}", target.root().join("data/n1").display());
    complete.ended(&["migrate", "--from", &url, "--dry-run", &foreign], 2)?;
    let printed = migrate(&complete, &url, Some(&data_dir))?;
    ensure!(!printed.contains(phrases::restore::HIDDEN_V2_KEYS), "{printed}");
    ensure_safety_eq!(all_nodes(&complete.urls()[0])?, all_nodes(&url)?);
    Ok(())
}

/// A repeated command makes the same final check as the run that opened the new cluster.
#[tokio::test(flavor = "multi_thread")]
async fn migrate_copies_or_reports_v2_writes_after_the_first_copy() -> Result<()> {
    let source = Cluster::start(Kind::Real33, 1, &[]).await?;
    let (url, data_dir) = (source.nodes[0].url(), source.nodes[0].data_dir());
    let target = Managed::new(1, &spec(Kind::Real35)?)?;
    let command = ["migrate", "--from", &url, "--skip-hidden-v2-keys"];
    target.ended(&command, 6)?;
    fill(&url)?;
    migrate(&target, &url, None)?;
    assert_eq!(nodes(&target.urls()[0], &VISIBLE)?, nodes(&url, &VISIBLE)?);
    migrate(&target, &url, Some(&data_dir)).context("a hidden key is not a change")?;

    v2("PUT", &url, "/app/plain?value=late")?;
    let printed = target.ended(&command, 1)?;
    ensure!(
        printed.contains("/app/plain") && printed.contains("etcd-manager destroy"),
        "{printed}"
    );
    target.ended(&["destroy", "--confirm", "it"], 0)?;
    migrate(&target, &url, Some(&data_dir))?;
    ensure_safety_eq!(all_nodes(&target.urls()[0])?, all_nodes(&url)?);

    v2("DELETE", &url, HIDDEN)?;
    let files = format!("--from-data-dir={}", data_dir.display());
    target.ended(&["migrate", "--from", &url, &files], 1).map(drop)
}

/// The by-hand procedure's backups: `etcdctl backup --with-v3` of 3.3, and a copy of the data directory.
#[tokio::test(flavor = "multi_thread")]
async fn soak_v2_keys_are_restored_from_directories() -> Result<()> {
    let mut old = Cluster::start(Kind::Real33, 1, &[]).await?;
    let url = old.nodes[0].url();
    fill(&url)?;
    let values = |url: &str| -> Result<Vec<Value>> {
        let found = nodes(url, &["/app/plain", "/app/ttl", HIDDEN])?;
        Ok(found.iter().map(|node| node["value"].clone()).collect())
    };
    let before = values(&url)?;
    old.nodes[0].stop()?;
    let data = old.nodes[0].data_dir().display().to_string();
    let saved = old.nodes[0].root().join("saved").display().to_string();
    let backup = ["backup", "--with-v3", "--data-dir", &data, "--backup-dir", &saved];
    ctl::save_dir(Version::V33, &backup)?;
    for directory in [data, saved] {
        let new = Managed::new(1, &spec(Kind::Real34)?)?;
        new.ended(&[&RESTORE[..], &["--from-snapshot", &directory]].concat(), 0)?;
        ensure_safety_eq!(values(&new.urls()[0])?, before, "{directory}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_a_backup_without_v3_data_is_restored_only_with_v2_only() -> Result<()> {
    for (from, version, to) in [
        (Kind::Real33, Version::V33, Kind::Ours),
        (Kind::Real34, Version::V34, Kind::Real34),
        (Kind::Real35, Version::V35, Kind::Real35),
    ] {
        let mut old = Cluster::start(from, 1, &["--enable-v2", "--snapshot-count=20"]).await?;
        fill(&old.nodes[0].url())?;
        old.nodes[0].stop()?;
        let data = old.nodes[0].data_dir().display().to_string();
        let saved = old.nodes[0].root().join("saved").display().to_string();
        ctl::save_dir(
            version,
            &["backup", "--with-v3=false", "--data-dir", &data, "--backup-dir", &saved],
        )?;
        let new = Managed::new(1, &(spec(to)? + BACKUP))?;
        let restore = |options: &[&str], code| new.ended(&[&RESTORE[..], options].concat(), code);
        ensure!(restore(&["--from-snapshot", &saved], 2)?.contains("--v2-only"));
        restore(&["--from-snapshot", &data, "--v2-only"], 2)?;
        restore(&["--from-snapshot", &saved, "--v2-only"], 0)?;
        let found = nodes(&new.urls()[0], &["/app/plain", "/app/ttl", HIDDEN])?;
        let values: Vec<Value> = found.iter().map(|node| node["value"].clone()).collect();
        assert_eq!(values, ["good", "leased", "secret"], "{version:?}");
        ctl::ok(Version::V35, &new.endpoints(), &["put", "k", "v"])?;
        new.ended(&["backup", "create"], 0)?;
        assert_eq!(backups(&new)?[0]["v2_keys"], 31);
    }
    Ok(())
}
