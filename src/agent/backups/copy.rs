//! Copies the latest backup from the host that took it to another host's directories.

use std::{io, sync::Arc, time::Duration};

use backup::{BackupId, Manifest, Store, has_room};
use control::{BackupRecord, TakenBackup};
use futures::{StreamExt as _, stream::BoxStream};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::agentpb::{BackupChunk, BackupRequest};

use super::{
    error::{BackupError, Failure, Refusal, Transient},
    places::Places,
};
use crate::{cluster::Cluster, group::connection::Target};

/// The timeout for the first message of a transfer.
const FIRST_MAX: Duration = Duration::from_secs(30);

/// Fetches the last backup into each of this host's directories that lacks it. Returns whether any
/// copy was fetched.
pub(super) async fn fetch_last(
    places: &Places,
    record: &BackupRecord,
) -> Result<bool, BackupError> {
    let Some((taken, _)) = &record.taken else { return Ok(false) };
    if taken.host == places.cluster.host.name().unwrap_or_default() {
        return Ok(false);
    }
    let id: BackupId = taken.id.parse()?;
    let _turn = places.cluster.backups.turn.lock().await;
    let (mut is_fetched, mut faults) = (false, Vec::new());
    for store in &places.stores {
        let (folder, owned) = (store.folder(), store.clone());
        let fetched = match places.work(folder, move || owned.find(id)).await {
            Ok(Some(_)) => continue,
            Ok(None) => fetch(places, taken, id, store).await,
            Err(why) => Err(why),
        };
        is_fetched |= fetched.is_ok();
        faults.extend(fetched.err().map(|why| format!("{}: {why}", folder.display())));
    }
    if faults.is_empty() {
        return Ok(is_fetched);
    }
    Err(Failure::NotCopied { id, directories: faults }.into())
}

async fn fetch(
    places: &Places,
    taken: &TakenBackup,
    id: BackupId,
    store: &Store,
) -> Result<(), BackupError> {
    let cluster = &places.cluster;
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
    let folder = store.folder();
    let (begun, disk, host) = (store.clone(), places.disk(), places.host.clone());
    let bytes = manifest.stored.bytes;
    let begin = places.work(folder, move || {
        // This also removes the files of an earlier attempt, before the space check.
        let part = begun.begin(id, &host)?;
        has_room(&*disk, begun.folder(), bytes).map(|()| part)
    });
    let part = begin.await?;
    let pieces = chunks.map(|chunk| match chunk {
        Ok(chunk) => Ok(chunk.content),
        Err(status) => Err(status.message().to_owned()),
    });
    let expected = (manifest.stored.sha256.clone(), manifest.stored.bytes);
    let written = host::write_pieces(places.disk(), part.clone(), pieces, Some(expected)).await;
    let (finished, disk) = (store.clone(), places.disk());
    let finish = places.work(folder, move || match written {
        Ok(()) => finished.finish(&part, &manifest),
        Err(why) => {
            disk.remove_file(&part)?;
            Err(io::Error::other(why))
        }
    });
    finish.await?;
    places.remember(store).await;
    tracing::info!("copied backup {id} from {}", taken.host);
    Ok(())
}

/// Streams a local backup to another host: first the manifest, then the stored snapshot.
///
/// # Errors
/// `NotFound` if this host has no copy, `FailedPrecondition` if it has no usable directory.
pub(crate) async fn chunks(
    cluster: &Arc<Cluster>,
    id: &str,
) -> Result<BoxStream<'static, Result<BackupChunk, Status>>, Status> {
    let places = Places::of(cluster).await?;
    let id = id.parse::<BackupId>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    for store in &places.stores {
        let owned = store.clone();
        let open = places.work(store.folder(), move || {
            let found = owned.find(id)?.and_then(|backup| backup.manifest.ok());
            found.map(|it| Ok((serde_json::to_string(&it)?, owned.open(&it)?))).transpose()
        });
        let Ok(Some((manifest, file))) = open.await else { continue };
        let first = BackupChunk { manifest, ..BackupChunk::default() };
        let pieces = ReceiverStream::new(host::read_pieces(file)).map(|piece| match piece {
            Ok(content) => Ok(BackupChunk { content, ..BackupChunk::default() }),
            Err(error) => Err(Status::internal(error.to_string())),
        });
        return Ok(futures::stream::once(async { Ok(first) }).chain(pieces).boxed());
    }
    Err(Status::not_found(format!("this host has no backup {id}")))
}
