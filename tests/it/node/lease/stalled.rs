//! Renewals through a leader whose disk has stalled.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use wire::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, StatusRequest};

use crate::harness::{
    api::Api,
    cluster::{Cluster, READY},
    lossy::preload_library,
    oracle::Kind,
    wait,
};

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test stalls a disk")]
async fn a_stalled_leader_forwards_renewals_to_its_successor() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &[])?;
    let switch = cluster.nodes[0].root().join("stalled");
    let library = preload_library()?;
    let environment = [("LD_PRELOAD", &library), (lossy::SLOW_SYNCS, &switch)];
    cluster.nodes[0]
        .start_in(&environment.map(|(name, path)| (name.to_owned(), path.display().to_string())))?;
    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    wait::until(READY, "the member leads", || cluster.lead(0)).await?;
    let mut stalled = cluster.nodes[0].api()?;
    stalled.lease.lease_grant(LeaseGrantRequest { id: 1, ttl: 600 }).await?;

    fs::write(&switch, "stalled")?;
    let other = Api::with_timeout(&cluster.nodes[1].url(), Duration::from_secs(1))?;
    wait::until(READY, "the others accept writes", async || other.clone().put("k", "v").await)
        .await?;
    let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: 1 });
    let mut responses = stalled.lease.lease_keep_alive(renewal).await?.into_inner();
    assert_eq!(responses.message().await?.context("no response")?.ttl, 600);
    let status = stalled.maintenance.status(StatusRequest {}).await?.into_inner();
    ensure!(status.leader == status.header.context("no header")?.member_id, "raft did not stall");
    Ok(())
}
