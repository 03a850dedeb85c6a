//! The entry points for backup requests, and the tasks that look after backups.
//!
//! The leader agent takes and verifies a backup when the spec's `[backup]` section makes one due,
//! and commits it to the control log. From there, `files` copies, uploads, checks and prunes it on each
//! host. Restoring from the files needs no agent.

mod agenda;
mod await_uploads;
mod binaries;
pub(crate) mod catalog;
mod check;
mod conflicts;
pub(crate) mod damage;
mod delegate;
mod deltas;
mod destination;
mod dirs;
pub(crate) mod error;
mod files;
mod inspect;
pub(crate) mod kit;
mod leftovers;
mod metered;
pub(crate) mod notes;
mod pace;
mod prune;
mod remote;
pub(crate) mod replaced;
mod retention_change;
mod reverify;
mod schedule;
mod send;
mod sources;
mod stage;
mod standby;
mod take;
pub(crate) mod upload_reports;
pub(crate) mod v2_keys;
mod verify;
mod zones;

use std::{sync::Arc, time::Duration};

use backup::BackupId;
use control::{BackupEntry, ControlError, Entry};
use tokio::time::timeout;
use tonic::Status;
use wire::agentpb::progress::Outcome;

use crate::{
    backups::{
        await_uploads::await_uploads,
        delegate::{Job, delegate},
        dirs::BackupDirs,
        error::{BackupError, Transient},
        verify::Copies,
    },
    cluster::AgentContext,
    hosts,
    progress::{ProgressSender, ProgressStream, in_task},
};

pub(crate) use check::{check, earlier_backups};
pub(crate) use deltas::{RecorderCheck, auth_state, flush, record_deltas, record_now};
pub(crate) use files::Files;
pub(crate) use inspect::{check_files, inspect};
pub(crate) use prune::prune_on_request;
pub(crate) use retention_change::retention_risks;
pub(crate) use schedule::Schedule;
pub(crate) use send::chunks;
pub use stage::{BUILT, staged_number};
pub(crate) use stage::{remove_built, reserve_built, stage, watched_disk};
pub(crate) use take::BackupKind;
pub use verify::observed;

/// The interval between rounds of the schedule.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The tolerated clock skew between hosts. A larger difference means that a clock was set back.
const CLOCKS_DIFFER: Duration = Duration::from_secs(60);
/// The timeout for the backup before a risky change, and for its upload.
const FIRST_MAX: Duration = Duration::from_secs(30 * 60);

/// What a change that is hard to undo needs from the backup before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// One stored copy, unless the cluster is not serving.
    IfServing,
    Stored,
    /// It must also pass the test restore, unless the spec disables verification.
    Verified,
}

/// Takes the backup before such a change, if backups are configured.
pub(crate) async fn take_first(
    cluster: &Arc<AgentContext>,
    need: Need,
    progress: &ProgressSender,
) -> Result<(), BackupError> {
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
    let Some(spec) = spec.filter(|spec| spec.backup.is_some()) else { return Ok(()) };
    if cluster.control.state().awaits_restore
        || need == Need::IfServing && hosts::observe(cluster, &spec).await.members.known().is_none()
    {
        return Ok(());
    }
    let verifies = need == Need::Verified && spec.backup.as_ref().is_some_and(|it| it.verify);
    cluster.extend_round(FIRST_MAX);
    let taken = timeout(FIRST_MAX, async {
        let (id, text) = match take::take(cluster, BackupKind::Manual, progress).await {
            Ok(taken) => (taken.id, taken.somewhere()),
            Err(cause) => return Box::pin(take_elsewhere(cluster, need, cause, progress)).await,
        };
        if !verifies {
            return Ok(text);
        }
        progress.note(text).await;
        Box::pin(verify::verify(cluster, id, Copies::Local, progress)).await
    });
    let taken = taken.await;
    let taken = taken.unwrap_or_else(|_elapsed| Err(Transient::BackupTimeout(FIRST_MAX).into()));
    progress.note(taken?).await;
    Ok(())
}

