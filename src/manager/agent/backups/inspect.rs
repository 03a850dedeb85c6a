//! `backup verify`: has every host and object store check its copies of a backup and of the later deltas, restores the backup into a test
//! member, and then follows the deltas as a restore would.

use std::{sync::Arc, time::Duration};

use backup::{BackupId, Catalog, Directory, FileId, ListedLocation};
use tokio::{sync::oneshot, time::timeout};
use tonic::Status;
use wire::agentpb::{CheckBackupsRequest, CheckBackupsResponse, StoreListing};

use super::{
    catalog::{self, Gathered},
    damage::{examine, record_damage, scrub},
    delegate::{Job, delegate},
    dirs::BackupDirs,
    error::{BackupError, Failure},
    metered, remote,
    verify::{Copies, verify},
};
use crate::{
    cluster::{
        AgentContext,
        backup_files::{Repaired, Request},
    },
    forward::{Hosts, ask_all},
    progress::{ProgressSender, ProgressStream, forwarded, in_task},
};

/// The longest wait for another host to read and refill its files.
const CHECK_MAX: Duration = Duration::from_secs(30 * 60);

/// Verifies the backup whose name starts with `name`; the latest if that is empty. `may_delegate`: if this host cannot, another is asked.
pub(crate) async fn inspect(
    cluster: Arc<AgentContext>,
    name: String,
    may_delegate: bool,
) -> Result<ProgressStream, Status> {
    let may_delegate = may_delegate && !catalog::other_hosts(&cluster).is_empty();
    let dirs = match BackupDirs::of(&cluster).await {
        Err(error) if !may_delegate => return Err(error.into()),
        dirs => dirs,
    };
    let Gathered { catalog, .. } = catalog::gather(&cluster, StoreListing::Fresh).await;
    let ids = || catalog.listed_backups().map(|backup| backup.id);
    let id = match ids().max() {
        None => return Err(Status::not_found("there is no backup yet")),
        Some(latest) if name.is_empty() => latest,
        Some(_) => {
            backup::find(ids(), &name).map_err(|error| Status::not_found(error.to_string()))?
        }
    };
    Ok(in_task(move |progress| async move {
        let name = id.to_string();
        let result = match dirs {
            Ok(dirs) => run(&dirs, &catalog, id, &progress).await,
            Err(cause) => Err(BackupError::Inconclusive { id, cause: cause.to_string() }),
        };
        let result = match result {
            Err(cause @ BackupError::Inconclusive { .. }) if may_delegate => {
                delegate(&cluster, Job::Verify(&name), cause, &progress).await
            }
            result => result,
        };
        progress.finish(result.map_err(|error| error.to_string())).await;
    }))
}

async fn run(
    dirs: &BackupDirs,
    catalog: &Catalog,
    id: BackupId,
    progress: &ProgressSender,
) -> Result<String, BackupError> {
    let cluster = &dirs.cluster;
    progress.step(format!("reading all copies of backup {id} and of the later deltas")).await;
    let mut errors = Vec::new();
    // The snapshots in object stores are read by the verification.
    for store in remote::stores(dirs).await.0 {
        let listed = catalog.sources().iter().find(|it| it.store.dir() == store.dir());
        let Some(source) = &listed.map(|it| store.listed_as(it.inventory.clone())) else {
            continue;
        };
        let report = scrub(dirs, source, later_deltas(source, id).collect()).await?;
        for damage in report.damage {
            progress.note(format!("warning: {damage}")).await;
        }
        let location = source.store.dir().display();
        errors.extend(report.unreadable.values().map(|why| format!("{location}: {why}")));
    }
    for checked in check_everywhere(dirs, id).await {
        for note in checked.notes {
            progress.note(note).await;
        }
        errors.extend(checked.errors);
    }
    let verdict = verify(cluster, id, Copies::All, progress).await?;
    let Gathered { catalog, .. } = catalog::gather(cluster, StoreListing::Fresh).await;
    let (text, meter) =
        (format!("following the deltas after backup {id}"), catalog.meter().clone());
    let catalog = Arc::new(catalog);
    let read = catalog.clone();
    let followed = remote::blocking(move || follow_deltas(&read, id));
    let followed = metered::step(progress, text, &meter, followed).await;
    errors.extend(record_damage(cluster, &catalog).await);
    progress.note(followed?).await;
    if errors.is_empty() {
        return Ok(verdict);
    }
    Err(Failure::BadCopies { id, copies: errors }.into())
}

