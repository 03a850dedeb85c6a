//! Records the writes between two backups. Every host records for itself, so the loss of one host leaves no gap on the others.
//!
//! This file decides where recording starts, and where it continues after a gap. [`recorder`] follows the cluster from there, [`auth`]
//! polls access control, and [`triggers`] requests a backup when deltas are not enough. The design is in docs/backups/reference.md.

mod audit;
mod auth;
mod directories;
mod endpoints;
pub(crate) mod flush;
mod handover;
mod leases;
mod outvoted;
mod recorder;
pub(super) mod saved;
mod triggers;
mod watcher;

use std::{sync::Arc, time::Duration};

use backup::{BackupId, Recording};
use host::problem::ProblemCode;
use tokio::time::{Instant, sleep};

use self::{
    endpoints::Endpoints,
    recorder::{Recorder, is_outdated},
    watcher::Break,
};
use super::{
    POLL_INTERVAL,
    dirs::BackupDirs,
    error::{BackupError, Transient},
};
use crate::{
    admission::Operation,
    background::{Periodic, Round},
    cluster::{
        AgentContext,
        delta_state::{Activity, DeltaState, Gap},
    },
};

pub(crate) use auth::auth_state;
pub(super) use directories::last_recorded;
pub(super) use triggers::Triggers;

/// The pause after the backup directories have failed.
const RETRY: Duration = Duration::from_secs(3);
/// The longest wait of [`record_now`], and the interval at which it checks.
const NOW_MAX: Duration = Duration::from_secs(5);
const NOW_POLL: Duration = Duration::from_millis(100);

/// Records deltas whenever the spec enables them, for the agent's lifetime.
pub(crate) async fn record_deltas(cluster: Arc<AgentContext>) {
    let endpoints = Endpoints::new(cluster.clone());
    tokio::join!(
        Box::pin(record_while_desired(&cluster, &endpoints)),
        Box::pin(endpoints.keep_current()),
        Box::pin(auth::poll(&cluster, &endpoints)),
        Box::pin(outvoted::mark_suspect(&cluster, || record_now(&cluster))),
    );
}

/// Reports on the recorder, which follows a stream and has no rounds.
#[derive(Debug, Default)]
pub(crate) struct RecorderCheck;

impl Periodic for RecorderCheck {
    const NAME: &'static str = "deltas";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = RETRY;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let state = cluster.backups.deltas.lock();
        Round::Reported {
            is_failing: state.is_late(cluster.now_ms()) || state.partial_failure.is_some(),
        }
    }
}

/// Stores everything written until now without waiting for the next delta to be due.
pub(crate) async fn record_now(cluster: &AgentContext) {
    let (now_ms, limit) = (cluster.now_ms(), Instant::now() + NOW_MAX);
    let is_behind = || cluster.backups.deltas.lock().until_ms.is_some_and(|until| until < now_ms);
    while is_behind() && Instant::now() < limit {
        cluster.backups.next_delta.notify_one();
        sleep(NOW_POLL).await;
    }
}

