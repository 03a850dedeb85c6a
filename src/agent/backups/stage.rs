//! Receives the snapshot of a restore that is run from another machine.

use std::{io, path::PathBuf};

use disk::{Disk, Open};
use tonic::Status;
use wire::agentpb::{StageSnapshotRequest, StageSnapshotResponse};

use super::{error::BackupError, remote::blocking};
use crate::cluster::AgentContext;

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
    let prefix = format!("upload-{}-", host.name().unwrap_or("local"));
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
            disk.open(&file, mode)?.write_at(&request.content, request.offset)
        };
        write().map_err(|error| {
            BackupError::from(error).context(format!("cannot write {}", file.display()))
        })
    });
    written.await?;
    Ok(StageSnapshotResponse { path })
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
        let number = item.name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(".db"));
        number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
    });
    earlier.try_for_each(|item| disk.remove_file(&item.path))
}
