//! Backups of a single-host cluster: scheduling, verification, restore, and the errors for damaged
//! files and unusable directories.

mod archives;
mod drill;
mod encrypted;
mod identity;
mod kit;
mod levels;
mod load;
mod new;
mod object_stores;
mod real_stores;
mod small_disk;
mod snapshot_files;
mod verification;

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use disk::Disk as _;
use serde_json::Value;

use crate::harness::{
    ctl, documents,
    manager::{Managed, kill_all, pids_or_null},
    mount::SmallDisk,
    oracle::{self, Kind, Version},
    phrases,
    safety::{ensure_safety, ensure_safety_eq},
    skip, wait,
};

const SOON: Duration = Duration::from_secs(60);

fn list(managed: &Managed) -> Result<Vec<Value>> {
    documents::rows(&managed.run(&["backup", "list", "--output", "json"])?, 0)
}

/// Waits until the newest backup is verified and has `keys` keys.
fn verified_with(managed: &Managed, keys: u64) -> Result<Value> {
    wait::until_blocking(SOON, "a verified backup", || {
        let newest = list(managed)?.into_iter().next().context("a backup")?;
        ensure!(newest["keys"] == keys && newest["verified_ms"].is_u64(), "{newest:#}");
        Ok::<_, anyhow::Error>(newest)
    })
}

fn put(managed: &Managed, range: std::ops::Range<u32>) -> Result<()> {
    for number in range {
        ctl::ok(Version::V35, &managed.urls()[0], &["put", &format!("k{number}"), "kept"])?;
    }
    Ok(())
}

fn packed(backup: &Value) -> PathBuf {
    let part = |name: &str| backup[name].as_str().unwrap_or_default();
    PathBuf::from(part("folder")).join(format!("{}.db.zst", part("id")))
}

/// Flips a bit in the middle of the backup's file.
fn damage(backup: &Value) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(packed(backup))?;
    let (at, mut byte) = (file.metadata()?.len() / 2, [0]);
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1], at)?;
    Ok(())
}

/// Checks that backups are taken, verified and pruned automatically.
fn are_taken_automatically(kind: Kind) -> Result<()> {
    let keep = "keep-last = 2\nkeep-hourly = 0\nkeep-daily = 0\nkeep-weekly = 0\nkeep-monthly = 0\nkeep-deltas = \"1s\"";
    let binary = oracle::server(kind)?;
    let managed = Managed::new(
        3,
        &format!(
            "[defaults]\nbinary = \"{}\"\n[backup]\nto = \"backups\"\nevery = \"2s\"\n{keep}\n",
            binary.display()
        ),
    )?;
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..5)?;
    let leased = ctl::ok(Version::V35, &managed.urls()[0], &["lease", "grant", "9000"])?;
    let lease = leased.split_whitespace().nth(1).context("a lease")?.to_owned();
    ctl::ok(Version::V35, &managed.urls()[0], &["put", "leased", "x", "--lease", &lease])?;
    // A compaction before the recorder has started would be a gap, and so a warning.
    crate::manager::deltas::await_recorded(&managed)?;
    ctl::ok(Version::V35, &managed.urls()[0], &["compaction", "4"])?;
    let first = verified_with(&managed, 6)?;
    assert_eq!((&first["leases"], &first["epoch"]), (&1.into(), &1.into()), "{first:#}");
    put(&managed, 5..9)?;
    let last = verified_with(&managed, 10)?;
    ensure!(last["id"] != first["id"]);
    wait::until_blocking(SOON, "older backups are pruned", || {
        let all = list(&managed)?;
        ensure!(all.len() <= 3 && !all.iter().any(|it| it["id"] == first["id"]), "{all:#?}");
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["restore", "--dry-run", "--revision", &last["revision"].to_string()], 0)?;
    let status = managed.status()?;
    ensure!(status["backup"]["verified"].is_string(), "{:#}", status["backup"]);
    assert_eq!(status["warnings"], serde_json::json!([]));
    Ok(())
}

