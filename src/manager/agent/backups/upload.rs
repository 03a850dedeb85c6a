//! Uploads backups and deltas from the leader agent's directories to the object stores. Each store
//! has its own task, so a slow store delays neither backups nor other stores. The other agents
//! probe the stores, and one of them uploads while the leader cannot.

mod failover;
mod parts;
pub(super) mod recheck;

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use backup::{BackupId, Directory, Inventory, ListedLocation, Step, Uploaded, Uploader};
use bucket::{Bucket, Credentials};
use host::UploadReport;
use host::problem::ProblemCode;
use sha2::{Digest, Sha256};
use spec::{BackupSpec, StoreUrl};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};

use self::parts::{PAUSE_MAX, Parts, time_for};
use super::{
    POLL_INTERVAL,
    dirs::BackupDirs,
    error::{BackupError, Transient},
    remote,
};
use crate::{
    admission::Operation,
    background::{Periodic, Round},
    backups::upload_reports::uploads,
    cluster::AgentContext,
    hosts,
    progress::ProgressSender,
};

/// The interval at which an idle store is listed again, or probed by a follower agent.
const RECHECK: Duration = Duration::from_secs(60 * 60);
/// The interval at which cached manifests are read again.
const REREAD: Duration = Duration::from_secs(24 * 60 * 60);
/// A check of the setup takes seconds while a directory hangs. The next one waits this many times as long.
const CHECK_SPACING: u32 = 4;
/// The timeout of a whole step. Each of its calls has a shorter one.
const STEP_MAX: Duration = Duration::from_secs(30 * 60);
/// A caller that waits for an upload gives up after the store has failed for `FAILS_MAX`, or made
/// no progress for `STALLS_MAX`.
const FAILS_MAX: Duration = Duration::from_secs(10);
const STALLS_MAX: Duration = Duration::from_secs(5 * 60);

/// Keeps one task running for each object store in the spec.
#[derive(Debug, Default)]
pub(crate) struct Uploads(BTreeMap<StoreUrl, oneshot::Receiver<()>>);

impl Periodic for Uploads {
    const NAME: &'static str = "uploads";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = POLL_INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let urls = desired(cluster).map_or_default(|desired| desired.stores);
        self.0.retain(|url, _| urls.contains(url));
        cluster.backups.uploads.lock().retain(|url, _| urls.contains(url));
        cluster.backups.store_listings.lock().retain(|url, _| urls.contains(url));
        for url in urls {
            self.0.entry(url.clone()).or_insert_with(|| {
                let task = Task { cluster: cluster.clone(), url };
                host::spawn_owned(task.run())
            });
        }
        let is_failing = cluster.backups.uploads.lock().values().any(|it| it.failure.is_some());
        Round::Reported { is_failing }
    }
}

/// The backup settings; `None` also if there is no cluster or this host is superseded.
fn desired(cluster: &AgentContext) -> Option<BackupSpec> {
    cluster.admit(Operation::Upload).ok()?;
    cluster.spec().ok()??.backup.clone()
}

/// Why none of this host's directories has the latest delta or the latest backup.
fn source_failure(cluster: &AgentContext) -> Option<String> {
    let unstored = cluster.backups.deltas.lock().unstored.clone();
    unstored.or_else(|| cluster.backups.uncopied.lock().clone())
}

struct Task {
    cluster: Arc<AgentContext>,
    url: StoreUrl,
}

/// The settings that a task started with. The task restarts when any of them changes.
struct Setup {
    dirs: BackupDirs,
    credentials: Credentials,
    term: Option<u64>,
}

impl Task {
    async fn run(self) {
        tokio::join!(Box::pin(self.keep_serving()), recheck::monitor(&self.cluster, &self.url));
    }

