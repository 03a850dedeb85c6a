//! Data directories are deleted under running nodes. The reports are truthful, and following the
//! advice loses no write.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{edit, spec};
use crate::harness::{
    ctl, documents,
    manager::{Managed, pids},
    oracle::{Kind, Version},
    safety::ensure_safety_eq,
    wait,
};

#[expect(clippy::disallowed_methods, reason = "the operator's mistake")]
fn delete_and_write(managed: &Managed, nodes: &[&str]) -> Result<()> {
    for node in nodes {
        let dir = managed.root().join("data").join(node);
        wait::until_blocking(Duration::from_secs(10), "it is deleted", || {
            fs::remove_dir_all(&dir)
        })?;
    }
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "kept"]).map(drop)
}

fn ensure_write_is_kept(managed: &Managed) -> Result<()> {
    for url in managed.urls() {
        ensure_safety_eq!(ctl::ok(Version::V35, &url, &["get", "key"])?, "key\nkept\n");
    }
    Ok(())
}

fn dry_run(managed: &Managed, code: i32) -> Result<Value> {
    documents::parse(&managed.run(&["recover", "--dry-run", "--output", "json"])?, code)
}

fn await_quorum_loss(managed: &Managed) -> Result<Value> {
    wait::until_blocking(Duration::from_secs(60), "n2 and n3 are held", || {
        let status = managed.status()?;
        ensure!(
            [1, 2].iter().all(|at: &usize| status["members"][*at]["state"] == "held"),
            "{status:#}"
        );
        Ok(status)
    })
}

fn two_of_three_are_replaced(managed: &Managed) -> Result<()> {
    managed.ended(&["apply"], 0)?;
    managed.ended(&["leader", "move", "n3"], 0)?;
    let before = pids(&managed.status()?)?;
    delete_and_write(managed, &["n2", "n3"])?;
    let plan = dry_run(managed, 0)?;
    assert_eq!(plan["verdict"], "serves");
    assert_eq!([0_usize, 1, 2].map(|at| &plan["voters"][at]["class"]), ["LIVE", "LOST", "LOST"]);
    managed.ended(&["restart", "n1"], 1)?;
    managed.ended(&["member", "replace", "n1"], 5)?;
    assert_eq!(pids(&managed.status()?)?, before);

    // The first replacement succeeds, but reports the remaining problem.
    for (healthy, code) in [(1, 1), (2, 0)] {
        let status = managed.status()?;
        assert_eq!(status["quorum"], json!({ "voters": 3, "healthy": healthy, "tolerance": 0 }));
        assert_eq!(status["members"][2]["health"], "unhealthy");
        let command = status["advice"]["command"].as_str().context("no command is advised")?;
        let arguments = command.split(' ').skip(1).chain(["--timeout", "60s"]);
        managed.ended(&arguments.collect::<Vec<_>>(), code)?;
    }
    assert_eq!(managed.status()?["quorum"]["tolerance"], 1);
    ensure_write_is_kept(managed)
}

#[test]
fn members_without_data_are_replaced_as_advised() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    let log = managed.root().join("fast/n2");
    edit(&managed, Kind::Ours, &[("n2", format!("wal-dir = \"{}\"", log.display()))])?;
    two_of_three_are_replaced(&managed)
}

#[test]
fn stock_members_without_data_are_replaced_as_advised() -> Result<()> {
    // Without these flags, the test would race with the purge that makes etcd exit.
    let flags = "\n[defaults.flags]\nmax-snapshots = 0\nmax-wals = 0\n";
    two_of_three_are_replaced(&Managed::new(3, &(spec(Kind::Real35)? + flags))?)
}

#[test]
fn stock_members_without_data_exit_and_are_recovered() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Real36)?)?;
    managed.ended(&["apply"], 0)?;
    delete_and_write(&managed, &["n2", "n3"])?;
    assert_eq!(await_quorum_loss(&managed)?["advice"]["command"], "etcd-manager recover");
    managed.ended(&["recover", "--yes", "--accept-loss", "any"], 0)?;
    ensure_write_is_kept(&managed)
}

#[test]
fn the_last_copy_is_saved_from_its_process_instead_of_being_stopped() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["leader", "move", "n1"], 0)?;
    delete_and_write(&managed, &["n1", "n2", "n3"])?;
    managed.ended(&["stop", "n2", "n3"], 0)?;
    let advice = managed.status()?["advice"].clone();
    ensure!(advice["text"].is_string() && advice["command"].is_null(), "{advice}");
    assert_eq!(dry_run(&managed, 5)?["verdict"], "wait");
    let file = managed.root().join("last.db").display().to_string();
    ctl::ok(Version::V35, &managed.urls()[0], &["snapshot", "save", &file])?;
    managed.ended(&["restore", "--from-snapshot", &file, "--confirm", "it"], 0)?;
    ensure_write_is_kept(&managed)
}
