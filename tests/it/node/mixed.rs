//! Clusters that mix stock etcd and etcd-node. Every member takes writes, and all have the same
//! `HashKV`.

mod auth;
mod churn;
mod distance;
mod failover;
mod faults;
mod generated;
mod learner;
mod nested_txn;
mod our_log;
mod partition;
mod proxies;
mod rig;
pub(crate) mod snapshots;
mod state;
mod upgrade;

use anyhow::Result;

use crate::{
    crash::same_hash_everywhere,
    harness::{cluster::Cluster, oracle::Kind},
};

async fn agree(kinds: &[Kind]) -> Result<()> {
    let mut cluster = Cluster::start_mixed(kinds, &["--pre-vote=true"]).await?;
    for round in 0..3 {
        for (at, node) in cluster.nodes.iter().enumerate() {
            let mut api = node.api()?;
            for number in 0..40 {
                api.put(&format!("{at}/{number}"), &format!("{round}-{number}")).await?;
            }
        }
        same_hash_everywhere(&cluster).await?;
        // Restart the leader, so that both implementations get to lead and follow.
        let leader = cluster.leader().await?;
        cluster.nodes[leader].kill();
        let other = (leader + 1) % cluster.nodes.len();
        let mut api = cluster.nodes[other].api()?;
        crate::harness::wait::until(
            crate::harness::cluster::READY,
            "the other members continue",
            || {
                let mut api = api.clone();
                async move { api.put("meanwhile", "1").await }
            },
        )
        .await?;
        api.put("meanwhile", &round.to_string()).await?;
        cluster.nodes[leader].start()?;
        cluster.ready().await?;
    }
    same_hash_everywhere(&cluster).await
}

#[tokio::test]
async fn one_etcd_node_agrees_with_two_of_3_5() -> Result<()> {
    agree(&[Kind::Ours, Kind::Real35, Kind::Real35]).await
}

#[tokio::test]
async fn two_etcd_nodes_agree_with_one_of_3_5() -> Result<()> {
    agree(&[Kind::Ours, Kind::Real35, Kind::Ours]).await
}
