//! Moving data and WAL directories through the spec: within a file system, across file systems, and
//! to invalid destinations.

mod deleted;
mod disks;

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};

use crate::{
    crash::writers::{self, Writers},
    harness::{
        ctl, documents,
        manager::{self, Managed},
        oracle::{self, Kind, Version},
        phrases,
        safety::ensure_safety,
    },
};

fn spec(kind: Kind) -> Result<String> {
    let binary = oracle::server(kind)?;
    let supervise = "[supervise]\nbackoff-min = \"100ms\"\nready-timeout = \"20s\"";
    Ok(format!("[defaults]\nbinary = \"{}\"\n{supervise}\n", binary.display()))
}

/// Writes the spec with extra lines for some of its nodes.
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn edit(managed: &Managed, kind: Kind, lines: &[(&str, String)]) -> Result<()> {
    managed.write_spec(&spec(kind)?)?;
    let mut text = fs::read_to_string(managed.spec())?;
    for (node, line) in lines {
        let name = format!("name = \"{node}\"\n");
        text = text.replacen(&name, &format!("{name}{line}\n"), 1);
    }
    fs::write(managed.spec(), text).context("write the spec")
}

fn data_dir(path: &Path) -> String {
    format!("data-dir = \"{}\"", path.display())
}

/// Under load, moves one data directory by renaming, one WAL out of its data directory, and one
/// data directory to another file system. Then moves them back.
async fn all_move(kind: Kind) -> Result<()> {
    let managed = Managed::new(3, &spec(kind)?)?;
    let other = tempfile::tempdir_in(::oracle::require_other_file_system(managed.root())?)?;
    let urls = managed.urls();
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    let writers = Writers::start(&urls, 3)?;
    writers.acknowledged_more(50).await?;
    let root = managed.root();
    let (first, log) = (root.join("new/deep/n1"), root.join("logs/n2"));
    let last = other.path().join("n3");
    let paths = [
        ("n1", data_dir(&first)),
        ("n2", format!("wal-dir = \"{}\"", log.display())),
        ("n3", data_dir(&last)),
    ];
    edit(&managed, kind, &paths)?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0, "{output:?}");
    ensure!(output.out.contains(&phrases::change::move_wal("n2")), "{output:?}");
    writers.acknowledged_more(50).await?;
    let before = root.join("data");
    ensure!(first.join("member/wal").exists() && !before.join("n1").exists());
    ensure!(log.exists() && !before.join("n2/member/wal").exists());
    ensure!(last.join("member/wal").exists() && !before.join("n3").exists());
    let list = managed.ended(&["archives", "list"], 0)?;
    ensure!(list.contains("-moved-"), "R4: {list}");
    documents::ensure_empty_plan(&managed)?;
    edit(&managed, kind, &[("n3", data_dir(&last))])?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0, "{output:?}");
    ensure!(before.join("n2/member/wal").exists() && !log.exists());
    ensure!(before.join("n1/member/wal").exists() && !first.exists());
    let acknowledged = writers.stop().await?;
    writers::all_there(&urls, &acknowledged).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_dirs_and_logs_move_under_load() -> Result<()> {
    all_move(Kind::Ours).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_dirs_and_logs_of_stock_etcd_move_under_load() -> Result<()> {
    all_move(Kind::Real34).await
}

/// An impossible move changes nothing, and a node that fails to start after a move is rolled back.
#[test]
fn occupied_destination_is_rejected_and_a_failed_move_is_rolled_back() -> Result<()> {
    let managed = Managed::new(1, &spec(Kind::Ours)?)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
    let before = manager::pids(&managed.status()?)?;
    let taken = managed.root().join("taken");
    fs::create_dir_all(taken.join("photos"))?;
    edit(&managed, Kind::Ours, &[("n1", data_dir(&taken))])?;
    let output = managed.ended(&["apply", "cluster.toml"], 5)?;
    ensure!(output.contains(phrases::storage::EXISTS_NOT_EMPTY), "{output}");
    ensure!(manager::pids(&managed.status()?)? == before, "it was not touched");
    // Combine the move with a flag that prevents startup.
    let new = managed.root().join("new/n1");
    let flags = "flags = { listen-metrics-urls = \"http://203.0.113.1:9999\" }";
    edit(&managed, Kind::Ours, &[("n1", format!("{}\n{flags}", data_dir(&new)))])?;
    let output = managed.ended(&["apply", "cluster.toml"], 1)?;

    ensure!(managed.status()?["last"]["rolled_back"] == "n1", "{output}");
    ensure!(managed.root().join("data/n1/member/wal").exists() && !new.exists(), "{output}");
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "key"])?;
    ensure_safety!(found.contains("value"), "{found}");
    Ok(())
}

/// If an operator moved a stopped node's data manually, the node starts at the spec's new path.
#[test]
fn manually_moved_data_is_found() -> Result<()> {
    let managed = Managed::new(1, &spec(Kind::Ours)?)?;
    ensure!(managed.run(&["apply", "cluster.toml"])?.code == 0);
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
    managed.ended(&["stop", "n1"], 0)?;
    let new = managed.root().join("n1-elsewhere");
    manual(&managed.root().join("data/n1"), &new)?;
    edit(&managed, Kind::Ours, &[("n1", data_dir(&new))])?;
    let output = managed.run(&["apply", "cluster.toml"])?;
    ensure!(output.code == 0, "{output:?}");
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "key"])?;
    ensure_safety!(found.contains("value"), "{found}");
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "simulates an operator's action")]
fn manual(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).context("move it")
}
