//! Recovery from a permanent loss of quorum, and restores of a whole cluster.
//!
//! This file handles the `recover` and `report` requests. `preview` collects evidence without
//! stopping anything, `view` derives the plan from it, and `render` prints it. Once a recovery is
//! committed, `driver` advances it on the leader agent. Crate `lineage` makes the decisions,
//! `control` records them, and `host` performs them.

pub(crate) mod archives;
pub(crate) mod backup_evidence;
pub(crate) mod boot_check;
pub(crate) mod driver;
pub(crate) mod error;
mod follow;
mod liveness;
pub(crate) mod outcome;
pub(crate) mod preparation;
pub(crate) mod preview;
mod records;
mod render;
pub(crate) mod restore;
pub(crate) mod salvage;
pub(crate) mod snapshot;
mod sources;
mod stock;
mod v2_keys;
pub(crate) mod view;

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use control::{
    ControlState, Entry, Leadership,
    recovery::{Addresses, Recovery, RecoveryRequest},
};

use futures::{
    FutureExt as _,
    future::{FusedFuture as _, OptionFuture},
};
use spec::ClusterSpec;
use tokio::time::Instant;
use tonic::Status;
use wire::agentpb::{
    EvidenceRequest, EvidenceResponse, RecoverRequest, ReportResponse, progress::Outcome,
};

use crate::{
    admission::Operation,
    backups,
    cluster::AgentContext,
    group_membership::reconcile_group,
    hosts,
    progress::{ProgressSender, ProgressStream, ended, in_task, precondition},
    recovery::{
        backup_evidence::{Outlook, Seed},
        driver::monitor,
        error::RecoveryError,
        follow::follow,
        liveness::confirm,
        preparation::Preparation,
        preview::{Preview, Snapshot},
        view::{Conclusion, View},
    },
};

/// The time for an interrupted preparation to end.
const CANCEL_MAX: Duration = Duration::from_secs(2);

/// Collects the evidence and returns the recovery plan. Any agent can do this, even if the control
/// group has no quorum.
///
/// # Errors
/// There is no cluster, or the request names an unknown host or a missing file.
pub(crate) async fn evidence(
    cluster: &Arc<AgentContext>,
    request: &EvidenceRequest,
) -> Result<EvidenceResponse, Status> {
    let confirmed = request.confirm_lost.as_slice();
    let spec = applied_spec(cluster)?;
    let preview = preview::ask_all_hosts(cluster, &spec).await;
    let preview = preview.map_err(precondition)?.with_trusted_records(request.trust_records);
    if let Some(unknown) = unknown_host(&spec, &preview.request, confirmed) {
        return Err(Status::not_found(unknown.to_string()));
    }
    let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
    let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, &spec);
    let in_progress = cluster.control.state().recovery.as_ref().map_or(0, |recovery| recovery.id);
    // `--lost` is ignored if the cluster has a quorum or a recovery is in progress.
    let is_needed = in_progress == 0 && observation.members.known().is_none();
    let confirmed = if is_needed { confirmed } else { &[] };
    let (preview, mut refused) = match confirm(cluster, &spec, preview.clone(), confirmed).await {
        Ok(confirmed) => (confirmed, String::new()),
        Err(refused) => (preview, refused.to_string()),
    };
    let file = Path::new(&request.snapshot);
    let host = cluster.host.name().unwrap_or_default().to_owned();
    let snapshot = snapshot_of(cluster, request, &host)?;
    let preview =
        preview.with_snapshot(snapshot).map_err(|error| Status::not_found(error.to_string()))?;
    let preview = Preview { skips_space_check: request.skip_space_check, ..preview };
    let mut view = View::of_preview(&preview, &observation);
    if !request.restores && view.verdict != Conclusion::Serves {
        let seed = Seed::find(view.seed.as_deref(), view.seed_end, &answers);
        let warnings = std::mem::take(&mut view.outlook.warnings);
        view.outlook = Box::pin(Outlook::of_preview(cluster, &preview, seed)).await;
        view.outlook.warnings.extend(warnings);
        view.outlook.warnings.extend(view.unread_logs());
        view.outlook.warnings.extend(v2_keys::warning(&spec, &observation));
    }
    if request.restores {
        refused = restore::refusal(&view).unwrap_or_default();
    }
    if refused.is_empty() && (request.has_v2_keys || v2_keys::are_in(cluster, &view, file).await) {
        refused = observation.refusal_of_v2_keys(&spec).unwrap_or_default();
    }
    let has_majority = has_majority(cluster);
    let is_desired = view.verdict != Conclusion::Serves && in_progress == 0;
    // Without a quorum of agents the client has its own message and exit status.
    if refused.is_empty() && is_desired && has_majority {
        let admitted = admit_dry_run(cluster, request, &observation).await;
        refused = admitted.err().map_or_default(|error| error.to_string());
    }
    let json = serde_json::to_string(&view).map_err(|error| Status::internal(error.to_string()))?;
    let auth = request.restores.then(|| backups::auth_state(cluster, &observation));
    let auth = OptionFuture::from(auth).await.flatten();
    Ok(EvidenceResponse {
        auth_enabled: auth.map(|auth| auth.enabled),
        auth_revision: auth.and_then(|auth| auth.revision),
        epoch_recipe: cluster.control.state().epoch_recipe().unwrap_or_default().to_owned(),
        text: view.text(),
        json,
        verdict: view.verdict.as_str().to_owned(),
        refused,
        in_progress,
        has_majority,
        host,
        restores: request.restores,
        has_v2_keys: request.has_v2_keys,
        serves: observation.members.known().is_some(),
        users_obstacle: observation.bad_password_file().map_or_default(|it| it.text),
    })
}

