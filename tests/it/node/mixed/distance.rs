//! Members that are 40 ms apart keep the leases that one stream renews.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{interval, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use wire::etcdserverpb::{LeaseKeepAliveRequest, LeaseLeasesRequest};

use super::{
    partition::Proxies,
    rig::{
        self,
        Side::{self, Ours, Stock},
    },
};
use crate::{
    harness::{
        api::Api,
        cluster::{Cluster, READY},
        oracle::Kind,
        wait,
    },
    node::lease::grant,
};

const TTL: i64 = 10;
/// A lease that is not renewed expires within this many rounds of three seconds.
const ROUNDS: usize = 5;

/// Starts a cluster that member 0 leads, with the leases 1 to `count`.
async fn start(sides: [Side; 3], count: i64) -> Result<(Cluster, Proxies)> {
    let mut cluster = Cluster::prepare(&[Kind::Real37; 3], &[])?;
    let mut proxies = Proxies::with_round_trip(Duration::from_millis(40));
    for (node, side) in cluster.nodes.iter_mut().zip(sides) {
        rig::install(node, side, Kind::Real37);
        proxies.insert(node).await?;
        node.start()?;
    }
    cluster.ready().await?;
    wait::until(READY, "member 0 leads", || cluster.lead(0)).await?;
    let (api, mut grants) = (Api::with_timeout(&cluster.nodes[0].url(), READY)?, JoinSet::new());
    for first in 1..=500 {
        let api = api.clone();
        grants.spawn(async move {
            for id in (first..=count).step_by(500) {
                grant(&api, id, TTL).await?;
            }
            Ok(())
        });
    }
    grants.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok((cluster, proxies))
}

/// Renews all leases on one stream as a Go client does, and checks the order of the responses.
/// Lease 0 does not exist.
async fn keep_alive(url: String, count: i64, rounds: usize) -> Result<()> {
    let (requests, queued) = mpsc::channel(16);
    let send = async move {
        let mut pace = interval(Duration::from_secs(3));
        for _ in 0..rounds {
            pace.tick().await;
            for id in 0..=count {
                requests.send(LeaseKeepAliveRequest { id }).await?;
            }
        }
        anyhow::Ok(())
    };
    let receive = async {
        let mut lease = Api::with_timeout(&url, READY)?.lease;
        let mut answers = lease.lease_keep_alive(ReceiverStream::new(queued)).await?.into_inner();
        for id in (0..rounds).flat_map(|_| 0..=count) {
            let answer = timeout(READY, answers.message()).await??.context("the stream ended")?;
            // A response that waited for earlier ones reports less than the full TTL.
            let ttls = id.signum()..=TTL * id.signum();
            ensure!(answer.id == id && ttls.contains(&answer.ttl), "{answer:?} for {id}");
        }
        Ok(())
    };
    tokio::try_join!(send, receive).map(drop)
}

async fn leases_outlast_a_frozen_leader(count: i64, rounds: usize) -> Result<(Cluster, Proxies)> {
    let (cluster, proxies) = start([Ours; 3], count).await?;
    keep_alive(cluster.nodes[0].url(), count, rounds).await.context("through the leader")?;
    let url = cluster.nodes[1].url();
    keep_alive(url.clone(), count, rounds).await.context("through a follower")?;
    let renewing = tokio::spawn(keep_alive(url.clone(), count, ROUNDS));
    cluster.nodes[0].process.as_ref().context("a process")?.signal(Signal::SIGSTOP)?;

    // A write to the silent leader fails as soon as its successor serves.
    let mut api = Api::with_timeout(&url, READY)?;
    let mut writer = api.clone();
    let lost = tokio::spawn(async move { writer.put("lost", "1").await });
    api.get("lost").await?;
    api.put("later", "1").await?;
    ensure!(lost.is_finished(), "the write still waits for the old leader");
    let error = lost.await?.err().context("the write succeeded")?;
    ensure!(error.message().ends_with("due to previous leader failure"), "{error:?}");
    renewing.await?.context("across the election")?;
    Ok((cluster, proxies))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_stream_keeps_many_leases_across_an_election() -> Result<()> {
    leases_outlast_a_frozen_leader(400, 1).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_one_stream_keeps_5000_leases_which_then_expire() -> Result<()> {
    let (cluster, _proxies) = leases_outlast_a_frozen_leader(5000, ROUNDS).await?;
    wait::until(READY, "the leases have expired", async || {
        let listed = cluster.nodes[1].api()?.lease.lease_leases(LeaseLeasesRequest {}).await?;
        ensure!(listed.get_ref().leases.is_empty(), "{} are left", listed.get_ref().leases.len());
        Ok(())
    })
    .await
}

/// A stock follower forwards one renewal at a time. With a second round trip for each, it would need
/// more than the TTL for 140 leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_mixed_clusters_keep_the_leases_that_stock_etcd_keeps() -> Result<()> {
    for (sides, count) in
        [([Stock; 3], 140), ([Ours, Stock, Ours], 140), ([Stock, Ours, Ours], 1000)]
    {
        let (cluster, _proxies) = start(sides, count).await?;
        let kept = keep_alive(cluster.nodes[1].url(), count, ROUNDS).await;
        kept.with_context(|| format!("{sides:?}"))?;
    }
    Ok(())
}
