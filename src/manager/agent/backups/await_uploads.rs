//! Waits until the latest backup has reached the object stores.

use std::time::Duration;

use backup::BackupId;
use spec::BackupSpec;
use tokio::time::{Instant, sleep};

use super::{
    POLL_INTERVAL,
    error::{BackupError, Transient},
    upload_reports::uploads,
};
use crate::{admission::Operation, cluster::AgentContext, hosts, progress::ProgressSender};

/// The wait ends after the store has failed for `FAILS_MAX`, or made no progress for `STALLS_MAX`.
const FAILS_MAX: Duration = Duration::from_secs(10);
const STALLS_MAX: Duration = Duration::from_secs(5 * 60);

/// Describes the copy that the leader agent must finish before it can upload.
fn awaited_copy(answers: &[hosts::HostAnswer], desired: &BackupSpec) -> Option<String> {
    let leader = answers.iter().find(|it| it.leads)?;
    let (host, id) = (&leader.host, leader.facts.as_ref().ok()?.copied_backup.as_ref()?);
    let limit = desired.copy_rate.map_or("", |_| " (limited by max-copy-bytes-per-second)");
    Some(format!("the upload waits for host {host} to copy backup {id}{limit}"))
}

/// Waits until every object store has the last backup, whichever agent uploads it. With `verified`,
/// also waits for its verification result.
pub(super) async fn await_uploads(
    cluster: &AgentContext,
    verified: bool,
    progress: &ProgressSender,
) -> Result<(), BackupError> {
    let record = cluster.control.state().backup.clone().and_then(|record| record.taken);
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
    let desired = spec
        .as_ref()
        .filter(|_| cluster.admit(Operation::Upload).is_ok())
        .and_then(|it| it.backup.clone());
    let (Some((taken, _)), Some(spec), Some(desired)) = (record, spec, desired) else {
        return Ok(());
    };
    let (id, mut faults) = (taken.id.parse::<BackupId>()?, Vec::new());
    // The leader may have to copy an earlier backup and this one, each after its zone's relay.
    let stalls_max = STALLS_MAX
        + 4 * Duration::from_secs(desired.copy_rate.map_or(0, |rate| taken.bytes / rate));
    for (at, url) in desired.stores.iter().enumerate() {
        let mut shown = String::new();
        let (mut last, mut moved, mut worked) = (None, Instant::now(), Instant::now());
        loop {
            let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
            let report = uploads(&desired, &answers).swap_remove(at);
            let step = awaited_copy(&answers, &desired)
                .unwrap_or_else(|| format!("uploading the backup to {url}"));
            if step != shown {
                progress.step(step.clone()).await;
                shown = step;
            } else if report.progress.is_none() && last.is_some() {
                // Replaces the last figures of a transfer that has finished.
                progress.waiting(step);
            }
            let there = if verified { report.verified } else { report.backup };
            if there.and_then(|it| it.parse().ok()) >= Some(id) {
                break;
            }
            if let Some(now) = report.progress.filter(|now| Some(now) != last.as_ref()) {
                progress.waiting(format!("{url}: {now}"));
                (last, moved, worked) = (Some(now), Instant::now(), Instant::now());
            }
            if report.failure.is_none() {
                worked = Instant::now();
            }
            if worked.elapsed() > FAILS_MAX || moved.elapsed() > stalls_max {
                let why =
                    report.failure.as_deref().unwrap_or("no progress; see `etcd-manager status`");
                faults.push(format!("{url}: {why}"));
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    if faults.is_empty() {
        return Ok(());
    }
    Err(Transient::NotUploaded { id, stores: faults }.into())
}
