//! A member's data disk is rolled back, or its member record is lost or damaged.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use super::{applied, members, urls};
use crate::{
    crash::writers::{self, Writers},
    harness::{
        cluster::READY,
        documents,
        hosts::copy_dir,
        manager::Managed,
        oracle::{self, Kind},
        phrases::health,
        safety::ensure_safety,
        wait,
    },
};

/// R17: the member record detects a rolled-back disk, which never votes again. Without a quorum it
/// is left untouched (R1).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the test exchanges a disk")]
async fn a_rolled_back_disk_never_votes_again() -> Result<()> {
    let managed = Managed::new(3, "[supervise]\nbackoff-min = \"100ms\"\n")?;
    applied(&managed)?;
    let writers = Writers::start(&urls(&managed, &[0, 2]), 3)?;
    writers.acknowledged_more(50).await?;
    let id = |status: &Value| status["members"][1]["id"].clone();
    let before = id(&managed.status()?);
    ok(&managed, &["stop", "n2"])?;
    let (live, old) = (managed.root().join("data/n2"), managed.root().join("old"));
    copy_dir(&live, &old)?;
    ok(&managed, &["start", "n2"])?;
    writers.acknowledged_more(200).await?;
    await_mark(&managed, "n2").await?;
    ok(&managed, &["stop", "n2"])?;
    fs::rename(&live, managed.root().join("newer"))?;
    fs::rename(&old, &live)?;

    let refused = managed.run(&["start", "n2"])?;
    ensure_safety!(
        refused.code != 0,
        "a member that lost acknowledged entries was started: {refused:?}"
    );
    ensure!(refused.code == 1, "{refused:?}");
    let status = managed.status()?.to_string();
    ensure!(status.contains("data-lost") && status.contains("E-NODE-04"), "{status}");
    let acknowledged = writers.stop().await?;
    ok(&managed, &["stop", "n3"])?;
    let plan = documents::plan(&managed)?;
    ensure!(plan["notes"].to_string().contains(health::LOG_LACKS_ENTRIES), "R1: {plan:#}");
    assert_eq!(documents::steps(&plan)?, ["start-node n3", "await-healthy"], "R1: {plan:#}");
    ok(&managed, &["start", "n3"])?;

    let said = applied(&managed)?;
    assert_eq!(members(&managed, 0)?, ["n1", "n2", "n3"]);
    let status = managed.status()?;
    ensure!(id(&status) != before, "a new id: {status:#}");
    let archived = fs::read_dir(managed.root().join("data/archive"))?;
    let archived: Vec<_> = archived.filter_map(|entry| Some(entry.ok()?.path())).collect();
    let dir = archived.iter().find(|path| path.is_dir()).context(said)?;
    let inspected = fs::read_dir(dir.join("member/wal"))?.count();
    ensure!(inspected > 0, "its old log is kept");
    let retired = find(&managed.root().join("data/agent-records/archive"), "mark")?;
    ensure!(retired.len() == 1, "its record is kept: {retired:?}");
    writers::all_there(&urls(&managed, &[0, 1, 2]), &acknowledged).await
}

/// R13: a damaged record is not treated as missing, and a missing one is recreated by a committed
/// start. The spec names the binary explicitly, so the agent must detect from the program's own
/// output that it keeps a record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "simulates a disk that damages and loses files")]
async fn a_damaged_record_blocks_its_node_and_a_lost_one_is_rebuilt() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let elsewhere = managed.root().join("elsewhere");
    std::os::unix::fs::symlink(oracle::server(Kind::Ours)?, &elsewhere)?;
    let binary = format!("[defaults]\nbinary = \"{}\"\n", elsewhere.display());
    managed.write_spec(&format!("{binary}[supervise]\nbackoff-min = \"100ms\"\n"))?;
    applied(&managed)?;
    let before = managed.status()?["members"][1]["id"].clone();
    ok(&managed, &["stop", "n2"])?;
    let records = managed.root().join("data/agent-records");
    let own = find(&records, "charter")?;
    let own = own.iter().filter_map(|header| header.parent()).find(|it| it.ends_with("n2"));
    let own = own.context("the record of n2")?;
    let fence = fs::read(own.join("fence"))?;
    fs::write(own.join("fence"), &fence[..fence.len() / 2])?;
    let refused = managed.run(&["start", "n2", "--timeout", "3s"])?;
    ensure!(refused.code == 1 && refused.err.contains(health::MEMBER_RECORD), "{refused:?}");
    ensure!(managed.status()?["members"][1]["pid"].is_null(), "nothing was started");
    let plan = documents::plan(&managed)?;
    ensure!(plan["notes"].to_string().contains(health::RECORD_UNUSABLE), "R13: {plan:#}");
    let only_waits = documents::steps(&plan)?.iter().all(|step| step == "await-healthy");
    ensure!(only_waits, "R13: nothing may be started or added: {plan:#}");

    fs::rename(own, own.with_extension("damaged"))?;
    ok(&managed, &["start", "n2"])?;
    let status = managed.status()?;
    assert_eq!(status["members"][1]["id"], before, "the same member");
    ensure!(own.join("mark").exists() || own.join("reservation").exists(), "a record of its own");
    ok(&managed, &["restart", "n2"])?;
    Ok(())
}

fn ok(managed: &Managed, arguments: &[&str]) -> Result<()> {
    let said = managed.run(arguments)?;
    ensure!(said.code == 0, "{said:?}");
    Ok(())
}

/// Waits until the node's high-water mark covers the current commit index.
async fn await_mark(managed: &Managed, node: &str) -> Result<()> {
    let records = managed.root().join("data/agent-records");
    let marks = || find(&records, "mark");
    let mark = || {
        let own =
            marks()?.into_iter().find(|path| path.parent().is_some_and(|it| it.ends_with(node)));
        fs::read(own.context("a mark")?).context("read the mark")
    };
    // Wait for two writes, because the first may have started before this call.
    for _ in 0..2 {
        let before = mark()?;
        wait::until(READY, "the next mark", || async {
            if mark()? == before { Err(anyhow!("the same mark")) } else { Ok(()) }
        })
        .await?;
    }
    Ok(())
}

/// All files called `name` under `dir`.
fn find(dir: &Path, name: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(find(&path, name)?);
        } else if path.file_name().is_some_and(|it| it == name) {
            found.push(path);
        }
    }
    Ok(found)
}
