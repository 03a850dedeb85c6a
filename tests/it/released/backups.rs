//! Backups and deltas of the releases restore with today's programs: the golden files, and
//! those of a running agent.

use std::{collections::BTreeMap, fs, ops::ControlFlow, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;
use prost::Message as _;
use serde_json::Value;
use wire::mvccpb::KeyValue;

use crate::{
    harness::{
        api::Api,
        ctl,
        hosts::copy_dir,
        http,
        manager::Managed,
        oracle::Version,
        release,
        safety::{ensure_safety, ensure_safety_eq},
        soak, wait,
    },
    node::lease,
};

const SOON: Duration = Duration::from_secs(60);
const KEY: [&str; 2] = ["--offline-key", "backup.key"];

/// The keys of the golden backup (revision 6) and after each revision of its deltas.
const GOLDEN_STATES: [(i64, &str); 6] = [
    (6, "config/colour=red config/size=small orders/1=open orders/2=open sessions/ann=here"),
    (7, "config/colour=green config/size=small orders/1=open orders/2=open sessions/ann=here"),
    (8, "config/colour=green config/size=small orders/2=open sessions/ann=here"),
    (9, "config/colour=green orders/2=paid orders/3=open sessions/ann=here"),
    (10, "config/colour=green orders/2=paid orders/3=open sessions/ann=here sessions/bob=here"),
    (11, "config/colour=blue orders/2=paid orders/3=open sessions/ann=here sessions/bob=here"),
];

/// The suite restores the oldest and the newest backups, and a soak all of them.
fn with_backups() -> impl Iterator<Item = &'static str> {
    release::stable().chain(["e3bad29"]).chain(soak::is_soak().then_some("5c026af"))
}

/// Returns the live keys of a snapshot file as `key=value` words.
fn keys_in(snapshot: &Path) -> Result<String> {
    let mut rows = Vec::new();
    bolt::Reader::open(&RealDisk, snapshot)?.scan(b"key", &mut |row, value| {
        // A revision takes 17 bytes; a tombstone has one more.
        rows.push((row.len() > 17, KeyValue::decode(value)));
        ControlFlow::Continue(())
    })?;
    let mut keys = BTreeMap::new();
    for (is_tombstone, decoded) in rows {
        let KeyValue { key, value, .. } = decoded?;
        let word = format!("{}={}", str::from_utf8(&key)?, str::from_utf8(&value)?);
        keys.insert(key, (!is_tombstone).then_some(word));
    }
    Ok(keys.into_values().flatten().collect::<Vec<_>>().join(" "))
}

fn etcdctl(managed: &Managed, arguments: &[&str]) -> Result<String> {
    ctl::ok(Version::V35, &managed.endpoints(), arguments)
}

/// Returns the keys that a cluster serves as `key=value` words.
fn keys_of(managed: &Managed, options: &[&str]) -> Result<String> {
    let output = etcdctl(managed, &[&["get", "", "--prefix"], options].concat())?;
    let lines: Vec<&str> = output.lines().collect();
    Ok(lines.chunks(2).map(|pair| pair.join("=")).collect::<Vec<_>>().join(" "))
}

/// Returns the granted TTL of each lease, with its keys.
fn leases_of(managed: &Managed, options: &[&str]) -> Result<BTreeMap<u64, String>> {
    let listed = etcdctl(managed, &[&["lease", "list"], options].concat())?;
    let describe = |id| {
        let line = etcdctl(managed, &[&["lease", "timetolive", id, "--keys"], options].concat())?;
        let between = |start: &str, end: &str| {
            let found = line.split_once(start).and_then(|(_, rest)| rest.split_once(end));
            found.map(|(found, _)| found.to_owned()).with_context(|| line.clone())
        };
        Ok((between("TTL(", "s)")?.parse()?, between("keys([", "])")?))
    };
    listed.lines().skip(1).map(describe).collect()
}

fn list(managed: &Managed, options: &[&str]) -> Result<Vec<Value>> {
    let listed = managed.run(&[&["backup", "list", "--output", "json"], options].concat())?;
    serde_json::from_str(&listed.out).with_context(|| format!("{listed:?}"))
}

/// Copies a golden backup directory to `golden`, and its key to `backup.key`.
fn copy_golden(managed: &Managed, commit: &str, directory: &str) -> Result<()> {
    let backups = release::golden(commit, "backups");
    copy_dir(&backups.join(directory), &managed.root().join("golden"))?;
    let key = fs::read(backups.join("backup.key"))?;
    Ok(disk::replace(&RealDisk, &managed.root().join("backup.key"), &key)?)
}