/// The checks of the real run that do not depend on the evidence.
async fn admit_dry_run(
    cluster: &AgentContext,
    request: &EvidenceRequest,
    observation: &plan::Observation,
) -> Result<(), RecoveryError> {
    cluster.admit(Operation::Rescue)?;
    if request.restores {
        Box::pin(restore::await_settled(cluster, observation)).await?;
    }
    Ok(())
}

/// The snapshot on `host` that a dry run asks about. Fails if its file does not exist.
fn snapshot_of<'a>(
    cluster: &AgentContext,
    request: &'a EvidenceRequest,
    host: &'a str,
) -> Result<Snapshot<'a>, Status> {
    let path = &request.snapshot;
    if !path.is_empty() && !cluster.host.settings.disk.exists(Path::new(path)).unwrap_or(true) {
        return Err(Status::not_found(format!("{path} does not exist")));
    }
    Ok(Snapshot { host, path, restores: request.restores, bytes: request.snapshot_bytes })
}

fn has_majority(cluster: &AgentContext) -> bool {
    matches!(cluster.control.leadership(), Leadership::Own(_) | Leadership::Other(_))
}

fn applied_spec(cluster: &AgentContext) -> Result<Arc<ClusterSpec>, Status> {
    let spec = cluster.spec().map_err(precondition)?;
    spec.ok_or_else(|| Status::failed_precondition("no spec has been applied yet"))
}

/// The error for the first host in `named` that has neither a node in the spec nor a voter.
fn unknown_host(
    spec: &ClusterSpec,
    request: &RecoveryRequest,
    named: &[String],
) -> Option<RecoveryError> {
    let voters = request.voters.values().map(|location| location.host.as_str());
    let hosts: BTreeSet<&str> =
        spec.nodes.iter().map(|node| node.host.as_str()).chain(voters).collect();
    let unknown = named.iter().find(|host| !hosts.contains(host.as_str()))?;
    let known = Vec::from_iter(hosts).join(", ");
    Some(RecoveryError::UnknownHost { host: unknown.clone(), known })
}

/// The report of recovery `id`, or of the latest one if `id` is 0.
///
/// # Errors
/// There is no such recovery.
pub(crate) fn report(state: &ControlState, id: u64) -> Result<ReportResponse, Status> {
    #[derive(serde::Serialize)]
    struct Document<'a> {
        #[serde(flatten)]
        recovery: &'a Recovery,
        outcome: Option<outcome::Outcome>,
    }
    let newest = || state.recovery.as_ref().or_else(|| state.recoveries.last());
    let found = if id == 0 { newest() } else { state.recovery_of(id) };
    let recovery = found.ok_or_else(|| match id {
        0 => Status::failed_precondition("this cluster has had no recovery"),
        _ => Status::not_found(format!("recovery {id} not found")),
    })?;
    let document = Document { recovery, outcome: outcome::Outcome::of(recovery) };
    let json =
        serde_json::to_string(&document).map_err(|error| Status::internal(error.to_string()))?;
    Ok(ReportResponse { text: render::report(recovery), json })
}

