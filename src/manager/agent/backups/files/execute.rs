//! Runs the reconciler's tasks on threads of their own, with time limits, and in turn with backups.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use backup::{
    BackupId, Catalog, DeltaId, Directory, FileId, ListedLocation,
    reconcile::{
        Action, Finding, HostListing, Kind, Outcome, Slot, Step, Surroundings, Task, Worker,
    },
};
use bucket::Bucket;
use futures::future::BoxFuture;
use sha2::{Digest as _, Sha256};

use super::{
    measure::{DeltaSizes, measure},
    setup::Setup,
};
use crate::{
    admission::Operation,
    backups::{
        catalog,
        dirs::{BYTES_A_SECOND, BackupDirs, WORK_MAX, in_slots},
        error::{BackupError, Failure},
        remote,
        verify::verify_and_log,
    },
    cluster::{AgentContext, lane::LaneWork},
};

/// The timeout of a task that may use the network. Each of its calls has a shorter one.
const REMOTE_MAX: Duration = Duration::from_secs(30 * 60);
/// Extends the time limit of a local read for a link of about 1 Mbit/s.
const SLOWNESS: u64 = 8;

/// By location.
#[derive(Debug, Default)]
pub(super) struct Workers(BTreeMap<PathBuf, (Arc<Worker>, DeltaSizes)>);

/// One task, with all that it needs.
struct Job {
    dirs: BackupDirs,
    to: Directory,
    bucket: Option<Bucket>,
    worker: Arc<Worker>,
    sizes: DeltaSizes,
    task: Arc<Task>,
}

impl Workers {
    pub(super) fn start(&mut self, setup: &Setup, task: Arc<Task>) -> BoxFuture<'static, Outcome> {
        let (dirs, dir) = (setup.dirs.clone(), task.at.store.dir());
        let Some((to, store)) = setup.find(dir) else {
            return Box::pin(async { Ok(Finding::Outdated).into() });
        };
        let (worker, sizes) = self.0.entry(dir.to_owned()).or_insert_with(|| {
            let url = store.as_ref().map_or_default(|(url, _)| url.to_string());
            let name = format!("upload-{}", base::hex(&Sha256::digest(url)[..8]));
            let checkpoint = dirs.cluster.host.settings.state_dir.join(name);
            let polled = dirs.cluster.backups.directory(dir).polled;
            (Arc::new(Worker::new(&dirs.host, checkpoint, polled)), DeltaSizes::default())
        });
        let (bucket, worker, sizes) = (store.map(|(_, it)| it), worker.clone(), sizes.clone());
        let job = Job { dirs, to, bucket, worker, sizes, task };
        Box::pin(async move {
            job.run().await.unwrap_or_else(|error| match error {
                BackupError::Failed(Failure::Io(error)) => Err(error).into(),
                other => Err(io::Error::other(other)).into(),
            })
        })
    }
}

impl Job {
    async fn run(self) -> Result<Outcome, BackupError> {
        let (cluster, action) = (self.dirs.cluster.clone(), &self.task.action);
        let (lane, slot) = (&cluster.backups.lane, self.task.slot());
        // A backup or a verification may be reading or writing the same files.
        let _turn = match action.kind() {
            _ if self.bucket.is_some() => None,
            Kind::Test => Some(lane.enter(LaneWork::Verification).await),
            Kind::Merge | Kind::Discard => None,
            _ if slot == Slot::Change => Some(lane.enter(LaneWork::Upkeep).await),
            Kind::Backup | Kind::History => {
                // A backup that is being taken only appears to be missing.
                lane.drained().await;
                None
            }
            _ => None,
        };
        let scratch = match (action, self.bucket.clone()) {
            (Action::Probe, Some(bucket)) => {
                return remote::probe(bucket).await.map(|_| Outcome::default());
            }
            (Action::Measure(volume), _) => {
                return Ok(
                    Ok(Finding::Measured(measure(&self.dirs, volume, &self.sizes).await?)).into()
                );
            }
            (Action::Prune(_) | Action::Relieve(_), _) if !self.may_delete() => {
                return Ok(Ok(Finding::Outdated).into());
            }
            (Action::Relieve(removal), _) => {
                let (names, dir) = (removal.names().join(", "), self.to.dir().display());
                tracing::info!("deleting {names} from {dir} for disk space");
                None
            }
            (Action::Test { .. }, _) => Some(self.dirs.create_scratch().await?),
            _ => None,
        };
        let surroundings = Surroundings {
            now: cluster.host.settings.clock.now(),
            wall_ms: cluster.now_ms(),
            verifies: self.dirs.spec.verify,
            copy_rate: self.dirs.spec.copy_rate,
            recorded: cluster.backups.deltas.lock().recorded(),
            scratch,
        };
        // Slow work has slots of its own, so that it cannot make the directory look hung.
        let (dir, limit) = (self.to.dir().to_owned(), self.limit());
        let slots = cluster.backups.directory(&dir.join(format!("{slot:?}"))).slots;
        let Self { worker, to, task, .. } = self;
        in_slots(slots, &dir, limit, move || Ok(worker.run(&to, &task, &surroundings))).await
    }