#[test]
fn the_loss_of_one_of_two_directories_is_reported_before_the_next_write() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = [\"one\", \"two\"]\n")?;
    managed.ended(&["apply"], 0)?;
    let backup = verified_with(&managed, 0)?;
    let await_problem = |expected: bool| {
        wait::until_blocking(SOON, "status follows the directory", || {
            let problems = managed.status()?["problems"].to_string();
            ensure!(problems.contains("backup-task-failing") == expected, "{problems}");
            Ok::<_, anyhow::Error>(())
        })
    };
    crate::manager::deltas::await_recorded(&managed)?;
    await_problem(false)?;
    let dir = PathBuf::from(backup["folder"].as_str().context("a directory")?);
    let (disk, hidden) = (disk::RealDisk, dir.with_extension("hidden"));
    disk.rename(&dir, &hidden)?;
    await_problem(true)?;
    disk.rename(&hidden, &dir)?;
    await_problem(false)
}

#[test]
fn backups_of_etcd_node_are_taken_and_verified_automatically() -> Result<()> {
    are_taken_automatically(Kind::Ours)
}

#[test]
fn backups_of_stock_etcd_are_taken_and_verified_automatically() -> Result<()> {
    are_taken_automatically(Kind::Real34)?;
    are_taken_automatically(Kind::Real35)
}

#[test]
fn cluster_that_lost_all_data_is_restored_and_backed_up_again() -> Result<()> {
    let managed = Managed::new(3, "[backup]\nto = \"backups\"\n")?;
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..20)?;
    managed.ended(&["backup", "create"], 0)?;
    assert_eq!(list(&managed)?[0]["revision"], 21);
    let newest = verified_with(&managed, 20)?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    for node in ["n1", "n2", "n3"] {
        let data = managed.root().join("data").join(node);
        #[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
        fs::remove_dir_all(data)?;
    }
    // Export needs neither an agent nor a spec.
    let from = managed.root().join("backups").display().to_string();
    managed.ended(&["backup", "export", "out.db", "--from", &from], 0)?;
    let output = managed.ended(&["backup", "export", "out.db"], 1)?;
    ensure!(output.contains(phrases::backup::EXPORT_EXISTS), "{output}");
    let output = managed.ended(&["backup", "export", "other.db", "--id", "2031"], 2)?;
    ensure!(output.contains(&phrases::backup::no_such_backup(2031)), "{output}");
    let begin = ["recover", "--yes", "--accept-loss", "any", "--from-snapshot", "out.db"];
    managed.ended(&begin, 0)?;
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 20, "{found}");
    // The new epoch gets its own backup immediately.
    let next = wait::until_blocking(SOON, "the next backup", || {
        let next = list(&managed)?.into_iter().next().context("a backup")?;
        ensure!(next["epoch"] == 2, "{next:#}");
        Ok::<_, anyhow::Error>(next)
    })?;
    assert_eq!((&next["keys"], &next["uuid"]), (&20.into(), &newest["uuid"]), "{next:#}");
    // A plain snapshot can replace a running cluster, just like a backup.
    put(&managed, 20..25)?;
    managed.ended(&["restore", "--from-snapshot", "out.db", "--confirm", "it"], 0)?;
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 20, "{found}");
    ensure!(managed.root().join("out.db").exists(), "the operator's file must be kept");
    Ok(())
}