/// The other host also verifies and uploads its backup. A restore does not depend on that, because it
/// archives the data too (R12).
async fn take_elsewhere(
    cluster: &AgentContext,
    need: Need,
    cause: BackupError,
    progress: &ProgressSender,
) -> Result<String, BackupError> {
    let latest = || Some(cluster.control.state().backup.clone()?.taken?.0.id);
    let before = latest();
    match (delegate(cluster, Job::Create(BackupKind::Manual), cause, progress).await, latest()) {
        (Err(error), Some(id)) if need == Need::IfServing && before.as_ref() != Some(&id) => {
            Ok(format!("warning: backup {id} was created, but with errors: {error}"))
        }
        (result, _) => result,
    }
}

/// Waits for the last backup to reach the object stores, because uploads stop once the cluster is
/// destroyed or released.
pub(crate) async fn upload_last(cluster: &AgentContext, progress: &ProgressSender) {
    cluster.extend_round(FIRST_MAX);
    let uploaded = timeout(FIRST_MAX, await_uploads(cluster, false, progress)).await;
    let late = |_elapsed| Err(Transient::UploadTimeout(FIRST_MAX).into());
    if let Err(why) = uploaded.unwrap_or_else(late) {
        progress.note(why.to_string()).await;
    }
}

/// Handles `backup create`. With `may_delegate`, another host is asked if this one fails.
pub(crate) async fn create(
    cluster: Arc<AgentContext>,
    kind: BackupKind,
    may_delegate: bool,
) -> Result<ProgressStream, Status> {
    let may_delegate = may_delegate && !catalog::other_hosts(&cluster).is_empty();
    if let Err(error) = BackupDirs::of(&cluster).await
        && !(may_delegate && cluster.control.state().serving_lineage().is_some())
    {
        return Err(error.into());
    }
    let spec = cluster.spec().ok().flatten();
    let verifies = spec.is_none_or(|spec| spec.backup.as_ref().is_none_or(|it| it.verify));
    Ok(in_task(move |progress| async move {
        let taken = match take::take(&cluster, kind, &progress).await {
            Err(cause) if may_delegate => {
                let result = delegate(&cluster, Job::Create(kind), cause, &progress).await;
                // Another host may have recorded a more exact cause.
                if let Err(error) = &result
                    && cluster.control.state().backup.as_ref().is_none_or(|it| it.failure.is_none())
                {
                    note_failure(&cluster, None, error).await;
                }
                return progress.finish(result.map_err(|error| error.to_string())).await;
            }
            taken => taken.and_then(|it| Ok((it.id, it.everywhere()?))),
        };
        let (id, mut text) = match taken {
            Ok(taken) => taken,
            Err(reason) => {
                note_failure(&cluster, None, &reason).await;
                return progress.end(Outcome::Failed, reason.to_string()).await;
            }
        };
        let done = async {
            if verifies {
                progress.note(text).await;
                text = verify::verify(&cluster, id, Copies::Local, &progress).await?;
                if let Some(conflict) = conflicts::before_backup(&cluster, id, &progress).await {
                    progress.note(format!("warning: {conflict}")).await;
                }
            }
            await_uploads(&cluster, verifies, &progress).await.map(|()| text)
        };
        progress.finish(done.await.map_err(|error| error.to_string())).await;
    }))
}

/// Records a failure in the control log, unless it repeats the recorded one.
async fn note_failure(cluster: &AgentContext, id: Option<BackupId>, error: &BackupError) {
    let (id, reason) = (id.map(|id| id.to_string()), error.to_string());
    let is_inconclusive = matches!(error, BackupError::Inconclusive { .. });
    let known = cluster.control.state().backup.clone().and_then(|record| record.failure);
    if known.is_some_and(|known| (known.id, &known.reason) == (id.clone(), &reason)) {
        return;
    }
    tracing::warn!("backups: {reason}");
    if let Err(error) = note(cluster, BackupEntry::Failed { id, reason, is_inconclusive }).await {
        tracing::warn!("cannot record the backup failure: {}", base::ErrorChain(&error));
    }
}

async fn note(cluster: &AgentContext, entry: BackupEntry) -> Result<(), ControlError> {
    cluster.control.commit(Entry::Backup(entry)).await.map(drop)
}