    /// The retention may have been raised, or a recovery started, while the task waited.
    fn may_delete(&self) -> bool {
        let cluster = &self.dirs.cluster;
        let is_allowed = match self.bucket {
            Some(_) => cluster.leader_term().is_some(),
            None => cluster.admit(Operation::DataUpkeep).is_ok(),
        };
        is_allowed
            && cluster
                .spec()
                .ok()
                .flatten()
                .is_some_and(|it| it.backup.as_ref() == Some(&self.dirs.spec))
    }

    fn limit(&self) -> Duration {
        let stored =
            Duration::from_secs(self.task.at.inventory.stored_bytes() / BYTES_A_SECOND * SLOWNESS);
        match self.task.slot() {
            Slot::Listing | Slot::Change if self.bucket.is_none() => WORK_MAX,
            Slot::Listing | Slot::Change | Slot::Transfer => REMOTE_MAX,
            Slot::Repair | Slot::Comparison => REMOTE_MAX + stored,
        }
    }
}

/// Logs what a task has done to backups.
pub(super) fn log(task: &Task, outcome: &Outcome) {
    let at = task.at.store.dir().display();
    match &task.action {
        Action::Prune(deletions) => {
            // The deletions are made in order, and the deltas come last.
            let done = &deletions[..outcome.changes.len().min(deletions.len())];
            let (backups, deltas) =
                done.split_at(done.partition_point(|it| matches!(it.file, FileId::Backup(_))));
            backups.iter().for_each(|it| tracing::info!("deleted {it} from {at}"));
            if let [earlier @ .., last] = deltas {
                tracing::info!("deleted {last} and {} earlier deltas from {at}", earlier.len());
            }
        }
        Action::Copy { transfer, step: Step::Install(_) } if outcome.error.is_none() => {
            let (id, from) = (transfer.manifest.id, transfer.from.dir().display());
            tracing::info!("copied backup {id} from {from} to {at}");
        }
        Action::Copy { transfer, step: Step::Abandon } => {
            tracing::info!("stopped copying backup {} to {at}", transfer.manifest.id);
        }
        _ => {}
    }
    if let Some(error) = &outcome.error {
        tracing::info!("backups: {at}: cannot {}: {error}", task.action.kind().verb());
    }
}

pub(super) async fn list_host(
    cluster: &AgentContext,
    host: &str,
    rate: Option<u64>,
    is_relay: bool,
) -> io::Result<HostListing> {
    let (locations, problems) = catalog::list_other(cluster, host, rate).await;
    if let (true, Some(problem)) = (locations.is_empty(), problems.into_iter().next()) {
        return Err(io::Error::new(ErrorKind::HostUnreachable, problem));
    }
    let is_busy = is_relay && catalog::is_busy(cluster, host).await;
    Ok(HostListing { locations, is_busy })
}

/// Withdraws the warnings that the files which a directory has got make obsolete.
pub(super) async fn follow_refill(
    dirs: BackupDirs,
    at: PathBuf,
    backups: Vec<BackupId>,
    runs: Vec<DeltaId>,
) {
    let (cluster, store) = (&dirs.cluster, dirs.stores.iter().find(|it| it.dir() == at));
    let gap = cluster.backups.deltas.lock().gap.clone();
    let gap = gap.filter(|gap| runs.iter().any(|run| run.contains(gap.needs.epoch, gap.after + 1)));
    if let Some((gap, store)) = gap.zip(store)
        && let Ok(listed) = dirs.on(store, |it| ListedLocation::list(it.store())).await
        && Catalog::new(vec![listed])
            .restorable_from(BackupId { revision: gap.after, ..gap.needs })
            .revision
            >= gap.needs.revision
    {
        let mut recorder = cluster.backups.deltas.lock();
        recorder.gap.take_if(|now| (now.after, now.needs) == (gap.after, gap.needs));
    }
    // The cluster's record of a failed verification is cleared if the new copy passes.
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let failed = record.failure.and_then(|failure| failure.id?.parse().ok());
    if let Some(id) = failed.filter(|id| backups.contains(id)) {
        verify_and_log(cluster, id).await;
    }
}