/// Restores a running cluster, and restores again after all data is lost.
#[test]
fn one_command_restores_a_cluster_from_a_backup() -> Result<()> {
    let managed = Managed::new(3, "[backup]\nto = \"backups\"\n")?;
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..20)?;
    let leased = ctl::ok(Version::V35, &managed.urls()[0], &["lease", "grant", "9000"])?;
    let lease = leased.split_whitespace().nth(1).context("a lease")?.to_owned();
    ctl::ok(Version::V35, &managed.urls()[0], &["put", "leased", "x", "--lease", &lease])?;
    managed.ended(&["backup", "create"], 0)?;
    let kept = verified_with(&managed, 21)?;
    ctl::ok(Version::V35, &managed.urls()[0], &["del", "k", "--prefix"])?;
    ctl::ok(Version::V35, &managed.urls()[0], &["put", "since", "then"])?;
    let pids = || anyhow::Ok(pids_or_null(&managed.status()?));
    let before = pids()?;
    wait::until_blocking(SOON, "the possible data loss is reported", || {
        let output = managed.ended(&["restore", "--dry-run", "--revision", "22"], 0)?;
        ensure!(output.contains(&phrases::restore::contents(22, 1)), "{output}");
        ensure!(output.contains(phrases::restore::POSSIBLE), "{output}");
        ensure!(output.contains(phrases::restore::BACKUP_NOT_CHECKED), "{output}");
        Ok::<_, anyhow::Error>(())
    })?;
    let id = kept["id"].as_str().context("a name")?;
    for arguments in [["--id", id], ["--revision", "22"]] {
        let output = managed.ended(&[&["restore", "--dry-run"][..], &arguments].concat(), 0)?;
        ensure!(output.contains(id), "{arguments:?}: {output}");
    }
    managed.ended(&["restore", "--id", id], 5)?;
    managed.ended(&["restore", "--id", id, "--confirm", "other"], 5)?;
    let output = managed.ended(&["restore", "--confirm", "it"], 2)?;
    ensure!(output.contains(phrases::restore::ALREADY_LATEST), "{output}");
    rejects_unknown_restore_points(&managed)?;
    assert_eq!(pids()?, before, "nothing was touched");
    for round in 0..2 {
        if round == 0 {
            managed.ended(&["restore", "--confirm", "it", "--id", id], 0)?;
        } else {
            recovered_without_a_log(&managed)?;
        }
        let keys =
            ctl::ok(Version::V35, &managed.endpoints(), &["get", "", "--prefix", "--keys-only"])?;
        assert_eq!((keys.matches('k').count(), keys.contains("since")), (20, false), "{keys}");
        let leases = ctl::ok(
            Version::V35,
            &managed.endpoints(),
            &["lease", "timetolive", &lease, "--keys"],
        )?;
        ensure!(leases.contains("leased"), "{leases}");
        let put = ctl::ok(Version::V35, &managed.endpoints(), &["put", "x", "y", "-w", "json"])?;
        let put: Value = serde_json::from_str(&put)?;
        let revision = put["header"]["revision"].as_i64().context("a revision")?;
        ensure!(revision > 1_000_000_000, "no client sees a revision twice: {revision}");
        let scratch = fs::read_dir(managed.root().join("backups/scratch"))?;
        let left = |name: &str| name.starts_with("restore-");
        ensure!(!scratch.flatten().any(|it| it.file_name().to_str().is_some_and(left)));
        if round == 0 {
            ensure_archived(&managed, &["n1", "n3"])?;
            wait::until_blocking(SOON, "the new cluster generation has a backup", || {
                let status = managed.status()?;
                let verified = status["backup"]["verified"].as_str().context("none")?;
                ensure!(verified.contains("-e2-"), "{verified}");
                Ok::<_, anyhow::Error>(())
            })?;
            managed.ended(&["stop"], 0)?;
            for node in ["n1", "n2", "n3"] {
                #[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
                fs::remove_dir_all(managed.root().join("data").join(node))?;
            }
        }
    }
    let listed = list(&managed)?;
    ensure!(listed.iter().any(|it| it["id"] == kept["id"]), "{listed:#?}");
    restored_elsewhere(&managed, id)
}

fn ensure_archived(managed: &Managed, nodes: &[&str]) -> Result<()> {
    let archives = documents::rows(&managed.run(&["archives", "list", "--output", "json"])?, 0)?;
    ensure!(nodes.iter().all(|node| documents::has_archive(&archives, node)), "R4: {archives:#?}");
    Ok(())
}

fn recovered_without_a_log(managed: &Managed) -> Result<()> {
    let output = managed.ended(&["recover", "--dry-run"], 0)?;
    ensure!(
        output.contains(phrases::recovery::NO_USABLE_DATA) && output.contains("revision "),
        "{output}"
    );
    ensure!(output.contains(phrases::recovery::WOULD_RESTORE_BACKUP), "{output}");
    let json = managed.run(&["recover", "--dry-run", "--output", "json"])?;
    ensure!(json.code == 5 && json.err.contains(phrases::recovery::NO_USABLE_DATA), "{json:?}");
    // An agent given by `--agent` may not be the one whose backups are here.
    let socket = managed.root().join("data/agent/agent.sock").display().to_string();
    let output =
        managed.ended(&["recover", "--yes", "--accept-loss", "any", "--agent", &socket], 5)?;
    ensure!(output.contains("etcd-manager restore"), "{output}");
    managed.ended(&["recover", "--yes", "--accept-loss", "any"], 0)?;
    Ok(())
}

