//! `recover` restores a single-host cluster from its last data directory, even if the agent is
//! killed midway.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    ctl,
    damage::BLOCK,
    flip,
    manager::{Managed, kill_all, pids_or_null},
    oracle::{self, Kind, Version},
    phrases,
    safety::{ensure_safety, ensure_safety_eq},
    wait,
};

const SOON: Duration = Duration::from_secs(30);
const ANY: [&str; 4] = ["recover", "--yes", "--accept-loss", "any"];

fn put(managed: &Managed, key: &str) -> Result<()> {
    ctl::ok(Version::V35, &managed.endpoints(), &["put", key, "kept"]).map(drop)
}

/// Kills these nodes and deletes their data, like a mistaken `rm -rf`.
#[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
fn strike(managed: &Managed, nodes: &[&str]) -> Result<()> {
    let running = pids_or_null(&managed.status()?);
    let victims = running.iter().skip(3 - nodes.len()).filter_map(Value::as_i64);
    let victims: Vec<_> =
        victims.filter_map(|pid| Some((i32::try_from(pid).ok()?, String::new()))).collect();
    assert_eq!(victims.len(), nodes.len(), "{running:?}");
    kill_all(&victims);
    for node in nodes {
        let dir = managed.root().join("data").join(node);
        wait::until_blocking(SOON, "the dir is gone", || match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })?;
    }
    wait::until_blocking(SOON, "they are known to be down", || {
        let running = pids_or_null(&managed.status()?);
        ensure!(running.iter().filter(|pid| pid.is_null()).count() == nodes.len(), "{running:?}");
        Ok::<_, anyhow::Error>(())
    })
}

fn dry_run(managed: &Managed, code: i32) -> Result<Value> {
    let output = managed.run(&["recover", "--dry-run", "--output", "json"])?;
    ensure!(output.code == code, "{output:?}");
    Ok(serde_json::from_str(&output.out)?)
}

#[test]
fn a_machine_that_lost_two_of_three_data_dirs_is_brought_back_by_one_command() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    put(&managed, "a")?;
    assert_eq!(dry_run(&managed, 0)?["verdict"], "serves");
    let output = managed.ended(&["recover", "cluster.toml"], 0)?;
    ensure!(output.contains(phrases::recovery::NOT_NEEDED), "{output}");

    strike(&managed, &["n2", "n3"])?;
    let shown = dry_run(&managed, 0)?;
    assert_eq!((&shown["verdict"], &shown["seed"]), (&"choose".into(), &"n1".into()), "{shown:#}");
    assert_eq!(shown["loss"]["kind"], "at-most", "{shown:#}");
    let class = |at: usize| shown["voters"][at]["class"].as_str().unwrap_or_default();
    let mut classes = [class(0), class(1), class(2)];
    classes.sort_unstable();
    assert_eq!(classes, ["LIVE", "LOST", "LOST"], "{shown:#}");
    assert_eq!(shown["configurations"][0]["blocked"], true, "{shown:#}");
    let text = managed.ended(&["recover", "--dry-run"], 0)?;
    assert_eq!(text.matches(phrases::recovery::THIS_MACHINE).count(), 3, "{text}");
    managed.ended(&["recover", "--lost", "n2,n3", "--dry-run"], 0)?;
    managed.ended(&["recover", "--lost", "n1,n2", "--dry-run"], 5)?;
    // Without a terminal or explicit confirmation, nothing changes.
    let status = managed.status()?;
    managed.ended(&["recover"], 5)?;
    let output = managed.ended(&["recover", "--yes"], 5)?;
    ensure!(output.contains(&phrases::recovery::accept_loss(9)), "{output}");
    assert_eq!(pids_or_null(&managed.status()?), pids_or_null(&status));

    let accepted = shown["loss"]["entries"].to_string();
    let output = managed.ended(&["recover", "--yes", "--accept-loss", &accepted], 0)?;
    ensure!(output.contains(phrases::recovery::ALL_HEALTHY), "{output}");
    for endpoint in managed.urls() {
        let found = ctl::ok(Version::V35, &endpoint, &["get", "a"])?;
        ensure_safety!(found.contains("kept"), "{endpoint}: {found}");
    }
    for entry in fs::read_dir(managed.root().join("data"))? {
        let name = entry?.file_name();
        ensure!(!name.to_string_lossy().contains(".image"), "{name:?} is left");
    }
    Ok(())
}