/// Exports each revision of a golden backup directory, then restores it into a new cluster.
fn restore_golden(commit: &str, directory: &str, key_options: &[&str]) -> Result<()> {
    let managed = Managed::new(1, "[auth]\nuser = \"root\"\npassword-file = \"password\"\n")?;
    copy_golden(&managed, commit, directory)?;
    disk::replace(&RealDisk, &managed.root().join("password"), b"root-password")?;

    let listed = list(&managed, &["--from", "golden"])?;
    let [backup] = &listed[..] else { anyhow::bail!("expected one backup: {listed:#?}") };
    let counts = ["revision", "keys", "leases", "reaches_revision"].map(|name| &backup[name]);
    assert_eq!(counts, [6, 5, 2, 11], "{backup:#}");
    ensure!(backup["verified_ms"].is_u64() && backup["damage"].is_null(), "{backup:#}");

    let source = [&["--from", "golden"], key_options].concat();
    for (revision, expected) in GOLDEN_STATES {
        let (file, revision) = (format!("{revision}.db"), revision.to_string());
        let export = ["backup", "export", &file, "--revision", &revision];
        managed.ended(&[&export[..], &source].concat(), 0)?;
        ensure_safety_eq!(keys_in(&managed.root().join(file))?, expected, "revision {revision}");
    }

    managed.ended(&[&["restore", "--confirm", "it"], &source[..]].concat(), 0)?;
    let root = ["--user=root:root-password"];
    ensure_safety_eq!(keys_of(&managed, &root)?, GOLDEN_STATES[5].1);
    // The lease of `sessions/bob` exists only in a delta, the one without keys only in the backup.
    let leases = [(7000, "sessions/bob"), (8000, ""), (9000, "sessions/ann")];
    assert_eq!(leases_of(&managed, &root)?, leases.map(|(ttl, key)| (ttl, key.to_owned())).into());
    assert_eq!(etcdctl(&managed, &["user", "list", root[0]])?, "ann\nroot\n");
    let ann = "--user=ann:ann-password";
    ensure_safety_eq!(etcdctl(&managed, &["get", "config/colour", ann])?, "config/colour\nblue\n");
    let denied = ctl::run(Version::V35, &managed.endpoints(), &["get", "orders/2", ann])?;
    ensure_safety!(denied.code != 0, "a read without permission succeeded: {denied:?}");
    ensure!(denied.err.contains("permission denied"), "{denied:?}");
    Ok(())
}

#[test]
fn the_golden_backup_and_deltas_restore_keys_leases_and_users() -> Result<()> {
    with_backups().try_for_each(|commit| restore_golden(commit, "plain", &[]).context(commit))
}

#[test]
fn the_encrypted_golden_backup_and_deltas_restore_keys_leases_and_users() -> Result<()> {
    with_backups().try_for_each(|commit| restore_golden(commit, "encrypted", &KEY).context(commit))
}

#[test]
fn golden_backups_restore_their_v2_keys() -> Result<()> {
    release::stable()
        .chain(["5c026af"])
        .try_for_each(|commit| restore_v2_keys(commit).context(commit))
}

fn restore_v2_keys(commit: &str) -> Result<()> {
    for (directory, key) in [("v2-stock", &[][..]), ("v2-encrypted", &KEY)] {
        let managed = Managed::new(1, "[defaults.flags]\nenable-v2 = true\n")?;
        copy_golden(&managed, commit, directory)?;
        managed.ended(&[&["restore", "--confirm", "it", "--from", "golden"], key].concat(), 0)?;
        ensure_safety_eq!(keys_of(&managed, &[])?, "v3=value", "{directory}");
        for (key, expected) in [
            ("app/plain", r#""value":"good""#),
            ("app/_hidden", r#""value":"secret""#),
            ("empty", r#""dir":true"#),
        ] {
            let path = format!("/v2/keys/{key}?quorum=true");
            let response = http::request("GET", &managed.urls()[0], &path)?;
            ensure!(response.code < 500, "{response:?}");
            ensure_safety!(response.body.contains(expected), "{directory}: {key}: {response:?}");
        }
    }
    Ok(())
}

/// Waits until the first backup is verified and its deltas reach `revision`.
fn await_recorded(managed: &Managed, revision: i64) -> Result<()> {
    wait::until_blocking(SOON, "the revision is recorded", || {
        let listed = list(managed, &[])?;
        let first = listed.last().context("no backup yet")?;
        let is_recorded = first["verified_ms"].is_u64() && first["reaches_revision"] == revision;
        ensure!(is_recorded, "{listed:#?}");
        Ok::<_, anyhow::Error>(())
    })
}

/// After the upgrade, today's agent extends the same chain of deltas, and either version reads it.
#[tokio::test]
async fn soak_backups_of_a_running_release_restore_before_and_after_its_upgrade() -> Result<()> {
    let released = release::program("etcd-manager")?;
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\ndelta-every = \"1s\"\n")?;
    let run_released = |arguments: &[&str]| {
        let output = managed.run_program(&released, arguments, &[])?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(())
    };
    run_released(&["apply"])?;
    await_recorded(&managed, 1)?;
    let mut api = Api::lazy(&managed.urls()[0])?;
    lease::grant(&api, 1, 9000).await?;
    lease::put(&api, "leased", 1).await?;
    await_recorded(&managed, api.put("writer", "released").await?)?;

    let copy = Managed::new(1, "")?;
    let backups = managed.root().join("backups").display().to_string();
    copy.ended(&["restore", "--confirm", "it", "--from", &backups], 0)?;
    ensure_safety_eq!(keys_of(&copy, &[])?, "leased= writer=released");
    assert_eq!(leases_of(&copy, &[])?, [(9000, "leased".to_owned())].into());

    run_released(&["stop", "--with-agent"])?;
    managed.ended(&["apply"], 0)?;
    let mut api = Api::lazy(&managed.urls()[0])?;
    let revision = api.put("writer", "today").await?;
    await_recorded(&managed, revision)?;
    run_released(&["backup", "export", "latest.db"])?;
    ensure_safety_eq!(keys_in(&managed.root().join("latest.db"))?, "leased= writer=today");
    api.put("writer", "mistake").await?;
    managed.ended(&["restore", "--confirm", "it", "--revision", &revision.to_string()], 0)?;
    ensure_safety_eq!(keys_of(&managed, &[])?, "leased= writer=today");
    assert_eq!(leases_of(&managed, &[])?, [(9000, "leased".to_owned())].into());
    Ok(())
}