fn rejects_unknown_restore_points(managed: &Managed) -> Result<()> {
    for (which, word) in [
        (["--revision", "0"], phrases::restore::REVISION_TOO_OLD),
        (["--revision", "999"], &phrases::restore::last_revision_of_epoch(1)),
        (["--at", "2020-01-01 00:00:00"], phrases::restore::TIME_TOO_OLD),
        (["--at", "2999-01-01 00:00"], phrases::restore::TIME_IN_FUTURE),
    ] {
        let output = managed.ended(&[&["restore", "--confirm", "it"][..], &which].concat(), 2)?;
        ensure!(output.contains(word), "{which:?}: {output}");
    }
    Ok(())
}

/// Restores the backup into a new cluster, using only the backup directory.
fn restored_elsewhere(managed: &Managed, id: &str) -> Result<()> {
    let other = Managed::new(1, "")?;
    let from = managed.root().join("backups").display().to_string();
    other.ended(&["restore", "--from", &from, "--id", id, "--confirm", "it"], 0)?;
    let found = ctl::ok(Version::V35, &other.endpoints(), &["get", "k", "--prefix"])?;
    ensure_safety_eq!(found.matches("kept").count(), 20, "{found}");
    Ok(())
}

#[test]
fn damaged_backup_is_reported_and_never_used() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = [\"one\", \"two\"]\n")?;
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..50)?;
    managed.ended(&["backup", "create"], 0)?;
    verified_with(&managed, 50)?;
    let copies: Vec<Value> = list(&managed)?.into_iter().filter(|it| it["keys"] == 50).collect();
    assert_eq!(copies.len(), 2, "{copies:#?}");
    damage(&copies[0])?;
    managed.ended(&["backup", "verify"], 0)?;
    assert_eq!(fs::read(packed(&copies[0]))?, fs::read(packed(&copies[1]))?, "it was refilled");

    managed.ended(&["stop", "--with-agent"], 0)?;
    damage(&copies[0])?;
    let id = copies[1]["id"].as_str().context("a name")?;
    let output = managed.ended(&["backup", "export", "out.db", "--id", id], 0)?;
    ensure!(
        output.contains(phrases::backup::USED_OTHER_FILES) && output.contains("one/it-"),
        "{output}"
    );
    damage(&copies[1])?;
    let output = managed.ended(&["backup", "export", "none.db", "--id", id], 1)?;
    ensure!(
        output.contains(phrases::backup::DAMAGED) && !managed.root().join("none.db").exists(),
        "{output}"
    );
    let is_damaged = |row: &Value| row["id"] == id && row["damage"].is_string();
    let read = managed.run(&["backup", "list", "--read-data", "--output", "json"])?;
    assert_eq!(documents::rows(&read, 1)?.into_iter().filter(is_damaged).count(), 2, "{read:?}");

    managed.ended(&["apply"], 0)?;
    let output = managed.ended(&["backup", "verify", "--id", id], 1)?;
    ensure!(
        output.contains("one/it-") && output.contains(phrases::backup::UNRESTORABLE),
        "{output}"
    );
    let warned = managed.status()?["warnings"].to_string();
    ensure!(warned.contains(phrases::backup::UNRESTORABLE), "{warned}");
    ensure!(list(&managed)?.iter().any(is_damaged), "the damage must be recorded");
    OpenOptions::new().write(true).open(packed(&copies[0]))?.set_len(100)?;
    let shown = managed.ended(&["backup", "list"], 0)?;
    ensure!(shown.contains(&phrases::backup::wrong_size(100)), "{shown}");
    Ok(())
}

