//! Renewals that arrive together with one of an expired lease, whose revocation is seconds away.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use tonic::Streaming;
use wire::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

use super::{grant, time_to_live};
use crate::harness::{api::Api, cluster::READY, wait};

/// The leader revokes 1,000 leases a second, by deadline.
const EXPIRING: Range<i64> = 1000..5000;
const LAST: i64 = EXPIRING.end - 1;
const SHORT_TTL: i64 = 5;
const LONG_TTL: i64 = 600;

pub(super) async fn check_renewals(leader: &Api, follower: &Api) -> Result<()> {
    for id in [100, 101] {
        grant(leader, id, LONG_TTL).await?;
    }
    for first in EXPIRING.step_by(500) {
        let grants = (first..first + 500).map(|id| {
            let api = leader.clone();
            async move { grant(&api, id, SHORT_TTL).await }
        });
        for granted in grants.collect::<JoinSet<_>>().join_all().await {
            granted?;
        }
        // All leases so far get nearly the same deadline, however long the grants take.
        let mut responses = renew_together(leader, (EXPIRING.start..first + 500).collect()).await?;
        while responses.message().await?.is_some() {}
    }
    // TimeToLive rounds down, so this lease shows 0 once the others have expired.
    let timer = grant(leader, 102, SHORT_TTL + 1).await?;
    wait::until(READY, "the leases expire", async || {
        ensure!(time_to_live(leader, timer).await?.ttl <= 0, "they have time left");
        Ok(())
    })
    .await?;
    tokio::try_join!(check_stream(leader, 100), check_stream(follower, 101))?;
    Ok(())
}

async fn check_stream(api: &Api, id: i64) -> Result<()> {
    let mut responses = renew_together(api, vec![id, LAST, id]).await?;
    let mut next_ttl = async || anyhow::Ok(responses.message().await?.context("no response")?.ttl);
    ensure!(next_ttl().await? == LONG_TTL);
    let expired = time_to_live(api, LAST).await?;
    ensure!(expired.ttl == 0, "the first response waited for the revocation: {expired:?}");
    ensure!(next_ttl().await? == 0);
    let (promised, left) = (next_ttl().await?, time_to_live(api, id).await?.ttl);
    // TimeToLive rounds down, and takes some time itself.
    ensure!((1..=left + 2).contains(&promised), "{promised} s were promised, {left} s are left");
    Ok(())
}

async fn renew_together(api: &Api, ids: Vec<i64>) -> Result<Streaming<LeaseKeepAliveResponse>> {
    let requests = tokio_stream::iter(ids.into_iter().map(|id| LeaseKeepAliveRequest { id }));
    Ok(api.clone().lease.lease_keep_alive(requests).await?.into_inner())
}
