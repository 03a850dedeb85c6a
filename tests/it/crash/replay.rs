//! The part of the log that a restart replays is bounded by size as well as by `--snapshot-count`.

use std::fs;

use anyhow::{Result, ensure};

use crate::harness::{cluster::Cluster, oracle::Kind, safety::ensure_safety};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_saved_after_64_mib_of_entries() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let directory = cluster.nodes[0].data_dir().join("member/snap");
    let snapshots = || -> Result<usize> {
        let paths = fs::read_dir(&directory)?.flatten().map(|item| item.path());
        Ok(paths.filter(|path| path.extension().is_some_and(|it| it == "snap")).count())
    };
    let (mut api, value) = (cluster.nodes[0].api()?, "v".repeat(1 << 20));
    let mut counts = Vec::new();
    for number in 0..68 {
        api.put(&format!("k{number}"), &value).await?;
        counts.push(snapshots()?);
    }
    ensure!(counts[62] == counts[2] && counts[67] == counts[2] + 1, "{counts:?}");
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let mut api = cluster.nodes[0].api()?;
    for key in ["k0", "k67"] {
        let found = api.get(key).await?;
        ensure_safety!(
            found.kvs.len() == 1 && found.kvs[0].value == value.as_bytes(),
            "{key} is lost"
        );
    }
    Ok(())
}
