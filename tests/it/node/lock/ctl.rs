//! `etcdctl lock` and `etcdctl elect` of both versions, against an etcd-node cluster.

use anyhow::{Result, ensure};

use super::SOON;
use crate::harness::{
    cluster::Cluster,
    ctl::{self, Running},
    oracle::{Kind, Version},
    safety::ensure_safety,
    wait,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_locks_and_elects_in_turn() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let all = cluster.endpoints();
    for version in Version::ALL {
        // Two clients take the lock in turn, through different members.
        let mut holder = Running::start(version, &cluster.nodes[0].url(), &["lock", "mine"])?;
        let held = holder.until("mine/").await?;
        let next = Running::start(version, &cluster.nodes[1].url(), &["lock", "mine", "--ttl=5"])?;
        wait::until(SOON, "the second one waits", async || {
            let keys = ctl::ok(version, &all, &["get", "mine/", "--prefix", "--keys-only"])?;
            ensure!(keys.lines().filter(|line| !line.is_empty()).count() == 2, "{keys}");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
        ensure_safety!(next.out().is_empty(), "two hold it");
        holder.interrupt()?;
        ensure!(next.until("mine/").await? != held);
        drop(next);
        let ran = ctl::ok(version, &all, &["lock", "other", "echo", "held"])?;
        ensure!(ran == "held\n", "{ran}");

        let mut first = Running::start(version, &cluster.nodes[2].url(), &["elect", "e", "one"])?;
        first.until("one").await?;
        let listener = Running::start(version, &cluster.nodes[0].url(), &["elect", "-l", "e"])?;
        listener.until("one").await?;
        let second = Running::start(version, &cluster.nodes[1].url(), &["elect", "e", "two"])?;
        wait::until(SOON, "there are two candidates", async || {
            let keys = ctl::ok(version, &all, &["get", "e/", "--prefix", "--keys-only"])?;
            ensure!(keys.lines().filter(|line| !line.is_empty()).count() == 2, "{keys}");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
        ensure_safety!(second.out().is_empty(), "two lead");
        first.interrupt()?;
        second.until("two").await?;
        listener.until("two").await?;
        // A killed client leads until its lease expires, so clean up for the next version.
        drop(second);
        ctl::ok(version, &all, &["del", "e/", "--prefix"])?;
        ctl::ok(version, &all, &["del", "mine/", "--prefix"])?;
    }
    Ok(())
}