/// Starts a manual recovery and streams its progress. Runs on the leader agent.
pub(crate) fn begin(
    cluster: &Arc<AgentContext>,
    request: RecoverRequest,
    timeout: Duration,
) -> ProgressStream {
    // A command reports that it still runs by following its own restore's ID.
    if request.follow != 0 && request.follow == request.restore_id {
        cluster.restore_commands.send_replace(request.restore_id);
        return ended(Outcome::Converged, String::new());
    }
    let cluster = cluster.clone();
    in_task(|progress| async move {
        let mut started = Instant::now();
        let (outcome, text) =
            match Box::pin(carry_out(&cluster, request, &mut started, &progress)).await {
                Ok(id) => follow(&cluster, id, started, timeout, &progress).await,
                Err(error @ RecoveryError::LeaderChanged) => {
                    return progress.redirect(error.to_string()).await;
                }
                Err(error) => error.end(),
            };
        progress.end(outcome, text).await;
    })
}

/// Checks the request and commits the start of the recovery. Returns the recovery's ID. A
/// preparation moves `started`, from which the time limit counts.
async fn carry_out(
    cluster: &Arc<AgentContext>,
    request: RecoverRequest,
    started: &mut Instant,
    progress: &ProgressSender,
) -> Result<u64, RecoveryError> {
    if request.follow != 0 {
        return Ok(request.follow);
    }
    cluster.admit(Operation::Rescue)?;
    let spec = cluster.spec().map_err(RecoveryError::Spec)?.ok_or(RecoveryError::NoSpec)?;
    progress.note("checking all hosts".to_owned()).await;
    let (mut preview, serves) = observe(cluster, &spec, &request).await?;
    // Without clients to serve, a preparation gains nothing, and one failing host must not block the rescue (R19).
    let prepares = request.restores && serves && !cluster.control.state().awaits_restore;
    let Some(mut preparation) =
        Preparation::new(cluster, &spec, &preview, &request).filter(|_| prepares)
    else {
        if request.restores && !request.no_backup {
            preview = back_up_and_observe(cluster, &spec, &request, progress).await?;
        }
        return commit(cluster, &request, &preview, progress).await;
    };
    let only = tokio::time::timeout(CANCEL_MAX, cluster.preparing.lock()).await;
    let only = only.or(Err(RecoveryError::AlreadyPreparing))?;
    // The hosts will already have used the space that the restore needs.
    let request = RecoverRequest { snapshot_bytes: 0, ..request };
    let mut backup = None;
    let committed = Box::pin(async {
        let prepared = preparation.run(progress).await?;
        *started = Instant::now();
        let observed = Box::pin(async {
            let running = Box::pin(back_up_and_observe(cluster, &spec, &request, progress));
            let preview = backup.insert(running.fuse()).await?;
            if request.restore_id != 0 {
                preparation.await_command(progress).await?;
            }
            Ok::<_, RecoveryError>(preview)
        });
        let mut preview = tokio::select! {
            biased;
            () = progress.hung_up() => return Err(RecoveryError::Interrupted),
            preview = preparation.hold_during(observed) => preview?,
        };
        preparation.check_unchanged(&preview, progress)?;
        cluster.admit(Operation::Rescue)?;
        preview.request.prepared = Some(prepared);
        commit(cluster, &request, &preview, progress).await
    })
    .await;
    // The next leader agent continues with the same files.
    if let Err(error) = &committed
        && !matches!(error, RecoveryError::LeaderChanged)
    {
        preparation.cancel().await;
        // A commit that failed may still take effect.
        if !matches!(error, RecoveryError::Commit(_)) {
            record_cancellation(cluster, error).await;
        }
    }
    // An interrupted backup finishes, but does not hold up the next restore's preparation.
    drop(only);
    if let Some(backup) = backup.filter(|it| !it.is_terminated()) {
        drop(backup.await);
    }
    committed
}

