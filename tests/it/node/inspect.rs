//! `etcd-node inspect` on the data directories of running, stopped and killed members, both
//! etcd-node and stock etcd.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    cluster::Cluster,
    ctl::Said,
    oracle::{self, Kind},
    phrases,
};

#[expect(clippy::disallowed_methods, reason = "the tests start the programs under test")]
fn inspect(dir: &Path, json: bool) -> Result<Said> {
    let form = json.then_some("--json");
    let mut command = Command::new(oracle::server(Kind::Ours)?);
    Ok(command.arg("inspect").args(form).arg(dir).output().context("run inspect")?.into())
}

/// The paths and contents of all files under `directory`.
fn content(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for item in fs::read_dir(directory)? {
        let path = item?.path();
        if path.is_dir() {
            found.extend(content(&path)?);
        } else {
            found.insert(path.clone(), fs::read(&path)?);
        }
    }
    Ok(found)
}

#[tokio::test]
async fn directories_of_stopped_nodes_are_read_without_changes() -> Result<()> {
    for (kind, word) in
        [(Kind::Ours, "etcd-node"), (Kind::Real34, "go-etcd"), (Kind::Real35, "go-etcd")]
    {
        let mut cluster = Cluster::start(kind, 1, &[]).await?;
        let mut api = cluster.nodes[0].api()?;
        for number in 0..20 {
            api.put(&format!("k{number}"), "v").await?;
        }
        let revision = api.get("k0").await?.header.unwrap_or_default().revision;
        let dir = cluster.nodes[0].data_dir();
        let busy = inspect(&dir, true)?;
        ensure!(busy.code == 3, "{kind:?}: {busy:?}");
        for end in ["stop", "kill"] {
            if end == "stop" {
                cluster.nodes[0].stop()?;
            } else {
                cluster.nodes[0].start()?;
                cluster.ready().await?;
                cluster.nodes[0].kill();
            }
            let before = content(&dir)?;
            let output = inspect(&dir, true)?;
            ensure!(output.code == 0, "{kind:?} {end}: {output:?}");
            ensure!(
                content(&dir)? == before,
                "{kind:?} {end}: the inspection changed the directory"
            );
            let report: Value = serde_json::from_str(&output.out)?;
            assert_eq!(report["kind"], word, "{output:?}");
            assert_eq!(report["wal"]["integrity"]["state"], "intact", "{output:?}");
            assert_eq!(report["membership"]["members"][0]["name"], "m0", "{output:?}");
            assert_eq!(report["configurations"].as_array().map(Vec::len), Some(1), "{output:?}");
            let found = report["backend"]["revision"].as_i64().context("a revision")?;
            // After a kill, the latest writes may be only in the WAL.
            ensure!(found == revision || (end == "kill" && found < revision), "{end}: {output:?}");
            let people = inspect(&dir, false)?;
            ensure!(
                people.code == 0 && people.out.contains(&phrases::node::verdict("intact")),
                "{people:?}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn damaged_directory_gets_its_own_exit_status_and_a_full_report() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    cluster.nodes[0].api()?.put("k", &"v".repeat(1000)).await?;
    cluster.nodes[0].stop()?;
    let dir = cluster.nodes[0].data_dir();
    let segment = dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut bytes = fs::read(&segment)?;
    bytes[100] ^= 1;
    #[expect(clippy::disallowed_methods, reason = "the test damages a file")]
    fs::write(&segment, bytes)?;
    let output = inspect(&dir, true)?;
    let report: Value = serde_json::from_str(&output.out)?;
    assert_eq!((output.code, &report["verdict"]), (4, &"damaged".into()), "{output:?}");
    assert_eq!(report["wal"]["integrity"]["state"], "corrupt");
    assert_eq!(report["backend"]["integrity"]["state"], "intact");
    Ok(())
}