/// A running node is assumed to have its log. Only the attempt finds that it has none.
#[test]
#[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
fn an_attempt_that_finds_no_log_is_aborted_without_waiting() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    strike(&managed, &["n2", "n3"])?;
    fs::remove_dir_all(managed.root().join("data/n1/member/wal"))?;
    // Shorter than the minute for which an attempt waits for missing reports.
    managed.ended(&[&ANY[..], &["--timeout", "40s"]].concat(), 1)?;
    let report: Value = serde_json::from_str(&managed.run(&["report", "--output", "json"])?.out)?;
    ensure!(report["phase"] == "aborted" && report["chosen"].is_null(), "{report:#}");
    Ok(())
}

/// Covers safety rule R7 (docs/internals/invariants.md).
#[test]
fn an_outvoted_sole_survivor_is_not_recovered_from() -> Result<()> {
    let managed =
        Managed::new(3, "[defaults.flags]\nexperimental-initial-corrupt-check = false\n")?;
    managed.ended(&["apply"], 0)?;
    ctl::ok(Version::V35, &managed.urls()[0], &["put", "k", flip::GOOD])?;
    managed.ended(&["stop", "n1"], 0)?;
    flip::value(&flip::store(Kind::Ours, &managed.root().join("data/n1")))?;
    managed.run(&["start", "n1", "--timeout", "3s"])?;
    wait::until_blocking(SOON * 4, "n1 is outvoted", || {
        let status = managed.status()?;
        ensure!(status["divergent"][0] == "n1", "{status:#}");
        Ok(())
    })?;
    strike(&managed, &["n2", "n3"])?;
    let shown = dry_run(&managed, 5)?;
    ensure!(shown["seed"].is_null() && shown["voters"][0]["class"] == "LOST", "{shown:#}");
    managed.ended(&ANY, 5)?;
    managed.ended(&["report"], 5)?;
    Ok(())
}

/// Starts a recovery, and kills the agent as soon as the command prints `output`.
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn kill_agent_after(managed: &Managed, output: &str) -> Result<()> {
    let agents = managed.processes()?;
    let agents: Vec<_> = agents.into_iter().filter(|(_, line)| line.contains(" agent ")).collect();
    ensure!(agents.len() == 1, "{agents:?}");
    let mut command = Command::new(oracle::manager())
        .args(ANY)
        .current_dir(managed.root())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let lines = BufReader::new(command.stdout.take().context("its output")?).lines();
    let mut received = Vec::new();
    let has_come = lines.map_while(Result::ok).any(|line| {
        received.push(line);
        received.last().is_some_and(|line| line.contains(output))
    });
    kill_all(&agents);
    let last_output = command.wait_with_output()?.stderr;
    let last_output = String::from_utf8_lossy(&last_output);
    ensure!(has_come, "the command never printed {output:?}: {received:#?} {last_output}");
    Ok(())
}

#[test]
fn same_command_resumes_a_recovery_killed_at_any_step() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    let steps = [
        phrases::recovery::REQUESTED,
        phrases::recovery::CHOSEN,
        phrases::recovery::IMAGE_BUILT,
        phrases::recovery::SWITCHED,
        &phrases::recovery::installed_for("n1"),
    ];
    for (round, step) in steps.into_iter().enumerate() {
        put(&managed, &format!("k{round}"))?;
        strike(&managed, &["n2", "n3"])?;
        kill_agent_after(&managed, step)?;
        managed.ended(&ANY, 0)?;
        let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "k", "--prefix"])?;
        ensure_safety_eq!(found.matches("kept").count(), round + 1, "after {step:?}: {found}");
    }
    Ok(())
}

#[test]
fn machine_that_lost_all_data_dirs_is_restored_from_a_backup() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    put(&managed, "early")?;
    let backup = managed.root().join("backup.db").display().to_string();
    ctl::ok(Version::V35, &managed.urls()[0], &["snapshot", "save", &backup])?;
    put(&managed, "late")?;
    strike(&managed, &["n1", "n2", "n3"])?;
    let output = managed.ended(&ANY, 5)?;
    ensure!(
        [phrases::recovery::RESTORE_A_BACKUP, "--from-snapshot", phrases::recovery::RESCUE]
            .iter()
            .all(|it| output.contains(it)),
        "{output}"
    );
    let from = |file: &str, code: i32| {
        managed.ended(&[&ANY[..], &["--from-snapshot", file]].concat(), code)
    };
    from("nowhere.db", 2)?;
    let output = from("cluster.toml", 1)?;
    ensure!(
        output.contains(&phrases::recovery::bad_database("/"))
            && output.contains(phrases::recovery::ABORTED),
        "the file is not a backup: {output}"
    );
    let output = from("backup.db", 0)?;
    ensure!(output.contains(&phrases::recovery::from_snapshot("/")), "{output}");
    let found =
        ctl::ok(Version::V35, &managed.endpoints(), &["get", "", "--prefix", "-w", "json"])?;
    let found: Value = serde_json::from_str(&found)?;
    ensure_safety_eq!(found["count"], 1, "writes after the backup are lost, as reported: {found}");
    let revision = found["header"]["revision"].as_i64();
    ensure_safety!(revision > Some(1_000_000_000), "no client sees it go back: {found}");
    Ok(())
}