async fn record_cancellation(cluster: &AgentContext, error: &RecoveryError) {
    let entry = Entry::event(format!("the restore was cancelled: {error}"));
    if let Err(error) = cluster.commit_as_leader(entry).await {
        tracing::warn!(%error, "cannot record that the restore was cancelled");
    }
}

/// R12: backs up the state that a restore replaces. That takes time, so the evidence is collected again.
async fn back_up_and_observe(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
    request: &RecoverRequest,
    progress: &ProgressSender,
) -> Result<Preview, RecoveryError> {
    if !request.no_backup {
        backups::take_first(cluster, backups::Need::IfServing, progress)
            .await
            .map_err(|error| RecoveryError::NoSafetyBackup(Box::new(error)))?;
    }
    Ok(observe(cluster, spec, request).await?.0)
}

async fn commit(
    cluster: &Arc<AgentContext>,
    request: &RecoverRequest,
    preview: &Preview,
    progress: &ProgressSender,
) -> Result<u64, RecoveryError> {
    let hosts = &request.confirm_lost;
    // The operator has changed their mind, and the file that the command unpacked may be gone.
    if request.restores && progress.has_hung_up() {
        return Err(RecoveryError::Interrupted);
    }
    let why = match hosts.as_slice() {
        [] if request.restores => "restore from a backup".to_owned(),
        [] if preview.request.addresses == Addresses::Changed => "change of addresses".to_owned(),
        [] => "loss of quorum".to_owned(),
        hosts => format!("loss of quorum; {} confirmed as permanently lost", hosts.join(", ")),
    };
    // With an agent of 1.3, the command applies them after the cluster has opened.
    let applies_users = request.applies_users
        && cluster.spec().ok().flatten().is_some_and(|it| !it.accounts.is_empty())
        && cluster.control.all_understand(control::recovery::USERS_VERSION).await.is_ok();
    let recovery_request = RecoveryRequest {
        why,
        manual: true,
        loss_max: request.max_loss,
        applies_users,
        ..preview.request.clone()
    };
    reconcile_group::dismiss(cluster, hosts).await?;
    monitor::begin(cluster, recovery_request, preview).await?;
    cluster.host.touch();
    Ok(cluster.control.state().recovery_number)
}

/// Collects the evidence, and checks that it allows the requested recovery. Also returns whether the
/// cluster serves.
async fn observe(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
    request: &RecoverRequest,
) -> Result<(Preview, bool), RecoveryError> {
    let hosts = &request.confirm_lost;
    let preview =
        preview::ask_all_hosts(cluster, spec).await?.with_trusted_records(request.trust_records);
    if let Some(unknown) = unknown_host(spec, &preview.request, hosts) {
        return Err(unknown);
    }
    let preview = confirm(cluster, spec, preview, hosts).await?;
    let snapshot = Snapshot {
        host: &request.snapshot_host,
        path: &request.snapshot,
        restores: request.restores,
        bytes: request.snapshot_bytes,
    };
    let mut preview =
        Preview { skips_space_check: request.skip_space_check, ..preview.with_snapshot(snapshot)? };
    if let Some(file) = &mut preview.request.snapshot {
        file.recipe.clone_from(&request.snapshot_recipe);
    }
    let observation = hosts::observe(cluster, spec).await;
    let serves = observation.members.known().is_some();
    let view = View::of_preview(&preview, &observation);
    if request.restores {
        restore::await_settled(cluster, &observation).await?;
        return restore::refusal(&view)
            .map_or(Ok((preview, serves)), |why| Err(RecoveryError::Blocked(why)));
    }

    // R1: nothing is stopped to find out whether a quorum may exist.
    match view.verdict {
        Conclusion::Serves => Err(RecoveryError::NotNeeded),
        Conclusion::Restart => Err(RecoveryError::QuorumPossible),
        Conclusion::Wait => {
            let reasons: BTreeSet<String> = view.missing.into_iter().collect();
            Err(RecoveryError::Blocked(Vec::from_iter(reasons).join("; ")))
        }
        Conclusion::Choose | Conclusion::Adopt => Ok((preview, serves)),
    }
}
