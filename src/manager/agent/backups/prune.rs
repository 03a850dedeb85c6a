//! `backup prune`: applies the retention at once, and reports the verdict on each backup.

use std::{io, sync::Arc};

use backup::{Depth, Directory, Evaluated, FileId};
use spec::BackupSpec;
use tokio::sync::oneshot;
use tonic::Status;
use wire::agentpb::{PruneBackupsRequest, PruneBackupsResponse};

use super::{catalog, dirs::BackupDirs, error::BackupError, remote};
use crate::{
    admission::Operation,
    cluster::{AgentContext, backup_files::Request, lane::LaneWork},
    forward::{Hosts, ask_all},
    progress::forwarded,
};

/// The applied rules, unless a recovery has started that may read the files.
fn current_rules(cluster: &AgentContext) -> Option<BackupSpec> {
    cluster.admit(Operation::DataUpkeep).ok()?;
    cluster.spec().ok()??.backup.clone()
}

async fn prune_directories(dirs: &BackupDirs) -> PruneBackupsResponse {
    let mut report = PruneBackupsResponse::default();
    let _guard = dirs.cluster.backups.lane.enter(LaneWork::Upkeep).await;
    // The retention may have been raised while the lock was held by a backup.
    let Some(rules) = current_rules(&dirs.cluster).filter(|it| it.to == dirs.spec.to) else {
        let text = "the settings have changed or a recovery has started, so nothing was deleted";
        report.warnings.push(format!("host {}: {text}", dirs.host));
        return report;
    };
    let now_s = dirs.cluster.now_ms() / 1000;
    for store in &dirs.stores {
        let (owned, rules) = (store.clone(), rules.for_dirs());
        let work = move || prune_store(&owned, &rules, now_s);
        add(&mut report, &dirs.location(store), dirs.work(store.dir(), work).await);
    }
    report
}

fn prune_store(store: &Directory, rules: &BackupSpec, now_s: u64) -> io::Result<Evaluated> {
    store.prune(rules, now_s, |deletion| {
        if let FileId::Backup(_) = deletion.file {
            tracing::info!("deleted {deletion} from {}", store.dir().display());
        }
    })
}

fn add(report: &mut PruneBackupsResponse, location: &str, pruned: Result<Evaluated, BackupError>) {
    match pruned {
        Ok(evaluated) => {
            report.lines.push(format!("{location}:"));
            report.lines.extend(evaluated.lines().map(|(_, line)| line));
        }
        Err(why) => report.errors.push(format!("{location}: {why}")),
    }
}

/// Prunes this host's directories. The leader agent also prunes the object stores, because only its
/// spec is certain to be the latest.
async fn prune_here(cluster: &Arc<AgentContext>) -> Result<PruneBackupsResponse, Status> {
    let dirs = BackupDirs::of(cluster).await?;
    let mut report = prune_directories(&dirs).await;
    report.errors.extend(dirs.faults.iter().map(|why| format!("host {}: {why}", dirs.host)));
    let rules = current_rules(cluster).filter(|it| *it == dirs.spec);
    let Some(rules) = rules.filter(|_| cluster.leader_term().is_some()) else { return Ok(report) };
    let ((stores, faults), now_s) = (remote::stores(&dirs).await, cluster.now_ms() / 1000);
    report.errors.extend(faults);
    for store in stores {
        let (location, rules) = (dirs.location(&store), rules.clone());
        let pruned = remote::blocking(move || Ok(prune_store(&store, &rules, now_s)?)).await;
        add(&mut report, &location, pruned);
    }
    Ok(PruneBackupsResponse { covers_stores: true, ..report })
}

/// Answers `PruneBackups`. With `asks_others`, every host prunes.
pub(crate) async fn prune_on_request(
    cluster: Arc<AgentContext>,
    asks_others: bool,
) -> Result<PruneBackupsResponse, Status> {
    cluster.admit(Operation::DataUpkeep).map_err(|why| {
        Status::failed_precondition(format!("cannot prune the backups now: {why}"))
    })?;
    let hosts = if asks_others { catalog::other_hosts(&cluster) } else { Vec::new() };
    let others = ask_all(&cluster, Hosts::Named(&hosts), None, |mut agent, _| async move {
        Ok(agent.prune_backups(forwarded(PruneBackupsRequest {})).await?.into_inner())
    });
    // A caller that disconnects must not release the lock while files are being deleted.
    let (shared, (sender, own)) = (cluster.clone(), oneshot::channel());
    host::spawn(async move {
        let report = Box::pin(prune_here(&shared)).await;
        shared.backups.files.request(Request::Relist(Depth::Names));
        drop(sender.send(report));
    });
    let (own, others) = tokio::join!(own, others);
    let mut report = match own.map_err(|error| Status::internal(error.to_string()))? {
        Err(status) if hosts.is_empty() => return Err(status),
        own => own.unwrap_or_else(|status| PruneBackupsResponse {
            errors: vec![status.message().to_owned()],
            ..Default::default()
        }),
    };
    for (host, answer) in others {
        match answer {
            Ok(other) => {
                report.lines.extend(other.lines);
                report.warnings.extend(other.warnings);
                report.errors.extend(other.errors);
                report.covers_stores |= other.covers_stores;
            }
            Err(reason) => report.warnings.push(format!("host {host} was not pruned: {reason}")),
        }
    }
    Ok(report)
}
