//! Keeps the snapshot of a restore that is run from another machine, which sends it or has it built.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{Scratch, WatchedDisk};
use disk::{DirItem, Disk as _, Open};
use tonic::Status;
use wire::agentpb::{StageSnapshotRequest, StageSnapshotResponse};

use super::{
    dirs::{in_dir, scratch_for_restore},
    error::BackupError,
};
use crate::cluster::AgentContext;

const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Shorter than a command's wait for a piece, so that the operator learns the cause.
const WORK_MAX: Duration = Duration::from_secs(80);
/// Ends the name of a snapshot that this agent has built.
pub const BUILT: &str = ".built";

/// Answers `StageSnapshot`. The first piece removes the sender's earlier file, and abandoned ones.
pub(crate) async fn stage(
    cluster: &AgentContext,
    request: StageSnapshotRequest,
) -> Result<StageSnapshotResponse, Status> {
    refuse_during_recovery(cluster)?;
    let StageSnapshotRequest { upload, total_bytes, offset, content, is_compressed } = request;
    let (staged, clock) = (&cluster.backups.staged, &cluster.host.settings.clock);
    let file = if offset == 0 {
        staged.release(upload);
        choose(cluster, upload, total_bytes).await?
    } else if let Some(file) = staged.heard(upload, clock.now()) {
        file
    } else {
        find(cluster, upload).await?
    };
    let path = file.display().to_string();
    if !content.is_empty() {
        staged.add_upload(upload, file.clone(), epoch(cluster), clock.now());
        let (disk, slots) = (watched_disk(cluster), file.with_file_name(prefix(cluster) + "*"));
        let written = in_dir(cluster, &slots, WORK_MAX, move || {
            let mode = if offset == 0 { Open::CreateNew } else { Open::Write };
            let content = if is_compressed { host::decompress_chunk(&content)? } else { content };
            disk.open(&file, mode)?.write_at(&content, offset)
        });
        written.await.map_err(|error| error.context(format!("cannot write {path}")))?;
    }
    Ok(StageSnapshotResponse { path, accepts_compressed: true })
}

/// Returns the path for a snapshot that this agent builds. Other operations leave it alone until the
/// second value is dropped.
pub(crate) async fn reserve_built(cluster: &AgentContext) -> Result<(PathBuf, Arc<()>), Status> {
    refuse_during_recovery(cluster)?;
    let (number, owner) = cluster.backups.staged.add_build(cluster.now_ms());
    let mut file = choose(cluster, number, 0).await?.into_os_string();
    file.push(BUILT);
    Ok((file.into(), owner))
}

/// The number in the path of a snapshot that an agent has received or built.
#[must_use]
pub fn staged_number(path: &str) -> Option<u64> {
    u64::from_str_radix(path.rsplit_once('-')?.1.split_once(".db")?.0, 16).ok()
}

pub(crate) fn watched_disk(cluster: &AgentContext) -> WatchedDisk {
    WatchedDisk::new(cluster.host.settings.disk.clone(), host::RECOVERY_RESERVE)
}

fn refuse_during_recovery(cluster: &AgentContext) -> Result<(), Status> {
    let text = "a recovery is in progress. Run `etcd-manager recover` to follow it";
    let is_running = cluster.control.state().recovery.is_some();
    if is_running { Err(Status::failed_precondition(text)) } else { Ok(()) }
}

fn epoch(cluster: &AgentContext) -> u64 {
    cluster.control.state().lineage().map_or(0, |it| it.epoch.get())
}

fn prefix(cluster: &AgentContext) -> String {
    format!("upload-{}-", cluster.host.name().unwrap_or("local"))
}

fn file_in(directory: &Path, cluster: &AgentContext, number: u64) -> PathBuf {
    directory.join(format!("{}{number:016x}.db", prefix(cluster)))
}

/// Removes the abandoned snapshots, and returns a path that has room for `bytes`.
async fn choose(cluster: &AgentContext, number: u64, bytes: u64) -> Result<PathBuf, BackupError> {
    let (candidates, disk) = (scratch_for_restore(cluster).await, watched_disk(cluster));
    remove(cluster, abandoned(cluster, &candidates).await).await;
    let first = candidates[0].clone();
    let chosen = in_dir(cluster, &first, WORK_MAX, move || {
        Scratch::choose(&disk, candidates, bytes..=bytes, true)
    });
    let scratch = chosen.await.map_err(|error| {
        let advice = "Free disk space there, or select another host with --agent";
        std::io::Error::other(format!("cannot write the snapshot: {error}. {advice}"))
    })?;
    Ok(file_in(scratch.directory(), cluster, number))
}

/// The file of an upload that began before this agent started.
async fn find(cluster: &AgentContext, number: u64) -> Result<PathBuf, Status> {
    for directory in scratch_for_restore(cluster).await {
        let (disk, file) = (watched_disk(cluster), file_in(&directory, cluster, number));
        let found = move || Ok(disk.exists(&file)?.then_some(file));
        if let Some(file) = in_dir(cluster, &directory, WORK_MAX, found).await? {
            return Ok(file);
        }
    }
    let text = "the first part of the snapshot is no longer on the host. Run the command again";
    Err(Status::failed_precondition(text))
}

/// This host's snapshots that no operation owns.
async fn abandoned(cluster: &AgentContext, directories: &[PathBuf]) -> Vec<DirItem> {
    let mut files = Vec::new();
    for directory in directories {
        let (disk, listed) = (watched_disk(cluster), directory.clone());
        let found = in_dir(cluster, directory, WORK_MAX, move || disk.list(&listed)).await;
        files.extend(found.unwrap_or_default());
    }
    let (prefix, epoch, now) = (prefix(cluster), epoch(cluster), cluster.host.settings.clock.now());
    files.retain(|file| {
        // Another host's name may start with this one's.
        let own = file.name.strip_prefix(&prefix).filter(|rest| !rest.contains('-'));
        let number = own.and_then(|_| staged_number(&file.name));
        number.is_some_and(|it| !cluster.backups.staged.is_owned(it, epoch, now))
    });
    files
}

async fn remove(cluster: &AgentContext, files: Vec<DirItem>) {
    for DirItem { path, .. } in files {
        let (disk, directory) = (watched_disk(cluster), path.with_file_name(""));
        let removed = in_dir(cluster, &directory, WORK_MAX, move || disk.remove_file(&path));
        if let Err(error) = removed.await {
            tracing::warn!("cannot remove the snapshot of an earlier restore: {error}");
        }
    }
}

/// Removes the snapshots that an earlier process built, once no restore can need them. An upload stays,
/// because its command may still be running.
pub(crate) async fn remove_built(cluster: &AgentContext) {
    let started_ms = cluster.now_ms();
    cluster.until(|state| state.formed_lineage().is_some()).await;
    // The log, which names the directory, may still be replaying.
    tokio::time::sleep(RETRY_DELAY).await;
    let mut files = abandoned(cluster, &scratch_for_restore(cluster).await).await;
    let ending = format!(".db{BUILT}");
    files.retain(|it| staged_number(&it.name) < Some(started_ms) && it.name.contains(&ending));
    if files.is_empty() {
        return;
    }
    while cluster.control.catch_up().await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    cluster.until(|state| state.recovery.is_none()).await;
    remove(cluster, files).await;
}
