//! The delta recorder leaves no watchers behind on the member that it reads from.

use anyhow::{Context, Result, ensure};
use client::{Client, ClientOptions};

use super::{SOON, await_recorded, managed};
use crate::harness::{api::Api, http, oracle::Kind, wait};

/// Waits until the member's counts of watchers and of watch streams are both in the range.
async fn await_watchers(url: &str, allowed: std::ops::RangeInclusive<u64>) -> Result<()> {
    wait::until(SOON, "the member has the expected number of watchers", async || {
        let page = http::request("GET", url, "/metrics")?.body;
        for name in ["etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_watch_stream_total"]
        {
            let value = page.lines().find_map(|line| line.strip_prefix(name)).context(name)?;
            ensure!(allowed.contains(&value.trim().parse()?), "{name} is{value}");
        }
        Ok(())
    })
    .await
}

async fn watchers_do_not_accumulate(kind: Kind) -> Result<()> {
    let managed = managed(kind, 1)?;
    let url = &managed.urls()[0];
    let mut api = Api::lazy(url)?;
    await_recorded(&managed)?;
    for round in 0..4 {
        api.put("key", &round.to_string()).await?;
        await_recorded(&managed)?;
    }
    await_watchers(url, 0..=1).await?;

    // The connection stays open, so only the reset of each stream can cancel these watchers.
    let client = Client::new(&[url], ClientOptions::default())?;
    let from = client.revision().await?;
    let mut watches = Vec::new();
    for _ in 0..3 {
        let mut watch = client.watch_all(from).await?;
        ensure!(watch.next().await?.created, "the first response confirms the watch");
        watches.push(watch);
    }
    await_watchers(url, 3..=4).await?;
    drop(watches);
    await_watchers(url, 0..=1).await?;
    client.revision().await?;
    Ok(())
}

#[tokio::test]
async fn watchers_do_not_accumulate_on_etcd_node() -> Result<()> {
    watchers_do_not_accumulate(Kind::Ours).await
}

#[tokio::test]
async fn watchers_do_not_accumulate_on_stock_etcd() -> Result<()> {
    watchers_do_not_accumulate(Kind::Real34).await?;
    watchers_do_not_accumulate(Kind::Real35).await
}