/// Follows docs/handbook/rescue.md on a managed cluster. Covers safety rule R7.
#[test]
fn soak_damaged_members_without_a_backup_are_rescued_as_advised() -> Result<()> {
    let binary = oracle::server(Kind::Real35)?;
    let managed = Managed::new(3, &format!("[defaults]\nbinary = \"{}\"\n", binary.display()))?;
    managed.ended(&["apply"], 0)?;
    put(&managed, "a")?;
    managed.ended(&["stop"], 0)?;
    let dirs = ["data/n1", "data/n2", "data/n3"];
    for dir in dirs {
        let path = flip::store(Kind::Real35, &managed.root().join(dir));
        let mut file = fs::read(&path)?;
        file[..2 * BLOCK].fill(0);
        disk::replace(&disk::RealDisk, &path, &file)?;
    }
    managed.run(&["start", "--timeout", "5s"])?;
    for command in [&["status"][..], &["recover", "--dry-run"]] {
        wait::until_blocking(SOON * 4, "the rescue is advised", || {
            let said = managed.run(command)?;
            ensure!(format!("{said:?}").contains(phrases::recovery::RESCUE), "{said:?}");
            anyhow::Ok(())
        })?;
    }
    managed.ended(&["stop"], 0)?;
    managed.ended(&[&["rescue", "--to", "rescued.db"][..], &dirs].concat(), 0)?;
    managed.ended(&["restore", "--from-snapshot", "rescued.db", "--confirm", "it"], 0)?;
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "a"])?;
    ensure_safety!(found.contains("kept"), "{found}");
    Ok(())
}

#[test]
fn users_and_their_permissions_outlive_a_recovery_and_a_restore() -> Result<()> {
    let tables = "[auth]\nuser = 'root'\npassword-file = 'password'\n[backup]\nto = 'backups'\n[defaults.flags]\nbcrypt-cost = 4\n";
    let managed = Managed::new(3, tables)?;
    disk::replace(&disk::RealDisk, &managed.root().join("password"), b"secret")?;
    managed.ended(&["apply"], 0)?;
    let users = "etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl user add ann:ann; etcdctl role add r
        etcdctl role grant-permission r read k; etcdctl user grant-role ann r; etcdctl put k kept; etcdctl auth enable";
    ctl::shell(Version::V35, &managed.endpoints(), users)?;
    let all_know_them = || {
        for url in managed.urls() {
            for (command, words) in [
                (["--user=ann:ann", "get", "k"], "kept"),
                (["--user=ann:ann", "del", "k"], "permission denied"),
                (["--user=", "get", "k"], "user name is empty"),
            ] {
                let output = ctl::run(Version::V35, &url, &command)?;
                ensure_safety!(
                    output.code != 0 || output.out.contains(words),
                    "{url} {command:?}: {output:?}"
                );
                ensure!(
                    output.out.contains(words) || output.err.contains(words),
                    "{url} {command:?}: {output:?}"
                );
            }
        }
        Ok(())
    };
    strike(&managed, &["n2", "n3"])?;
    managed.ended(&ANY, 0)?;
    wait::until_blocking(SOON, "each member knows them", all_know_them)?;
    managed.ended(&["backup", "create"], 0)?;
    managed.ended(&["backup", "export", "saved.db"], 0)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["--user=root:secret", "user", "delete", "ann"])?;
    let restore = ["restore", "--from-snapshot", "saved.db", "--confirm", "it"];
    managed.ended(&restore, 5)?;
    managed.ended(&[&restore[..], &["--allow-weaker-auth"]].concat(), 0)?;
    wait::until_blocking(SOON, "each member knows them", all_know_them)
}