/// Follows the deltas after a backup, and describes how far they lead.
///
/// # Errors
/// They end because of damage, or the latest recorded state cannot be restored from any backup.
fn follow_deltas(catalog: &Catalog, id: BackupId) -> Result<String, BackupError> {
    let manifest = catalog.route_of(id).map(|route| route.manifest);
    let start = manifest.and_then(backup::Manifest::position);
    let until = catalog.restorable_from(id).revision;
    let reached =
        start.map_or(id.revision, |it| catalog.check_deltas(id.epoch, it, until).0.revision);
    let last = catalog.recorded_states().filter(|it| it.epoch == id.epoch).max().unwrap_or(id);
    if reached >= last.revision {
        return Ok(format!("the deltas after it are intact up to revision {reached}"));
    }
    let lost = catalog.sources().iter().flat_map(|source| &source.inventory.quarantined);
    let damaged = lost.copied().find(|delta| delta.contains(id.epoch, reached + 1));
    let cause = damaged.map(|delta| format!("{delta} is damaged and has no intact copy"));
    let cause = cause.or_else(|| catalog.faults().first().map(ToString::to_string));
    let later = catalog.route_to(id.epoch, last.revision).map(|route| route.manifest.id);
    match (cause, later.filter(|later| *later != id)) {
        (None, Some(later)) => Ok(format!(
            "its deltas end at revision {reached}; use backup {later} to restore the latest state"
        )),
        (Some(cause), Some(later)) => {
            Err(Failure::ChainBroken { id, reached, cause, later }.into())
        }
        (cause, None) => {
            let cause =
                cause.unwrap_or_else(|| "no reachable host or store has the next delta".to_owned());
            Err(Failure::RevisionsLost { id, reached, cause, last: last.revision }.into())
        }
    }
}

fn later_deltas(source: &ListedLocation, id: BackupId) -> impl Iterator<Item = FileId> {
    let deltas = source.inventory.deltas.iter().map(|(delta, _)| *delta);
    let later = deltas.filter(move |it| it.end.epoch == id.epoch && it.end.revision > id.revision);
    later.map(FileId::Delta)
}

/// A host that does not answer is a note, not an error: the verification is about the copies that a restore could use now.
async fn check_everywhere(dirs: &BackupDirs, id: BackupId) -> Vec<CheckBackupsResponse> {
    let hosts = catalog::other_hosts(&dirs.cluster);
    let others = ask_all(&dirs.cluster, Hosts::Named(&hosts), None, |mut agent, _| async move {
        let request = forwarded(CheckBackupsRequest { id: id.to_string(), suspects: None });
        let answer = timeout(CHECK_MAX, agent.check_backups(request)).await;
        Ok(answer.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))??.into_inner())
    });
    let (own, others) = tokio::join!(check_here(dirs, id), others);
    let others = others.into_iter().map(|(host, answer)| {
        answer.unwrap_or_else(|reason| CheckBackupsResponse {
            notes: vec![format!("warning: the copies on {host} were not checked: {reason}")],
            errors: Vec::new(),
        })
    });
    std::iter::once(own).chain(others).collect()
}

/// Answers `CheckBackups`.
pub(crate) async fn check_files(
    cluster: &Arc<AgentContext>,
    request: &CheckBackupsRequest,
    asks_others: bool,
) -> Result<CheckBackupsResponse, Status> {
    if let Some(suspects) = request.suspects.clone() {
        let errors =
            Box::pin(examine(&BackupDirs::of(cluster).await?, suspects, asks_others)).await;
        return Ok(CheckBackupsResponse { notes: Vec::new(), errors });
    }
    let id = request
        .id
        .parse::<BackupId>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let dirs = BackupDirs::of(cluster).await?;
    Ok(check_here(&dirs, id).await)
}

/// Reads this host's copies of a backup and the later deltas, and refills what is damaged or missing.
async fn check_here(dirs: &BackupDirs, id: BackupId) -> CheckBackupsResponse {
    let mut response = CheckBackupsResponse::default();
    for store in &dirs.stores {
        let checked = async {
            let source = dirs.on(store, Directory::listed).await?;
            let backups = source.inventory.backups.iter().filter_map(|backup| backup.whole());
            let backup = backups.filter(|it| it.id == id).map(|it| FileId::Backup(it.id));
            let report = scrub(dirs, &source, backup.chain(later_deltas(&source, id)).collect());
            let report = report.await?;
            let warnings = report.damage.iter().map(|damage| format!("warning: {damage}"));
            response.notes.extend(warnings);
            Ok::<_, BackupError>(report.unreadable.into_values().collect())
        };
        let errors: Vec<String> = checked.await.unwrap_or_else(|why| vec![why.to_string()]);
        let location = format!("{}:{}", dirs.host, store.dir().display());
        response.errors.extend(errors.iter().map(|why| format!("{location}: {why}")));
    }
    let (sender, repaired) = oneshot::channel();
    dirs.cluster.backups.files.request(Request::Repair(sender));
    match timeout(CHECK_MAX, repaired).await {
        Ok(Ok(Repaired { refilled, errors })) => {
            response.notes.extend(refilled);
            response.errors.extend(errors.iter().map(|why| format!("host {}: {why}", dirs.host)));
        }
        _ => response
            .errors
            .push(format!("host {}: the repair of its directories has not ended", dirs.host)),
    }
    response
}