#[test]
fn prune_follows_the_applied_retention_with_and_without_an_agent() -> Result<()> {
    // With deltas, a scheduled backup that precedes the manual one would be kept as their base.
    let times = "[backup]\nto = \"backups\"\nevery = \"1s\"\ndeltas = false\n";
    let managed = Managed::new(1, &format!("{times}verify = false\nkeep-last = 9\n"))?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "create"], 0)?;
    wait::until_blocking(SOON, "several backups", || {
        put(&managed, 0..1)?;
        ensure!(list(&managed)?.len() > 4);
        Ok::<_, anyhow::Error>(())
    })?;
    let times = times.replace("1s", "24h");
    managed.write_spec(&format!("{times}verify = false\nkeep-last = 50\n"))?;
    managed.ended(&["apply"], 0)?;
    let ids = || anyhow::Ok(Vec::from_iter(list(&managed)?.iter().map(|it| it["id"].clone())));
    let before = ids()?;
    let none =
        "keep-last = 1\nkeep-hourly = 0\nkeep-daily = 0\nkeep-weekly = 0\nkeep-monthly = 0\n";
    managed.write_spec(&format!("{times}verify = false\n{none}"))?;
    let preview = managed.ended(&["backup", "prune", "--dry-run"], 0)?;
    let marked = preview.matches(phrases::backup::DELETED_ONCE_APPLIED).count();
    ensure!(marked >= before.len() - 2, "all but the latest and the manual one: {preview}");
    let prune_keeps_all = || {
        let output = managed.ended(&["backup", "prune"], 0)?;
        let after = ids()?;
        ensure_safety!(before.iter().all(|id| after.contains(id)), "{output}");
        ensure!(output.contains(phrases::backup::RETENTION_DIFFERS), "{output}");
        anyhow::Ok(())
    };
    prune_keeps_all()?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    prune_keeps_all()?;

    // The files return after the agent has pruned them by the shorter retention.
    let dir = PathBuf::from(list(&managed)?[0]["folder"].as_str().context("a directory")?);
    let paths = fs::read_dir(dir)?.flatten().map(|it| it.path()).filter(|it| it.is_file());
    let files = paths.map(|it| Ok((fs::read(&it)?, it))).collect::<Result<Vec<_>>>()?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["backup", "prune"], 0)?;
    let kept = ids()?;
    ensure!(kept.len() <= 2, "the latest backup and the manual one: {kept:?}");
    managed.ended(&["stop", "--with-agent"], 0)?;
    files.iter().try_for_each(|(content, path)| disk::replace(&disk::RealDisk, path, content))?;
    let output = managed.ended(&["backup", "prune", "--dry-run"], 0)?;
    ensure!(output.contains(phrases::backup::PRUNED_BY_RETENTION), "{output}");
    ensure!(ids()?.len() >= before.len(), "a dry run must not change the backups");
    let output = managed.ended(&["backup", "prune"], 0)?;
    ensure!(output.contains(phrases::backup::KEPT_AS_MANUAL), "{output}");
    assert_eq!(ids()?, kept);
    Ok(())
}

