//! Receives the snapshot of a restore that is run from another machine.

use std::{io, path::PathBuf, time::Duration};

use disk::{Disk, Open};
use tonic::Status;
use wire::agentpb::{StageSnapshotRequest, StageSnapshotResponse};

use super::{error::BackupError, remote::blocking};
use crate::cluster::AgentContext;

const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Ends the name of a snapshot that this agent has built.
pub(crate) const BUILT: &str = ".built";

/// Answers `StageSnapshot`. The first piece removes the files of earlier uploads.
pub(crate) async fn stage(
    cluster: &AgentContext,
    request: StageSnapshotRequest,
) -> Result<StageSnapshotResponse, Status> {
    if cluster.control.state().recovery.is_some() {
        let text = "a recovery is in progress. Run `etcd-manager recover` to follow it";
        return Err(Status::failed_precondition(text));
    }
    let (directory, is_configured) = directory(cluster);
    let host = cluster.host.clone();
    let prefix = prefix(cluster);
    let file = directory.join(format!("{prefix}{:016x}.db", request.upload));
    let path = file.display().to_string();
    let written = blocking(move || {
        if is_configured {
            host.desired.permits_backup(&directory).map_err(BackupError::not_allowed)?;
        }
        let disk = &backup::WatchedDisk::new(host.settings.disk.clone(), host::RECOVERY_RESERVE);
        let write = || {
            if request.offset == 0 {
                disk.create_dir_all(&directory)?;
                remove_earlier(disk, &directory, &prefix)?;
                disk.left_after(&directory, request.total_bytes)?;
            }
            if request.total_bytes == 0 {
                return Ok(());
            }
            let mode = if request.offset == 0 { Open::CreateNew } else { Open::Write };
            let content = match request.is_compressed {
                true => host::decompress_chunk(&request.content)?,
                false => request.content,
            };
            disk.open(&file, mode)?.write_at(&content, request.offset)
        };
        write().map_err(|error| {
            BackupError::from(error).context(format!("cannot write {}", file.display()))
        })
    });
    written.await?;
    Ok(StageSnapshotResponse { path, accepts_compressed: true })
}

fn prefix(cluster: &AgentContext) -> String {
    format!("upload-{}-", cluster.host.name().unwrap_or("local"))
}

/// Removes the snapshots that an earlier process built, once no restore can need them. An upload stays,
/// because its command may still be running.
pub(crate) async fn remove_built(cluster: &AgentContext) {
    let (prefix, started_ms) = (prefix(cluster), cluster.now_ms());
    cluster.until(|state| state.formed_lineage().is_some()).await;
    // The log, which names the directory, may still be replaying.
    tokio::time::sleep(RETRY_DELAY).await;
    let ((directory, _), disk) = (directory(cluster), cluster.host.settings.disk.clone());
    let mut files = blocking(move || Ok(disk.list(&directory)?)).await.unwrap_or_default();
    let names = prefix.clone()..format!("{prefix}{started_ms:016x}");
    files.retain(|it| names.contains(&it.name) && it.name.contains(&format!(".db{BUILT}")));
    if files.is_empty() {
        return;
    }
    while cluster.control.catch_up().await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    cluster.until(|state| state.recovery.is_none()).await;
    let disk = cluster.host.settings.disk.clone();
    let removed =
        blocking(move || Ok(files.iter().try_for_each(|it| disk.remove_file(&it.path))?));
    if let Err(error) = removed.await {
        tracing::warn!("cannot remove the snapshot of an earlier restore: {error}");
    }
}

/// The scratch directory of `[backup]`, else the state directory; and whether the spec has chosen it.
fn directory(cluster: &AgentContext) -> (PathBuf, bool) {
    let spec = cluster.spec().ok().flatten();
    let desired = spec.as_ref().and_then(|spec| spec.backup.as_ref());
    let scratch =
        desired.and_then(|it| it.scratch.clone().or_else(|| Some(it.to.first()?.join("scratch"))));
    scratch.map_or_else(|| (cluster.host.settings.state_dir.clone(), false), |it| (it, true))
}

fn remove_earlier(disk: &dyn Disk, directory: &std::path::Path, prefix: &str) -> io::Result<()> {
    let mut earlier = disk.list(directory)?.into_iter().filter(|item| {
        let number =
            item.name.strip_prefix(prefix).and_then(|rest| Some(rest.split_once(".db")?.0));
        number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
    });
    earlier.try_for_each(|item| disk.remove_file(&item.path))
}
