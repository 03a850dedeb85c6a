//! A backup's way from the host that took it to the folders of another.

use std::{io, sync::Arc, time::Duration};

use backup::{BackupId, Manifest, Store, has_room};
use control::{BackupRecord, TakenBackup};
use futures::{StreamExt as _, stream::BoxStream};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::agentpb::{BackupChunk, BackupRequest};

use super::places::Places;
use crate::{cluster::Cluster, group::connection::Target};

/// Longest wait for the beginning of a backup.
const FIRST_MAX: Duration = Duration::from_secs(30);

/// Has the last backup in every folder of this host: it is there, as in one that all hosts share, or is fetched. Returns whether any
/// was.
///
/// # Errors
/// Why not everywhere.
pub(super) async fn fetch_last(places: &Places, record: &BackupRecord) -> Result<bool, String> {
    let Some((taken, _)) = &record.taken else { return Ok(false) };
    if taken.host == places.cluster.host.name().unwrap_or_default() {
        return Ok(false);
    }
    let id: BackupId = taken.id.parse()?;
    let _turn = places.cluster.backups.turn.lock().await;
    let (mut is_fetched, mut faults) = (false, Vec::new());
    for store in &places.stores {
        let (folder, looked) = (store.folder(), store.clone());
        let fetched = match places.work(folder, move || looked.find(id)).await {
            Ok(Some(_)) => continue,
            Ok(None) => fetch(places, (taken, id), store).await,
            Err(why) => Err(why),
        };
        is_fetched |= fetched.is_ok();
        faults.extend(fetched.err().map(|why| format!("{}: {why}", folder.display())));
    }
    if faults.is_empty() {
        return Ok(is_fetched);
    }
    Err(format!("this host has no copy of backup {id} in {}", faults.join("; ")))
}

async fn fetch(
    places: &Places,
    (taken, id): (&TakenBackup, BackupId),
    store: &Store,
) -> Result<(), String> {
    let cluster = &places.cluster;
    let group = cluster.group.as_ref().ok_or("this agent is alone")?;
    let spec = cluster.spec()?;
    let address = cluster.host.address_of(&taken.host, spec.as_deref());
    let address = address.ok_or_else(|| format!("where {} is reached is not known", taken.host))?;
    let number = cluster.control.membership().map_or(0, |(_, group)| group);
    let request = BackupRequest { group: number, id: taken.id.clone() };
    let target = Target { host: &taken.host, address: &address };
    let mut chunks = group.peers.backup(target, request).await?;
    let first = timeout(FIRST_MAX, chunks.message()).await;
    let first = first.map_err(|_elapsed| format!("{} sends nothing", taken.host))?;
    let first = first.map_err(|status| status.message().to_owned())?;
    let manifest: Manifest = serde_json::from_str(&first.unwrap_or_default().manifest)
        .map_err(|error| format!("its manifest is not understood: {error}"))?;
    if manifest.id != id {
        return Err(format!("{} sends {}", taken.host, manifest.id));
    }
    let folder = store.folder();
    let (begun, disk, host) = (store.clone(), places.disk(), places.host.clone());
    let bytes = manifest.stored.bytes;
    let begin = places.work(folder, move || {
        // What an earlier try has left is gone then.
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
    tracing::info!("has a copy of backup {id}, from {}", taken.host);
    Ok(())
}

/// A backup of this host for another: its manifest, then its packed snapshot.
///
/// # Errors
/// `NotFound`, `FailedPrecondition`.
pub(crate) async fn chunks(
    cluster: &Arc<Cluster>,
    id: &str,
) -> Result<BoxStream<'static, Result<BackupChunk, Status>>, Status> {
    let places = Places::of(cluster).await.map_err(Status::failed_precondition)?;
    let id: BackupId = id.parse().map_err(Status::invalid_argument)?;
    for store in &places.stores {
        let looked = store.clone();
        let open = places.work(store.folder(), move || {
            let found = looked.find(id)?.and_then(|backup| backup.manifest.ok());
            found.map(|it| Ok((serde_json::to_string(&it)?, looked.open(&it)?))).transpose()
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
