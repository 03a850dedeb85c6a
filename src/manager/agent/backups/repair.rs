//! Keeps this host's backup directories intact: it finds damaged and missing files, and refills them from other copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use backup::{
    BackupId, Catalog, DeltaId, Directory, FileId, ListedLocation, PolledDirectory, Refill,
    Refilled,
};
use host::problem::ProblemCode;
use tokio::time::Instant;

use super::{
    catalog,
    damage::{announce, record_damage, scrub, total_bytes},
    dirs::{BYTES_A_SECOND, BackupDirs},
    error::BackupError,
    losses::Losses,
    scrub::{Scrub, stamps},
    space::refill_floor,
    verify::verify_and_log,
};
use crate::{
    admission::Operation,
    background::{BULK_LIMIT, Periodic, Round},
    cluster::{AgentContext, lane::LaneWork},
};

/// The interval at which the directories are listed.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The other hosts are listed whenever a directory's backups or gaps change, and then at intervals
/// that double between these limits.
const COMPARE_MIN: Duration = Duration::from_secs(5);
const COMPARE_MAX: Duration = Duration::from_secs(10 * 60);

/// The state of one directory.
#[derive(Debug, Default)]
struct Tracked {
    polled: PolledDirectory,
    scrub: Scrub,
    /// The intact backups and the holes at the last comparison.
    compared: (BTreeSet<BackupId>, Vec<DeltaId>),
    /// The time of the last comparison, and the pause after it.
    paused: Option<(Instant, Duration)>,
    /// Whether the disk had room for older history at the last comparison.
    had_room: bool,
    /// Files that cannot be read, with the reason.
    unreadable: BTreeMap<FileId, String>,
    /// Why the last refill was incomplete.
    refill_errors: Vec<String>,
}

/// Checks and repairs the directories while backups are enabled.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    directories: BTreeMap<PathBuf, Tracked>,
    losses: Losses,
}

impl Periodic for Repair {
    const NAME: &'static str = "backup repair";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = POLL_INTERVAL;
    const LIMIT: Duration = BULK_LIMIT;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        // Directories that cannot be used are reported by the backup schedule.
        let dirs = BackupDirs::polled(cluster).await.ok();
        let mut warnings = Vec::new();
        if let Some(dirs) = &dirs {
            for store in &dirs.stores {
                let directory = self.directories.entry(store.dir().to_owned()).or_default();
                let failure = directory.round(dirs, store, &mut self.losses).await.err();
                let failure = failure.map(|it| it.to_string());
                let unreadable = directory.unreadable.values().take(1);
                let all = failure.iter().chain(unreadable).chain(directory.refill_errors.first());
                warnings.extend(all.map(|why| format!("{}: {why}", store.dir().display())));
            }
            self.losses.report(dirs).await;
        }
        let is_failing = !warnings.is_empty();
        *cluster.backups.repair_warnings.lock() = warnings;
        Round::Reported { is_failing }
    }

    fn suspend(&mut self, cluster: &AgentContext) {
        cluster.backups.repair_warnings.lock().clear();
    }

    async fn wake(&mut self, cluster: &AgentContext) {
        cluster.backups.repair_now.notified().await;
    }
}

impl Tracked {
    async fn round(
        &mut self,
        dirs: &BackupDirs,
        store: &Directory,
        losses: &mut Losses,
    ) -> Result<(), BackupError> {
        let recorded = recorded(dirs);
        let (listed, cluster) = (store.store(), dirs.cluster.clone());
        let mut polled = std::mem::take(&mut self.polled);
        let listing = dirs.work(store.dir(), move || {
            let now = cluster.host.settings.clock.now();
            let poll = |store| polled.poll(store, now);
            let (source, modified) = cluster.backups.summaries.list_with(listed, now, poll)?;
            Ok((stamps(&*cluster.host.settings.disk, &source, modified)?, source, polled))
        });
        let (stamps, source, polled) =
            listing.await.map_err(|error| error.context("cannot check the backup files"))?;
        self.polled = polled;
        let source = store.listed_as(source.inventory);
        losses.observe(dirs, &source).await;
        self.unreadable.retain(|file, _| stamps.contains_key(file));
        let mut due = self.scrub.due(&stamps, Instant::now());
        due.extend(self.unreadable.keys().take(1));
        let report = scrub(dirs, &source, due.clone()).await?;
        self.unreadable.retain(|file, _| !due.contains(file));
        self.unreadable.extend(report.unreadable);

        let intact = source.inventory.backups.iter().filter_map(|it| Some(it.whole()?.id));
        let now = (intact.collect(), source.gaps(recorded));
        let has_room = dirs.cluster.backups.space.lock().roomy.contains(store.dir());
        let has_new_room = !std::mem::replace(&mut self.had_room, has_room) && has_room;
        let has_changed = has_new_room || now != self.compared || !report.damage.is_empty();
        if !has_changed && self.paused.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return Ok(());
        }
        let pause = self.paused.filter(|_| !has_changed).map(|(_, pause)| 2 * pause);
        self.paused = Some((Instant::now(), pause.unwrap_or(COMPARE_MIN).min(COMPARE_MAX)));
        let (mut had, _) = std::mem::replace(&mut self.compared, now);
        had.extend(source.inventory.backups.iter().map(|backup| backup.id));
        self.refill_errors = refill(dirs, store, &had).await?.0;
        Ok(())
    }
}

fn recorded(dirs: &BackupDirs) -> Option<BackupId> {
    dirs.cluster.backups.deltas.lock().recorded()
}

