//! Serves `Peers.Backup`, with which an agent of release 1.3 fetches a new backup.

use std::sync::Arc;

use backup::BackupId;
use futures::{StreamExt as _, stream::BoxStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::agentpb::BackupChunk;

use super::{dirs::BackupDirs, pace::Pace};
use crate::cluster::AgentContext;

/// Streams a local backup to another host: first the manifest, then the stored snapshot.
///
/// # Errors
/// `NotFound` if this host has no copy, `FailedPrecondition` if it has no usable directory.
pub(crate) async fn chunks(
    cluster: &Arc<AgentContext>,
    id: &str,
    offset: u64,
) -> Result<BoxStream<'static, Result<BackupChunk, Status>>, Status> {
    let dirs = BackupDirs::of(cluster).await?;
    let id = id.parse::<BackupId>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    for store in &dirs.stores {
        let open = dirs.on(store, move |owned| {
            let found = owned.find(id)?.and_then(|backup| backup.manifest.ok());
            found.map(|it| Ok((serde_json::to_string(&it)?, owned.open(&it)?))).transpose()
        });
        let Ok(Some((manifest, file))) = open.await else { continue };
        let first = BackupChunk { manifest, offset, ..BackupChunk::default() };
        let pace = Arc::new(Pace::new(dirs.spec.copy_rate));
        let chunks = ReceiverStream::new(host::read_chunks(file, offset)).then(move |chunk| {
            let pace = pace.clone();
            async move {
                let content = chunk.map_err(|error| Status::internal(error.to_string()))?;
                pace.admit(content.len()).await;
                Ok(BackupChunk { content, ..BackupChunk::default() })
            }
        });
        return Ok(futures::stream::once(async { Ok(first) }).chain(chunks).boxed());
    }
    Err(Status::not_found(format!("this host has no backup {id}")))
}