async fn record_while_desired(cluster: &Arc<AgentContext>, endpoints: &Endpoints) {
    loop {
        let Some(every) = desired_interval(cluster) else {
            flush::report(cluster).await;
            *cluster.backups.deltas.lock() = DeltaState::default();
            sleep(cluster.cadence.pause(POLL_INTERVAL)).await;
            continue;
        };
        {
            let mut state = cluster.backups.deltas.lock();
            let progress_ms = state.activity.map_or_else(|| cluster.now_ms(), |it| it.progress_ms);
            state.activity = Some(Activity { progress_ms, every });
        }
        let recorded = match BackupDirs::of(cluster).await {
            Ok(dirs) => Box::pin(record(&dirs, endpoints)).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = recorded {
            cluster.backups.deltas.lock().fail(reason.to_string());
            sleep(RETRY).await;
        }
    }
}

/// `delta-every`, unless deltas are disabled, the cluster does not exist or is being recovered, or
/// this host has left it.
fn desired_interval(cluster: &AgentContext) -> Option<Duration> {
    let every = cluster.spec().ok().flatten()?.backup.as_ref()?.deltas?;
    (cluster.admit(Operation::DataUpkeep).is_ok() && !cluster.is_retired()).then_some(every)
}

/// Where and why a recording broke off.
struct Broken {
    epoch: u64,
    revision: i64,
    cause: Break,
}

impl Broken {
    /// The state at a revision of this epoch, for comparisons.
    const fn state(&self, revision: i64) -> BackupId {
        BackupId { epoch: self.epoch, revision, at_s: 0 }
    }

    /// Reports the gap, which a backup of `revision` or a later one closes.
    fn report(&self, cluster: &AgentContext, revision: i64) {
        let gap = Gap::new(self.revision, self.state(revision), self.cause.to_string());
        cluster.backups.deltas.lock().open_gap(gap);
    }
}

/// Records from the end of the stored files until the settings change.
async fn record(dirs: &BackupDirs, endpoints: &Endpoints) -> Result<(), BackupError> {
    let cluster = &dirs.cluster;
    let Some(epoch) = prepare(dirs).await? else {
        sleep(POLL_INTERVAL).await;
        return Ok(());
    };
    let mut broken: Option<Broken> = None;
    while !is_outdated(dirs) {
        let floor = broken.as_ref().map(|broken| broken.state(broken.revision + 1));
        let ends = directories::ends(dirs).await?;
        let end = ends.into_iter().find(|(id, _)| id.epoch >= epoch && Some(*id) >= floor);
        let (epoch, recording) = match (end, &broken) {
            (Some((id, position)), _) => {
                broken.iter().for_each(|broken| broken.report(cluster, broken.revision + 1));
                (id.epoch, Recording::new(position, base::unix_ms(id.taken())))
            }
            // Continue from the present, before the backup is taken. Starting from the backup instead could be too late again.
            (None, Some(broken)) if broken.cause.is_same_history() => {
                let requested_ms = cluster.now_ms();
                let now = endpoints.connect(None).await.map_err(BackupError::member)?.revision;
                broken.report(cluster, now.max(broken.revision + 1));
                (broken.epoch, Recording::unanchored(now, requested_ms))
            }
            // Revisions of another history must not be appended to these deltas.
            (None, Some(broken)) => {
                broken.report(cluster, broken.revision + 1);
                sleep(POLL_INTERVAL).await;
                continue;
            }
            (None, None) => return Err(Transient::FilesDisappeared.into()),
        };
        let recorder = Recorder::new(dirs, endpoints, epoch, recording);
        let Some(cause) = Box::pin(recorder.run()).await? else { break };
        broken = Some(Broken { epoch, revision: recorder.revision(), cause });
        sleep(NOW_POLL).await;
    }
    Ok(())
}

/// Reports a gap that the directories already have. Returns the epoch to record in, or `None` if a
/// backup must come first.
async fn prepare(dirs: &BackupDirs) -> Result<Option<u64>, BackupError> {
    let ends = directories::ends(dirs).await?;
    let epoch = ends.last().map(|(id, _)| id.epoch).filter(|epoch| *epoch >= dirs.epoch);
    directories::clear(dirs).await;
    let coverage = directories::coverage(dirs).await;
    let coverage = coverage.filter(|it| it.backup.id.epoch >= dirs.epoch);
    // Without this second reading, a first backup that has just arrived would look unusable.
    let is_unusable = epoch.is_none() && directories::ends(dirs).await?.is_empty();
    let missing = missing_base(dirs);
    let mut state = dirs.cluster.backups.deltas.lock();
    state.lacks_backup = epoch.is_none() && coverage.is_none();
    match coverage {
        Some(it) if is_unusable => {
            let needs = BackupId { at_s: it.end.at_s + 1, ..it.end };
            let reason = "recording cannot continue from the last delta or backup".to_owned();
            state.open_gap(Gap::new(it.restorable_to.revision, needs, reason));
        }
        Some(it) if it.end.revision > it.restorable_to.revision => {
            let reason = "no delta has the next revision".to_owned();
            state.open_gap(Gap::new(
                it.restorable_to.revision,
                BackupId { at_s: 0, ..it.end },
                reason,
            ));
        }
        _ => {}
    }
    if state.lacks_backup {
        state.until_ms = None;
        state.fail(missing);
    }
    Ok(epoch)
}

/// Why a host without a backup of this epoch does not record.
fn missing_base(dirs: &BackupDirs) -> String {
    let taken = dirs.cluster.control.state().backup.clone().and_then(|record| record.taken);
    let is_current = |id: &str| id.parse::<BackupId>().is_ok_and(|id| id.epoch >= dirs.epoch);
    match taken {
        Some((it, _))
            if is_current(&it.id) && dirs.cluster.host.name().is_some_and(|own| own != it.host) =>
        {
            format!("backup {}, the base for deltas, is still being copied to this host", it.id)
        }
        _ => "this host has no backup yet to use as the base for deltas".to_owned(),
    }
}
