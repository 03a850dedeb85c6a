//! Early compaction spares useful history and backups, and continues during a drain (R22).

use std::{ops::Range, time::Duration};

use anyhow::{Context, Result, ensure};

use super::{SOON, disaster::ask};
use crate::harness::{
    hosts::{Hosts, Profile, joined},
    note,
    oracle::Kind,
    phrases, wait,
};

/// The rate limit makes a snapshot take over ten seconds. Stock etcd needs room to rewrite the pages
/// of one batch, so the batch is scaled down with the quota.
const SETTINGS: &str = "[defaults.flags]\nquota-backend-bytes = 16777216\ncompaction-batch-limit = 8\n[backup]\nmax-bytes-per-second = 700000";

/// Writes 1.2% of the quota under each prefix, one every `pause_ms`, and overwrites a small key too.
fn write(hosts: &Hosts, keys: Range<u32>, rounds: usize, pause_ms: u64) -> Result<()> {
    ask(hosts, 15, async move |client| {
        let mut pace = tokio::time::interval(Duration::from_millis(pause_ms));
        for key in std::iter::repeat_n(keys, rounds).flatten() {
            pace.tick().await;
            // During a snapshot, stock etcd would need several times the space for larger values.
            for part in 0..10 {
                client.put(format!("k{key}/{part}"), vec![7; 20_000]).await?;
            }
            client.put("heartbeat", "1").await?;
        }
        Ok(())
    })
}

fn has_compacted(hosts: &Hosts) -> Result<bool> {
    Ok(hosts.succeed(&["events", "--output", "json"])?.contains(phrases::storage::HISTORY_LOST))
}

fn compacts_only_as_needed(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile { settings: SETTINGS, ..Profile::of(server) })?;
    hosts.succeed(&["backup", "create"])?;
    write(&hosts, 0..52, 1, 200)?;
    write(&hosts, 52..56, 1, 4000)?;
    ensure!(!has_compacted(&hosts)?, "current keys caused a compaction");

    let create = hosts.run_in_background(&["backup", "create"]);
    write(&hosts, 0..1, 8, 1000).context("during the backup")?;
    let output = joined(create)?;
    let backup = hosts.status_of(15)?["backup"].take();
    ensure!(output.code == 0 && backup["verification_level"] == "full", "{output:?}: {backup:#}");
    hosts.etcdctl(&["del", "k", "--prefix"])?;
    write(&hosts, 0..1, 8, 1200)?;
    wait::until_blocking(SOON, "the history is compacted", || {
        ensure!(has_compacted(&hosts)?);
        anyhow::Ok(())
    })?;

    hosts.succeed(&["drain", &hosts.host(17), "--timeout", "120s"])?;
    write(&hosts, 0..1, 90, 500)?;
    hosts.power_off(17)?;
    write(&hosts, 0..1, 90, 500)?;
    hosts.start_agent(17)?;
    note(&hosts.succeed(&["events"])?);

    ensure!(write(&hosts, 0..100, 1, 1).is_err(), "current keys fill the quota");
    wait::until_blocking(SOON, "the next step ends the drain", || {
        let status = hosts.status_of(15)?;
        ensure!(
            status["warnings"].to_string().contains("undrain")
                && status["next"]["command"].to_string().contains("undrain"),
            "{status:#}"
        );
        anyhow::Ok(())
    })?;
    hosts.etcdctl(&["del", "k", "--prefix"])?;
    hosts.succeed(&["undrain", &hosts.host(17)])?;
    wait::until_blocking(2 * SOON, "writes resume", || hosts.etcdctl(&["put", "k", "v"])).map(drop)
}

#[test]
fn soak_etcd_node_is_compacted_only_as_needed_r22() -> Result<()> {
    compacts_only_as_needed(Kind::Ours)
}

#[test]
fn soak_stock_etcd_is_compacted_only_as_needed_r22() -> Result<()> {
    compacts_only_as_needed(Kind::Real35)
}
