//! `etcdctl make-mirror` copies a prefix and keeps it in sync, from etcd-node to stock etcd and
//! back.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::{
    cluster::Cluster,
    ctl::{self, Running},
    oracle::{Kind, Version},
    wait,
};

/// More than make-mirror reads in one page.
const KEYS: u32 = 1200;

fn all(version: Version, url: &str, prefix: &str) -> Result<String> {
    ctl::ok(version, url, &["get", prefix, "--prefix"])
}

fn fill(url: &str) -> Result<()> {
    for from in (0..KEYS).step_by(100) {
        let puts = (from..from + 100).map(|key| format!("put k/{key:04} \"value {key}\"\n"));
        let script = format!("\n{}\n\n", puts.collect::<String>());
        let output = ctl::run_with_input(Version::V35, url, &["txn"], &script)?;
        ensure!(output.code == 0 && output.out.contains("SUCCESS"), "{output:?}");
    }
    ctl::ok(Version::V35, url, &["put", "elsewhere", "stays"])?;
    Ok(())
}

/// Mirrors `k/` to `m/` while changing the source.
fn mirrored(version: Version, from: &str, to: &str) -> Result<()> {
    let target = to.trim_start_matches("http://");
    let arguments = ["make-mirror", target, "--prefix=k/", "--dest-prefix=m/"];
    let mirror = Running::start(version, from, &arguments)?;
    let is_same = || {
        let source = all(version, from, "k/")?.replace("k/", "m/");
        let copy = all(version, to, "m/")?;
        ensure!(!copy.is_empty() && copy == source, "{}", mirror.err());
        Ok::<_, anyhow::Error>(())
    };
    wait::until_blocking(Duration::from_secs(60), "all keys are copied", is_same)?;
    ctl::ok(version, from, &["put", "k/0001", "another"])?;
    ctl::ok(version, from, &["put", "k/new", "one"])?;
    ctl::ok(version, from, &["put", "k", "not below the prefix"])?;
    ctl::ok(version, from, &["del", "k/05", "--prefix"])?;
    let both = "\nput k/0002 two\ndel k/0003\n\n\n";
    ensure!(ctl::run_with_input(version, from, &["txn"], both)?.code == 0, "a transaction");
    wait::until_blocking(Duration::from_secs(30), "the changes have followed", is_same)?;
    let others = all(version, to, "")?.lines().filter(|line| line.starts_with("else")).count();
    ensure!(others == 0, "only the prefix is copied");
    Ok(())
}

#[tokio::test]
async fn mirrors_stay_in_sync_in_both_directions() -> Result<()> {
    for version in Version::ALL {
        let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
        let real = Cluster::start(Kind::Real35, 1, &[]).await?;
        let [ours, real] = [&ours, &real].map(|cluster| cluster.nodes[0].url());
        fill(&ours)?;
        mirrored(version, &ours, &real)?;
        ctl::ok(version, &ours, &["del", "", "--from-key"])?;
        ctl::ok(version, &real, &["del", "", "--from-key"])?;
        fill(&real)?;
        mirrored(version, &real, &ours)?;
    }
    Ok(())
}
