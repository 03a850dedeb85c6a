//! The memory of a cluster with few writes, where the busy test's log is too short-lived to show
//! what each entry retains.

use anyhow::{Context, Result, ensure};

use super::probes;
use crate::harness::{cluster::Cluster, note, oracle::Kind};

const PUTS: u64 = 400;
/// The messages of these reads stand in for the heartbeats of several idle seconds.
const READS_PER_PUT: usize = 40;

#[tokio::test]
async fn soak_an_occasional_put_retains_little_memory() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let mut api = cluster.nodes[(cluster.leader().await? + 1) % 3].api()?;
    let mut levels = [[0; 3]; 2];
    for level in &mut levels {
        for _ in 0..PUTS {
            api.put("k", "v").await?;
            for _ in 0..READS_PER_PUT {
                api.get("other").await?;
            }
        }
        for (node, kib) in cluster.nodes.iter().zip(level) {
            let pid = node.process.as_ref().context("a process")?.pid();
            *kib = probes::status_field(pid.as_raw().try_into()?, "RssAnon:")?;
        }
    }
    note(&format!("KiB after each half: {levels:?}"));
    let mut growth =
        levels[0].iter().zip(levels[1]).map(|(before, after)| after.saturating_sub(*before));
    ensure!(growth.all(|kib| kib < 2 * PUTS), "a member retains more than 2 KiB per put");
    Ok(())
}