#[test]
fn a_full_or_unwritable_directory_is_reported_and_others_get_the_backup() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "[backup]\nto = [\"backups\", \"small\"]\n")?;
    let small = SmallDisk::mount(&managed.root().join("small"), "64m")?;
    managed.ended(&["apply"], 0)?;
    let output = managed.ended(&["backup", "create"], 1)?;
    ensure!(
        output.contains(phrases::backup::CREATED_WITH_ERRORS) && output.contains("small/it-"),
        "{output}"
    );
    ensure!(output.contains(&phrases::backup::reserve("256.0 MiB")), "{output}");
    let warned = managed.status()?["warnings"].to_string();
    ensure!(warned.contains(phrases::backup::WITH_ERRORS), "{warned}");
    ensure!(list(&managed)?.iter().all(|it| it["damage"].is_null()));
    drop(small);
    managed.ended(&["backup", "create"], 0)?;
    wait::until_blocking(SOON, "a later success clears the warning", || {
        let warnings = &managed.status()?["warnings"];
        ensure!(*warnings == serde_json::json!([]), "{warnings}");
        Ok(())
    })?;
    // Without the directory, a scheduled backup fails and a restore does not start.
    managed.write_spec("[backup]\nto = \"backups\"\nevery = \"1s\"\n")?;
    managed.ended(&["apply"], 0)?;
    #[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
    fs::rename(managed.root().join("backups"), managed.root().join("away"))?;
    wait::until_blocking(SOON, "a warning", || {
        let warned = managed.status()?["warnings"].to_string();
        ensure!(
            warned.contains(phrases::backup::FAILED)
                && warned.contains(phrases::backup::DIRECTORY_GONE),
            "{warned}"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    let output = managed.ended(&["restore", "--from", "away", "--confirm", "it"], 5)?;
    ensure!(output.contains(phrases::restore::USE_NO_BACKUP), "{output}");
    // A spec with an unusable directory is rejected before any change.
    managed.write_spec("[backup]\nto = \"cluster.toml/backups\"\n")?;
    for command in ["plan", "apply"] {
        let output = managed.ended(&[command], 5)?;
        ensure!(
            output.contains("[backup]: ")
                && output.contains(&phrases::backup::not_a_directory("cluster.toml")),
            "{command}: {output}"
        );
    }
    // So is a new directory that would get the Secrets of Kubernetes unencrypted.
    managed.write_spec("[backup]\nto = [\"backups\", \"nas\"]\n")?;
    managed.ended(&["plan"], 0)?;
    managed.ended(&["ctl", "put", "/registry/namespaces/kube-system", "x"], 0)?;
    managed.ended(&["apply", "--yes"], 5)?;
    managed.write_spec("[backup]\nto = [\"backups\", \"nas\"]\nencryption = \"none\"\n")?;
    managed.ended(&["plan"], 0).map(drop)
}

#[test]
fn backups_survive_a_killed_sender_or_receiver() -> Result<()> {
    // Each backup takes at least two seconds.
    let slow = "[backup]\nto = \"backups\"\nevery = \"1s\"\nmax-bytes-per-second = 65536\n";
    let managed = Managed::new(3, &format!("[supervise]\nbackoff-min = \"100ms\"\n{slow}"))?;
    managed.ended(&["apply"], 0)?;
    let value = "x".repeat(2000);
    for number in 0..100 {
        ctl::ok(Version::V35, &managed.urls()[0], &["put", &format!("k{number}"), &value])?;
    }
    let log = managed.root().join("data/agent/agent.log");
    let sends = |text: &str| text.matches(phrases::backup::RECEIVING_FROM).count();
    let started = || {
        let before = sends(&fs::read_to_string(&log)?);
        wait::until_blocking(SOON, "a backup is in progress", || {
            let text = fs::read_to_string(&log)?;
            ensure!(sends(&text) > before, "{text}");
            let last = text.lines().rfind(|line| line.contains(phrases::backup::RECEIVING_FROM));
            let word = last.and_then(|line| {
                line.split(phrases::backup::RECEIVING_FROM).nth(1)?.split(':').next()
            });
            word.map(str::to_owned).context("a node")
        })
    };
    let node = started()?;
    let pid = managed.status()?["members"]
        .as_array()
        .and_then(|all| all.iter().find(|member| member["name"] == *node)?["pid"].as_i64());
    kill_all(&[(i32::try_from(pid.context("its pid")?)?, String::new())]);
    verified_with(&managed, 100)?;
    started()?;
    let agents: Vec<_> =
        managed.processes()?.into_iter().filter(|(_, line)| line.contains(" agent ")).collect();
    kill_all(&agents);
    let before = list(&managed)?;
    managed.ended(&["apply"], 0)?;
    wait::until_blocking(SOON, "the next agent resumes the work", || {
        let newest = list(&managed)?.into_iter().next().context("a backup")?;
        ensure!(newest["id"] != before[0]["id"] && newest["verified_ms"].is_u64(), "{newest:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    Ok(())
}

#[test]
fn an_upgrade_and_the_end_of_a_cluster_have_a_backup_first() -> Result<()> {
    let program = |kind| anyhow::Ok(format!("binary = \"{}\"\n", oracle::server(kind)?.display()));
    let spec =
        |binary: &str| format!("[defaults]\n{binary}[backup]\nto = \"backups\"\nevery = \"9h\"\n");
    let managed = Managed::new(1, &spec(&program(Kind::Real34)?))?;
    managed.ended(&["apply"], 0)?;
    verified_with(&managed, 0)?;
    put(&managed, 0..5)?;
    managed.write_spec(&format!("{}[log]\nkeep = 3\n", spec(&program(Kind::Real34)?)))?;
    managed.ended(&["apply"], 0)?;
    assert_eq!(list(&managed)?.len(), 1, "only a new program is an upgrade");
    managed.write_spec(&spec(&program(Kind::Real35)?))?;
    // The upgrade does not start if the backup cannot be stored.
    let (there, away) = (managed.root().join("backups"), managed.root().join("away"));
    #[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
    fs::rename(&there, &away)?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(
        output.contains(phrases::backup::PRE_UPGRADE_FAILED)
            && output.contains(phrases::backup::DIRECTORY_GONE),
        "{output}"
    );
    let version =
        |managed: &Managed| anyhow::Ok(managed.status()?["members"][0]["version"].clone());
    assert_eq!(version(&managed)?, "3.4.23");
    #[expect(clippy::disallowed_methods, reason = "the directory is mounted again")]
    fs::rename(&away, &there)?;
    let output = managed.ended(&["apply"], 0)?;
    ensure!(output.contains(&phrases::backup::created_at(6)), "{output}");
    assert_eq!(version(&managed)?, Version::V35.number());
    put(&managed, 5..7)?;
    let output = managed.ended(&["destroy", "--confirm", "it"], 0)?;
    ensure!(output.contains(&phrases::backup::created_at(8)), "{output}");
    assert_eq!(list(&managed)?[0]["keys"], 7);
    Ok(())
}

#[test]
fn without_deltas_a_member_leaves_after_a_backup() -> Result<()> {
    let table = "[backup]\nto = 'backups'\ndeltas = false\n";
    let managed = Managed::new(3, table)?;
    managed.ended(&["apply"], 0)?;
    verified_with(&managed, 0)?;
    put(&managed, 0..2)?;
    let output = managed.ended(&["member", "replace", "n3"], 0)?;
    assert_eq!(output.matches(&phrases::backup::created_at(3)).count(), 1, "{output}");
    Ok(())
}

#[test]
fn a_damaged_delta_after_the_last_backup_is_named_with_the_revision_before_it() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = 'backups'\ndelta-every = '1s'\n")?;
    managed.ended(&["apply"], 0)?;
    let backup = verified_with(&managed, 0)?;
    for key in 0..2 {
        put(&managed, key..key + 1)?;
        wait::until_blocking(SOON, "a delta", || {
            ensure!(list(&managed)?[0]["reaches_revision"] == key + 2);
            Ok(())
        })?;
    }
    managed.ended(&["backup", "verify"], 0)?;
    let files =
        fs::read_dir(backup["folder"].as_str().context("the backup has no directory")?)?.flatten();
    let last =
        files.map(|it| it.path()).filter(|it| it.to_string_lossy().ends_with(".delta.zst")).max();
    OpenOptions::new().write(true).open(last.context("a delta")?)?.set_len(20)?;
    let id = backup["id"].as_str().context("an id")?;
    let output = managed.ended(&["backup", "verify", "--id", id], 1)?;
    ensure!(output.contains(&phrases::backup::deltas_end_at(2)), "{output}");
    ensure!(managed.ended(&["events"], 0)?.contains(&phrases::backup::damaged(".delta.zst")));
    ensure!(list(&managed)?.last().is_some_and(|first| first["reaches_revision"] == 2));
    managed.ended(&["backup", "export", "out.db", "--revision", "2"], 0)?;
    managed.ended(&["backup", "create"], 0)?;
    let output = managed.ended(&["backup", "verify", "--id", id], 1)?;
    ensure!(output.contains(&phrases::backup::use_later_backup("-r3")), "{output}");
    let status = managed.status()?;
    ensure!(
        status["backup"]["verified"] == status["backup"]["id"],
        "the later one stays: {status}"
    );
    managed.ended(&["backup", "export", "all.db"], 0).map(drop)
}
