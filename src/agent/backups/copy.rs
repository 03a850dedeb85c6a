//! Copies the latest backup from the host that took it to another host's directories.

use std::{io, sync::Arc, time::Duration};

use backup::{BackupId, Manifest, Store, WatchedDisk};
use control::{BackupRecord, TakenBackup};
use futures::{StreamExt as _, stream::BoxStream};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::agentpb::{BackupChunk, BackupRequest};

use super::{
    dirs::BackupDirs,
    error::{BackupError, Failure, Refusal, Transient},
};
use crate::{cluster::AgentContext, group::connection::Target};

/// The timeout for the first message of a transfer.
const FIRST_MAX: Duration = Duration::from_secs(30);

/// The result of fetching a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetched {
    Nothing,
    Copied,
    /// The backup was taken before encryption was enabled.
    SkippedPlain,
}

/// Fetches the last backup into each of this host's directories that lacks it.
pub(super) async fn fetch_last(
    dirs: &BackupDirs,
    record: &BackupRecord,
) -> Result<Fetched, BackupError> {
    let Some((taken, _)) = &record.taken else { return Ok(Fetched::Nothing) };
    if taken.host == dirs.cluster.host.name().unwrap_or_default() {
        return Ok(Fetched::Nothing);
    }
    let id: BackupId = taken.id.parse()?;
    let _guard = dirs.cluster.backups.lock.lock().await;
    let (mut outcome, mut faults) = (Fetched::Nothing, Vec::new());
    for store in &dirs.stores {
        let (dir, owned) = (store.dir(), store.clone());
        let fetched = match dirs.work(dir, move || owned.find(id)).await {
            Ok(Some(_)) => continue,
            Ok(None) => fetch(dirs, taken, id, store).await,
            Err(why) => Err(why),
        };
        match fetched {
            Ok(fetched) => outcome = fetched,
            Err(why) => faults.push(format!("{}: {why}", dir.display())),
        }
    }
    if faults.is_empty() {
        return Ok(outcome);
    }
    Err(Failure::NotCopied { id, directories: faults }.into())
}

async fn fetch(
    dirs: &BackupDirs,
    taken: &TakenBackup,
    id: BackupId,
    store: &Store,
) -> Result<Fetched, BackupError> {
    let cluster = &dirs.cluster;
    let group = cluster.group.as_ref().ok_or(Refusal::NoGroup)?;
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
    let address = cluster.host.address_of(&taken.host, spec.as_deref());
    let address = address.ok_or_else(|| Transient::UnknownAddress(taken.host.clone()))?;
    let number = cluster.control.membership().map_or(0, |(_, group)| group);
    let request = BackupRequest { group: number, id: taken.id.clone() };
    let target = Target { host: &taken.host, address: &address };
    let mut chunks = group.peers.backup(target, request).await.map_err(BackupError::peer)?;
    let first = timeout(FIRST_MAX, chunks.message()).await;
    let first = first.map_err(|_elapsed| Transient::PeerTimeout(taken.host.clone()))?;
    let first = first.map_err(|status| BackupError::peer(status.message()))?;
    let manifest: Manifest = serde_json::from_str(&first.unwrap_or_default().manifest)
        .map_err(Failure::InvalidManifest)?;
    if manifest.id != id {
        return Err(Failure::WrongBackup { host: taken.host.clone(), id: manifest.id }.into());
    }
    if !store.accepts_copy(&manifest) {
        return Ok(Fetched::SkippedPlain);
    }
    let dir = store.dir();
    let (started, disk, host) = (store.clone(), dirs.disk(), dirs.host.clone());
    let bytes = manifest.stored.bytes;
    let disk = WatchedDisk::new(disk, cluster.backups.space.lock().budget(dir).for_member());
    let begin = dirs.work(dir, move || {
        // This also removes the files of an earlier attempt, before the space check.
        let part = started.begin(id, &host)?;
        disk.left_after(started.dir(), bytes).map(|_| part)
    });
    let part = begin.await?;
    let parts = chunks.map(|chunk| match chunk {
        Ok(chunk) => Ok(chunk.content),
        Err(status) => Err(status.message().to_owned()),
    });
    let expected = (manifest.stored.sha256.clone(), manifest.stored.bytes);
    let written = host::write_chunks(dirs.disk(), part.clone(), parts, Some(expected)).await;
    let (finished, disk) = (store.clone(), dirs.disk());
    let finish = dirs.work(dir, move || match written {
        Ok(()) => finished.finish(&part, &manifest),
        Err(why) => {
            disk.remove_file(&part)?;
            Err(io::Error::other(why))
        }
    });
    finish.await?;
    dirs.remember(store).await;
    tracing::info!("copied backup {id} from {}", taken.host);
    Ok(Fetched::Copied)
}

/// Streams a local backup to another host: first the manifest, then the stored snapshot.
///
/// # Errors
/// `NotFound` if this host has no copy, `FailedPrecondition` if it has no usable directory.
pub(crate) async fn chunks(
    cluster: &Arc<AgentContext>,
    id: &str,
) -> Result<BoxStream<'static, Result<BackupChunk, Status>>, Status> {
    let dirs = BackupDirs::of(cluster).await?;
    let id = id.parse::<BackupId>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    for store in &dirs.stores {
        let owned = store.clone();
        let open = dirs.work(store.dir(), move || {
            let found = owned.find(id)?.and_then(|backup| backup.manifest.ok());
            found.map(|it| Ok((serde_json::to_string(&it)?, owned.open(&it)?))).transpose()
        });
        let Ok(Some((manifest, file))) = open.await else { continue };
        let first = BackupChunk { manifest, ..BackupChunk::default() };
        let chunks = ReceiverStream::new(host::read_chunks(file)).map(|chunk| match chunk {
            Ok(content) => Ok(BackupChunk { content, ..BackupChunk::default() }),
            Err(error) => Err(Status::internal(error.to_string())),
        });
        return Ok(futures::stream::once(async { Ok(first) }).chain(chunks).boxed());
    }
    Err(Status::not_found(format!("this host has no backup {id}")))
}
