//! Deals with deltas that were recorded from a member before it was outvoted.
//!
//! The recorder marks its deltas as suspect, which triggers a backup. Each host then replaces the
//! deltas that this backup contradicts. A disagreement that remains is a warning until it is resolved.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backup::{BackupId, Catalog, Conflict, Directory, Manifest, Meter, Replaced};
use host::problem::ProblemCode;
use tokio::time::Instant;
use wire::agentpb::StoreListing;

use super::{
    catalog, damage::announce, deltas::saved::SUSPECT, dirs::BackupDirs, error::BackupError,
    metered, remote, repair::with_refill,
};
use crate::{
    admission::Operation,
    background::{BULK_LIMIT, Periodic, Round},
    cluster::{AgentContext, lane::LaneWork},
    progress::ProgressSender,
};

/// The pause before a comparison or a retry doubles between these limits. The first one gives the
/// other hosts time to replace their deltas.
const PAUSE_MIN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// This host's progress after a member was outvoted.
#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    /// The state after which the deltas of all sources are still to be compared.
    unsettled: Option<BackupId>,
    /// When the last step ended, and the pause after it.
    paused: Option<(Instant, Duration)>,
    warning: Option<String>,
}

impl Periodic for Conflicts {
    const NAME: &'static str = "delta conflicts";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = Duration::from_secs(2);
    const LIMIT: Duration = BULK_LIMIT;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        self.step(cluster).await;
        cluster.backups.deltas.lock().conflict.clone_from(&self.warning);
        Round::Reported { is_failing: self.warning.is_some() }
    }
}

impl Conflicts {
    /// Runs the next step, if there is one and it is due.
    async fn step(&mut self, cluster: &Arc<AgentContext>) {
        if self.paused.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return;
        }
        let suspect = cluster.backups.deltas.lock().suspect;
        if let Some(suspect) = suspect {
            // Directories that cannot be used are reported by the backup schedule.
            let Ok(dirs) = BackupDirs::of(cluster).await else { return };
            let Some(backup) = trusted_backup(&dirs, suspect).await else { return };
            self.warning = replace(&dirs, &backup).await.err().map(|error| {
                format!("cannot compare the deltas with backup {}: {error}", backup.id)
            });
            if self.warning.is_none() {
                cluster.backups.deltas.lock().suspect.take_if(|now| *now == suspect);
                (self.unsettled, self.paused) = (Some(BackupId { revision: 0, ..suspect }), None);
            }
        } else if let Some(after) = self.unsettled {
            let conflict = find(cluster, Meter::default(), move |catalog| {
                catalog.first_conflict(after.epoch, after.revision, i64::MAX)
            });
            let conflict = conflict.await;
            self.unsettled =
                conflict.as_ref().map(|it| BackupId { revision: it.revision - 1, ..after });
            self.warning = conflict.map(|it| it.to_string());
            if self.unsettled.is_none() && cluster.backups.deltas.lock().suspect.is_none() {
                SUSPECT.store(cluster, None).await;
            }
        } else {
            (self.paused, self.warning) = (None, None);
            return;
        }
        let pause = self.paused.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(2 * pause));
        self.paused = Some((Instant::now(), pause));
    }
}

/// The first conflict among the deltas of all hosts between a backup and the one before it.
pub(super) async fn before_backup(
    cluster: &AgentContext,
    id: BackupId,
    progress: &ProgressSender,
) -> Option<Conflict> {
    cluster.backups.deltas.lock().recorded()?;
    let meter = Meter::default();
    let conflict = find(cluster, meter.clone(), move |catalog| {
        let backups = catalog.listed_backups().map(|backup| backup.id);
        let before =
            backups.filter(|it| it.epoch == id.epoch && it.revision < id.revision).max()?;
        catalog.first_conflict(id.epoch, before.revision, id.revision)
    });
    let conflict =
        metered::step(progress, "checking the copies of the deltas".to_owned(), &meter, conflict);
    // A conflict suggests a corrupt member, and the next regular comparison may be hours away.
    conflict.await.inspect(|_| cluster.comparison.is_requested.store(true, Ordering::Relaxed))
}

async fn find(
    cluster: &AgentContext,
    meter: Meter,
    search: impl FnOnce(&Catalog) -> Option<Conflict> + Send + 'static,
) -> Option<Conflict> {
    let catalog = catalog::gather(cluster, StoreListing::Cached).await.catalog.with_meter(&meter);
    remote::blocking(move || Ok(search(&catalog))).await.ok().flatten()
}

/// The latest local backup that covers the suspect deltas, and whose hash a second member confirmed.
async fn trusted_backup(dirs: &BackupDirs, suspect: BackupId) -> Option<Manifest> {
    let mut trusted = Vec::new();
    for store in &dirs.stores {
        // An unreadable directory is reported by the repair of that directory.
        let backups = dirs.on(store, |it| it.list()).await.unwrap_or_default();
        let verified = backups.iter().filter(|it| it.is_trusted(dirs.spec.verify));
        trusted.extend(verified.filter_map(|it| it.whole().cloned()));
    }
    trusted.retain(|it| {
        // The members have disagreed, so a backup that was never compared does not count.
        it.id >= suspect && it.confirmed(true).is_ok()
    });
    trusted.into_iter().max_by_key(|it| it.id)
}

async fn replace(dirs: &BackupDirs, backup: &Manifest) -> Result<(), BackupError> {
    for store in &dirs.stores {
        let Replaced { set_aside, refilled } = replace_in(dirs, store, backup).await?;
        let Some(first) = set_aside.first() else { continue };
        let more = match set_aside.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let copied: i64 = refilled.iter().map(|run| run.end.revision - run.after).sum();
        let text = format!(
            "{}: backup {} contradicts delta {first}{more}, probably recorded from a corrupt member. Renamed to *.wrong; revisions copied from other sources: {copied}",
            dirs.location(store),
            backup.id
        );
        announce(&dirs.cluster, text).await;
    }
    Ok(())
}

async fn replace_in(
    dirs: &BackupDirs,
    store: &Directory,
    backup: &Manifest,
) -> Result<Replaced, BackupError> {
    let catalog = Arc::new(catalog::gather(&dirs.cluster, StoreListing::Cached).await.catalog);
    let _no_refill = dirs.cluster.backups.refill_lock.lock().await;
    let _guard = dirs.cluster.backups.lane.enter(LaneWork::Verification).await;
    let (scratch, backup) = (dirs.create_scratch().await?, backup.clone());
    let replaced = with_refill(dirs, store, &catalog, move |refill| {
        refill.replace_contradicted(&backup, &scratch)
    });
    Ok(replaced.await??)
}