    async fn keep_serving(&self) {
        loop {
            if let Err(why) = self.serve().await {
                self.publish(UploadReport {
                    failure: Some(why.to_string()),
                    ..UploadReport::default()
                });
            }
            self.publish_listing(None);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Publishes the files of the store for catalogs; none while the store fails.
    fn publish_listing(&self, source: Option<ListedLocation>) {
        let mut listings = self.cluster.backups.store_listings.lock();
        listings.remove(&self.url);
        listings.extend(source.map(|source| (self.url.clone(), source)));
    }

    async fn serve(&self) -> Result<(), BackupError> {
        let dirs = BackupDirs::of(&self.cluster).await?;
        let (bucket, credentials) = remote::open(&self.cluster, &dirs.spec, &self.url).await?;
        let setup = Setup { dirs, credentials, term: self.cluster.leader_term() };
        let (sender, duty) = watch::channel(setup.term.is_some());
        if setup.term.is_some() {
            return self.upload(&setup, &bucket, &duty).await;
        }
        tokio::select! {
            biased;
            done = self.follow(&setup, &bucket, &duty) => done,
            () = Box::pin(failover::monitor(&self.cluster, &self.url, sender)) => Ok(()),
        }
    }

    /// Probes the store, and uploads if the probe passed and `duty` becomes set.
    async fn follow(
        &self,
        setup: &Setup,
        bucket: &Bucket,
        duty: &watch::Receiver<bool>,
    ) -> Result<(), BackupError> {
        let failure = remote::probe(bucket.clone()).await.err().map(|error| error.to_string());
        let has_access = failure.is_none();
        self.publish(UploadReport { failure, ..UploadReport::default() });
        let until = Instant::now() + if has_access { RECHECK } else { PAUSE_MAX };
        while Instant::now() < until && self.unchanged(setup).await.is_some() {
            if has_access && *duty.borrow() {
                tracing::info!("uploading to {} because the leader agent cannot", self.url);
                self.upload(setup, bucket, duty).await?;
                self.publish(UploadReport::default());
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Uploads until the setup changes or `duty` is cleared. Only the leader agent prunes.
    async fn upload(
        &self,
        setup: &Setup,
        bucket: &Bucket,
        duty: &watch::Receiver<bool>,
    ) -> Result<(), BackupError> {
        let (cluster, desired) = (&self.cluster, &setup.dirs.spec);
        let store = remote::store(&setup.dirs, bucket);
        let rules = setup.term.map(|_| desired.clone());
        let mut uploader = Box::new(Uploader::new(store.clone(), rules, self.checkpoint()));
        let (mut pause, mut due) = (None, Instant::now());
        let (mut listed, mut reread) = ((due, (None, 0)), due);
        let (mut checked, mut reach) = ((due, setup.dirs.clone()), Reach::default());
        // A stand-in finishes its transfer, so that no object is left without its manifest.
        let (mut is_sending, mut parts) = (false, Parts::default());
        // A part may bring the next step forward to this time.
        let mut earliest = due;
        while self.is_current(setup, &mut checked).await && (is_sending || *duty.borrow()) {
            let checks = *cluster.backups.store_checks.lock();
            let (started, record) =
                (Instant::now(), (cluster.control.state().backup.clone(), checks));
            // List again after a new backup, which a caller may be waiting for, or after a check
            // that may have found damage.
            if record != listed.1 || started > listed.0 + RECHECK {
                if checks != listed.1.1 || started > reread + REREAD {
                    uploader.reread();
                    reread = started;
                }
                uploader.refresh();
                listed = (started, record);
                due = if pause.is_some() { started } else { due };
                parts.retry_now();
            }
            if started < due {
                if parts.wait(POLL_INTERVAL.min(due - started)).await? {
                    due = earliest;
                }
                continue;
            }
            let (until_ms, revision) = {
                let recorded = cluster.backups.deltas.lock();
                (recorded.until_ms, recorded.revision)
            };
            let (dirs, now_s) = (checked.1.stores.clone(), cluster.now_ms() / 1000);
            let (step, inventory, has);
            (step, inventory, has, uploader) =
                Box::pin(run_step(uploader, &mut parts, dirs, now_s, desired.rate)).await?;
            if step.is_ok()
                && parts.is_due()
                && (uploader.is_sending() || *duty.borrow())
                && let Some(job) = uploader.next_part()
            {
                parts.start(job, now_s);
            }
            pause =
                step.is_err().then(|| base::Backoff::new(POLL_INTERVAL, PAUSE_MAX).after(pause));
            due = match &step {
                Ok(step) => started + least_time(*step, desired.rate),
                Err(_) => Instant::now() + pause.unwrap_or(POLL_INTERVAL),
            };
            earliest = step.as_ref().map_or(due, |it| started + time_for(it.bytes, desired.rate));
            self.publish_listing(
                inventory.map(|inventory| ListedLocation { store: store.store(), inventory }),
            );
            let has_all = |it: BackupId| it.epoch >= checked.1.epoch && it.revision >= revision;
            let is_complete = step.is_ok() && has.restorable_to.is_some_and(has_all);
            let report = reach.report(has, until_ms.filter(|_| is_complete));
            let failure = step.err().map(|it| it.to_string()).or_else(|| parts.failure());
            is_sending = failure.is_none() && uploader.is_sending();
            let warning = parts.warning().or(report.warning);
            let source_failure = source_failure(cluster);
            self.publish(UploadReport { failure, source_failure, warning, ..report });
        }
        Ok(())
    }

    fn checkpoint(&self) -> PathBuf {
        let name = format!("upload-{}", base::hex(&Sha256::digest(self.url.to_string())[..8]));
        self.cluster.host.settings.state_dir.join(name)
    }

    /// Whether the setup still applies. Updates the time of the next full check, and the usable directories.
    async fn is_current(&self, setup: &Setup, (due, dirs): &mut (Instant, BackupDirs)) -> bool {
        let (cluster, started) = (&self.cluster, Instant::now());
        let epoch = cluster.control.state().serving_lineage().map(|it| it.epoch.get());
        if started < *due
            && (cluster.leader_term(), epoch) == (setup.term, Some(dirs.epoch))
            && desired(cluster).as_ref() == Some(&dirs.spec)
        {
            return true;
        }
        let Some(usable) = self.unchanged(setup).await else { return false };
        (*due, *dirs) = (Instant::now() + CHECK_SPACING * started.elapsed(), usable);
        true
    }

    /// The currently usable directories, or `None` if the setup has changed.
    async fn unchanged(&self, setup: &Setup) -> Option<BackupDirs> {
        let (now, then) = (BackupDirs::of(&self.cluster).await.ok()?, &setup.dirs);
        let credentials = remote::credentials(&self.cluster, &now.spec, &self.url).await.ok()?;
        let is_same = (&now.spec, &now.uuid, &now.keyring)
            == (&then.spec, &then.uuid, &then.keyring)
            && credentials == setup.credentials
            && self.cluster.leader_term() == setup.term;
        is_same.then_some(now)
    }

    fn publish(&self, report: UploadReport) {
        let report = UploadReport { url: self.url.to_string(), ..report };
        let before = self.cluster.backups.uploads.lock().insert(self.url.clone(), report.clone());
        let before = before.unwrap_or_default();
        if let Some(why) = report.failure.filter(|why| before.failure.as_ref() != Some(why)) {
            tracing::warn!("backups: {}: {why}", self.url);
        }
        if let Some(id) = report.backup.filter(|id| before.backup.as_ref() != Some(id)) {
            tracing::info!("backup {id} uploaded to {}", self.url);
        }
    }
}

/// Passes a finished part to the uploader, and runs one step.
async fn run_step(
    mut uploader: Box<Uploader>,
    parts: &mut Parts,
    dirs: Vec<Directory>,
    now_s: u64,
    rate: Option<u64>,
) -> Result<(io::Result<Step>, Option<Inventory>, Uploaded, Box<Uploader>), BackupError> {
    let outcome = parts.take_outcome().await?;
    let work = remote::blocking(move || {
        let part = outcome.map(|it| uploader.finish_part(it));
        let step = uploader.step_without_part(&dirs, now_s);
        let inventory = uploader.inventory().filter(|_| step.is_ok());
        Ok((part, step, inventory, uploader.uploaded(), uploader))
    });
    let (part, step, inventory, has, uploader) =
        timeout(STEP_MAX, work).await.map_err(|_elapsed| Transient::UploadHangs)??;
    if let Some(sent) = part {
        parts.note_part(sent, rate);
    }
    if let Ok(step) = &step {
        parts.note_deltas(step.bytes, uploader.has_backup_to_send());
    }
    Ok((step, inventory, has, uploader))
}

/// Tracks the time before which all writes are in the store.
#[derive(Default)]
struct Reach {
    state: Option<BackupId>,
    uploaded_ms: Option<u64>,
}

impl Reach {
    /// `complete_ms` is the recorder's time, if the store has everything that was recorded.
    fn report(&mut self, has: Uploaded, complete_ms: Option<u64>) -> UploadReport {
        if has.restorable_to < std::mem::replace(&mut self.state, has.restorable_to) {
            self.uploaded_ms = None;
        }
        // The time of a delta is rounded up, and that of a backup down.
        let rounding = u64::from(has.restorable_to != has.backup);
        let reach_ms = has.restorable_to.map(|it| it.at_s.saturating_sub(rounding) * 1000);
        self.uploaded_ms = self.uploaded_ms.max(reach_ms).max(complete_ms);
        UploadReport {
            backup: has.backup.map(String::from),
            verified: has.verified.map(String::from),
            uploaded_ms: self.uploaded_ms,
            progress: has.progress,
            warning: has.warning,
            deletion_denied: has.is_deletion_denied,
            ..UploadReport::default()
        }
    }
}

/// The minimum time from the start of one step to the start of the next.
fn least_time(step: Step, rate: Option<u64>) -> Duration {
    let limited = time_for(step.bytes, rate);
    if step.has_more { limited } else { limited.max(POLL_INTERVAL) }
}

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
    let (Some((taken, _)), Some(spec), Some(desired)) = (record, spec, desired(cluster)) else {
        return Ok(());
    };
    let (id, mut faults) = (taken.id.parse::<BackupId>()?, Vec::new());
    // The leader may have to copy an earlier backup and this one, each after its zone's relay.
    let stalls_max = STALLS_MAX + 4 * time_for(taken.bytes, desired.copy_rate);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_at_once_unless_the_rate_is_limited_or_nothing_is_left() {
        let busy = Step { bytes: 5000, has_more: true };
        assert_eq!(least_time(busy, None), Duration::ZERO);
        assert_eq!(least_time(busy, Some(2000)), Duration::from_millis(2500));
        assert_eq!(least_time(Step::default(), Some(2000)), POLL_INTERVAL);
    }
}
