//! Fifty backups under writes, a restore and a recovery, on disks that cannot hold the retention.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::oneshot::{self, error::TryRecvError};
use wire::etcdserverpb::PutRequest;

use super::SOON;
use crate::harness::{
    api::Api,
    hosts::{Hosts, Profile, joined},
    oracle::Kind,
    past_backups::{cluster_dir, plant, verified},
    safety::ensure_safety,
    wait,
};

const DATABASE_MB: u64 = 10;
/// The fixed part of the budget.
const RESERVE: u64 = 448 << 20;
const BACKUPS: u32 = 50;

fn backups_fit(server: Kind, has_bucket: bool) -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile { disk_mb: Some(1000), ..Profile::of(server) })?;
    let s3 = has_bucket.then(|| hosts.add_bucket()).transpose()?;
    // A running test restore would hide about 128 MiB of free space.
    hosts.succeed(&["backup", "create"])?;
    // The servers allocate their logs differently, so the rest of the disk is measured out now.
    for host in &hosts.numbers {
        let excess = hosts.free_bytes(*host)? - RESERVE - 10 * DATABASE_MB * 1_000_000;
        hosts.shell(*host, &format!("fallocate -l {excess} /var/filler"))?;
    }
    hosts.fill("/app/", DATABASE_MB)?;
    // The budget ignores the filler for two minutes.
    #[expect(clippy::disallowed_methods, reason = "nothing shows that this time has passed")]
    std::thread::sleep(Duration::from_secs(120));
    hosts.set("[backup]\nevery = '3s'\nkeep-hourly = 60\nkeep-deltas = '7d'")?;
    hosts.apply()?;
    hosts.succeed(&["backup", "create"])?;
    let ((stop, mut stopped), url) = (oneshot::channel::<()>(), hosts.url(16));
    let writer = hosts.as_user("app", async move || {
        let mut api = Api::lazy(&url)?;
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            api.kv.put(PutRequest { key: "/beat".into(), ..PutRequest::default() }).await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    });

    // The retention keeps one backup of each hour, so each new backup gets a copy with an hour of its own.
    let dirs = hosts
        .numbers
        .iter()
        .map(|it| cluster_dir(&hosts.backup_dir(*it)))
        .collect::<Result<Vec<_>>>()?;
    let (mut latest, mut planted) = (verified(&dirs[0])?.pop_last(), Vec::new());
    // A copy with the revision of an earlier backup would be sorted before that one.
    let state = |name: &Option<String>| Some(name.as_ref()?.split_once('-')?.1.to_owned());
    for hours_ago in (1..=BACKUPS).rev() {
        latest = wait::until_blocking(SOON, "another verified backup", || {
            let found = verified(&dirs[0])?.pop_last();
            ensure!(found > latest && state(&found) != state(&latest), "{}", hosts.log_of(15));
            Ok(found)
        })?;
        planted.push(plant(&dirs, latest.as_ref().context("a backup")?, hours_ago)?);
    }
    hosts.set("[backup]\nevery = '1h'")?;
    hosts.apply()?;
    drop(stop);
    joined(writer).context("a write failed")?;
    wait::until_blocking(SOON, "only the forecast is a problem", || {
        let status = hosts.status_of(15)?;
        let mut codes =
            status["problems"].as_array().context("problems")?.iter().map(|it| &it["code"]);
        let expected: &[&str] =
            if has_bucket { &[] } else { &["retention-exceeds-disk", "deltas-trimmed"] };
        ensure!(
            codes.all(|it| it == "low-disk-space" || expected.iter().any(|code| it == code)),
            "{status:#}"
        );
        Ok(())
    })?;
    if s3.is_some() {
        let listed = hosts.succeed(&["backup", "list"])?;
        ensure_safety!(planted.iter().all(|it| listed.contains(it)), "backups were lost: {listed}");
    }
    let (kept, events) = (verified(&dirs[0])?, hosts.succeed(&["events"])?);
    let deleted = Vec::from_iter(planted.iter().filter(|it| !kept.contains(*it)));
    ensure!(deleted.len() > 25 && kept.contains(&planted[0]), "{kept:?}");
    ensure!(deleted.iter().any(|it| events.contains(*it)), "{events}");
    restore_and_recover(&mut hosts, &planted[0])
}

fn restore_and_recover(hosts: &mut Hosts, backup: &str) -> Result<()> {
    hosts.succeed(&["restore", "--id", backup, "--yes"])?;
    hosts.succeed(&["backup", "create"])?;
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    hosts.network.cut(16)?;
    hosts.network.cut(17)?;
    wait::until_blocking(3 * SOON, "the recovery", || {
        hosts.succeed(&["recover", "--lost", "n2,n3", "--yes", "--accept-loss", "any"])
    })?;
    let keys = hosts.etcdctl_as("app", &[15], &["get", "/app/", "--prefix", "--keys-only"])?;
    ensure!(keys.out.matches("/app/").count() as u64 == 100 * DATABASE_MB, "{}", keys.err);
    Ok(())
}

#[test]
fn soak_etcd_node_fits_a_small_disk_r22() -> Result<()> {
    backups_fit(Kind::Ours, false)
}

#[test]
fn soak_etcd_node_fits_a_small_disk_with_a_bucket_r22() -> Result<()> {
    backups_fit(Kind::Ours, true)
}

#[test]
fn soak_stock_etcd_fits_a_small_disk_r22() -> Result<()> {
    backups_fit(Kind::Real37, false)
}

#[test]
fn soak_stock_etcd_fits_a_small_disk_with_a_bucket_r22() -> Result<()> {
    backups_fit(Kind::Real37, true)
}
