//! etcd's rolling upgrade from 3.5 to 3.7 and its downgrade back, under traffic, in a cluster of two
//! stock members and one etcd-node.

use anyhow::{Context, Result, ensure};

use super::rig::{self, Rig, Side};
use crate::harness::{
    cluster::READY,
    ctl, http, note,
    oracle::{Kind, Version},
    soak, wait,
};

/// Restarts each member at the version of `stock`. `leader` goes first and then leads, so it is the
/// member that changes the cluster version or finishes the downgrade.
async fn roll(rig: &mut Rig, stock: Kind, leader: usize) -> Result<()> {
    for at in (0..3).map(|step| (leader + step) % 3) {
        let node = &mut rig.cluster.nodes[at];
        node.stop()?;
        let side = Side::of(node);
        rig::install(node, side, stock);
        node.start()?;
        rig.agree().await.with_context(|| format!("member {at}"))?;
        rig.lead(leader).await?;
    }
    rig.cluster.nodes.iter().try_for_each(|node| rig::await_version(node, stock))
}

async fn downgrade(rig: &mut Rig, stock: Kind, leader: usize) -> Result<()> {
    let url = rig.cluster.nodes[leader].url();
    for action in ["validate", "enable"] {
        ctl::ok(Version::V37, &url, &["downgrade", action, rig::minor(stock)])?;
    }
    rig.cluster.nodes.iter().try_for_each(|node| rig::await_version(node, stock))?;
    roll(rig, stock, leader).await?;
    for node in &rig.cluster.nodes {
        wait::until_blocking(READY, "the leader has finished the downgrade", || {
            let body = http::request("GET", &node.peer_url(), "/downgrade/enabled")?.body;
            ensure!(body.trim() == "false", "{}: {body}", node.name);
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

async fn up_and_down(rig: &mut Rig, leader: usize) -> Result<()> {
    for stock in [Kind::Real36, Kind::Real37] {
        note(&format!("upgrade to {stock:?}"));
        roll(rig, stock, leader).await?;
    }
    for stock in [Kind::Real36, Kind::Real35] {
        note(&format!("downgrade to {stock:?}"));
        downgrade(rig, stock, leader).await?;
    }
    rig.agree().await
}

async fn led_by(leader: usize) -> Result<()> {
    let sides = [Side::Ours, Side::Stock, Side::Stock];
    let mut rig = Rig::start(Kind::Real35, sides, soak::random().0).await?;
    let outcome = Box::pin(up_and_down(&mut rig, leader)).await;
    rig.finish(outcome).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_etcd_node_leads_an_upgrade_and_a_downgrade() -> Result<()> {
    led_by(0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_etcd_node_follows_an_upgrade_and_a_downgrade() -> Result<()> {
    led_by(1).await
}