/// Copies missing files into a directory from other sources. Returns the errors, and a summary of
/// the lost files that were restored. Backups that are not in `had` are new, and are left out of
/// the summary.
pub(super) async fn refill(
    dirs: &BackupDirs,
    store: &Directory,
    had: &BTreeSet<BackupId>,
) -> Result<(Vec<String>, Option<String>), BackupError> {
    let cluster = &dirs.cluster;
    let catalog = Arc::new(catalog::gather_for_copies(cluster, dirs.spec.copy_rate).await);
    let Refilled { backups, revisions, mut errors } = copy_missing(dirs, store, &catalog).await?;
    errors.extend(record_damage(cluster, &catalog).await);
    if !backups.is_empty() {
        dirs.remember(store).await;
    }
    forget_filled_gap(dirs, store, &revisions).await;
    let lost = backups.iter().filter(|id| had.contains(id)).map(|id| format!("backup {id}"));
    let revisions =
        revisions.iter().map(|run| format!("revisions {} to {}", run.after + 1, run.end.revision));
    let mut lost: Vec<String> = lost.chain(revisions).collect();
    if lost.len() > 4 {
        let more = lost.split_off(3).len();
        lost.push(format!("{more} more"));
    }
    let summary = (!lost.is_empty()).then(|| {
        format!("{}: refilled {} from other copies", dirs.location(store), lost.join(", "))
    });
    if let Some(summary) = &summary {
        announce(cluster, summary.clone()).await;
    }
    verify_replaced(dirs, &backups).await;
    Ok((errors, summary))
}

/// Reads other sources without the backup lock, so that a slow one never delays a backup.
#[expect(clippy::redundant_closure_for_method_calls, reason = "a method path fixes the lifetime")]
async fn copy_missing(
    dirs: &BackupDirs,
    store: &Directory,
    catalog: &Arc<Catalog>,
) -> Result<Refilled, BackupError> {
    let (shared, mut refilled) = (&dirs.cluster.backups, Refilled::default());
    let _refilling = shared.refill_lock.lock().await;
    let has_work = with_refill(dirs, store, catalog, |refill| {
        // A crash may have left one. The next download reports a file that cannot be removed.
        refill.discard_download().unwrap_or_default();
        refill.has_work()
    });
    if !has_work.await? {
        return Ok(refilled);
    }
    // A backup that is being taken or fetched only appears to be missing.
    shared.lane.drained().await;
    for id in with_refill(dirs, store, catalog, |refill| refill.missing_backups()).await? {
        let copied = match with_refill(dirs, store, catalog, move |it| it.download(id)).await? {
            Ok(manifest) => {
                let _guard = shared.lane.enter(LaneWork::Upkeep).await;
                with_refill(dirs, store, catalog, move |it| it.install(&manifest)).await?
            }
            Err(error) => Err(error),
        };
        match copied {
            Ok(()) => refilled.backups.push(id),
            Err(error) => refilled.errors.push(format!("cannot copy backup {id}: {error}")),
        }
    }
    with_refill(dirs, store, catalog, move |refill| refill.copy_deltas(refilled)).await
}

pub(super) async fn with_refill<T: Send + 'static>(
    dirs: &BackupDirs,
    store: &Directory,
    catalog: &Arc<Catalog>,
    work: impl FnOnce(&Refill<'_>) -> T + Send + 'static,
) -> Result<T, BackupError> {
    let (listed, catalog, host) = (store.clone(), catalog.clone(), dirs.host.clone());
    let (rules, recorded, floor) =
        (dirs.spec.for_dirs(), recorded(dirs), refill_floor(dirs, store).await);
    let now_s = dirs.cluster.now_ms() / 1000;
    let bytes = catalog.sources().iter().map(total_bytes).max().unwrap_or_default();
    let bytes = bytes * dirs.spec.copy_rate.map_or(1, |rate| 1 + BYTES_A_SECOND / rate);
    let done = dirs.work_on(store.dir(), bytes, move || {
        let target = listed.listed()?;
        Ok(work(&Refill {
            target: &target,
            catalog: &catalog,
            rules: &rules,
            recorded,
            floor,
            host: &host,
            now_s,
        }))
    });
    done.await.map_err(|error| error.context("cannot refill the backup files"))
}

/// Withdraws the recorder's warning about a gap whose revisions have all arrived.
async fn forget_filled_gap(dirs: &BackupDirs, store: &Directory, refilled: &[DeltaId]) {
    let gap = dirs.cluster.backups.deltas.lock().gap.clone();
    let is_refilled = |after: i64, epoch| refilled.iter().any(|run| run.contains(epoch, after + 1));
    let Some(gap) = gap.filter(|gap| is_refilled(gap.after, gap.needs.epoch)) else { return };
    let Ok(source) = dirs.on(store, |it| ListedLocation::list(it.store())).await else {
        return;
    };
    let start = BackupId { revision: gap.after, ..gap.needs };
    if Catalog::new(vec![source]).restorable_from(start).revision >= gap.needs.revision {
        let mut state = dirs.cluster.backups.deltas.lock();
        state.gap.take_if(|now| (now.after, now.needs) == (gap.after, gap.needs));
    }
}

/// Clears the cluster's record of a backup that failed its verification, if the new copy passes.
async fn verify_replaced(dirs: &BackupDirs, copied: &[BackupId]) {
    let record = dirs.cluster.control.state().backup.clone().unwrap_or_default();
    let failed = record.failure.and_then(|failure| failure.id?.parse().ok());
    if let Some(id) = failed.filter(|id| copied.contains(id)) {
        verify_and_log(&dirs.cluster, id).await;
    }
}
