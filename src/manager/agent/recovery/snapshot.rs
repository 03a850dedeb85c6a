//! Builds the snapshot of a restore on this host, with the hosts' own backups, credentials and key.

use std::{io, path::Path, sync::Arc};

use backup::{
    BackupId, Catalog, History, Leases, SUBSTITUTE_TTL, check_storage_version, read_snapshot,
    set_v2_keys,
};
use base::{shown_transfer, v2::V2Keys};
use disk::Disk;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Duration, Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::agentpb::{BuildSnapshotRequest, BuildSnapshotResponse, StoreListing};

use crate::{
    backups::{
        self,
        catalog::{Detail, gather, gather_from, gather_stores},
        damage::record_damage,
        watched_disk,
    },
    cluster::AgentContext,
};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restore may still be committed after its command has disconnected.
const COMMIT_GRACE: Duration = Duration::from_secs(5);
const FAULTS_MAX: usize = 20;

/// Selects a backed-up state, and the changes that a restore makes to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SnapshotRecipe {
    pub backup: BackupId,
    /// The digest of that backup's snapshot, which distinguishes it from another cluster's.
    pub sha256: String,
    pub revision: i64,
    pub discards_v2_keys: bool,
    pub unknown_lease_ttl: Option<i64>,
}

impl SnapshotRecipe {
    fn write(&self, catalog: &Catalog, disk: &dyn Disk, to: &Path) -> io::Result<()> {
        let route = catalog.route_of(self.backup);
        let route = route.filter(|it| it.manifest.snapshot.sha256 == self.sha256);
        let route = route.ok_or_else(|| {
            io::Error::other(format!("the agent finds no copy of backup {}", self.backup))
        })?;
        // The restore compacts all history anyway.
        let leases =
            Leases::Recorded { unknown_ttl: self.unknown_lease_ttl.unwrap_or(SUBSTITUTE_TTL) };
        catalog.unpack_with_leases(
            disk,
            route.manifest,
            self.revision,
            History::Dropped,
            leases,
            to,
        )?;
        check_storage_version(disk, to)?;
        if self.discards_v2_keys {
            set_v2_keys(disk, to, &V2Keys::default())?;
        }
        Ok(())
    }
}

/// Reads only this host's files. The caller compares the result with the tested snapshot.
pub(super) async fn from_own_copies(
    cluster: &AgentContext,
    recipe: &str,
    to: &Path,
) -> io::Result<()> {
    let recipe: SnapshotRecipe = serde_json::from_str(recipe)?;
    let catalog = gather_from(cluster, &[], StoreListing::Omitted, Detail::Files).await.catalog;
    let (disk, to) = (watched_disk(cluster), to.to_owned());
    host::blocking(move || recipe.write(&catalog, &disk, &to)).await?
}

type Response = Result<BuildSnapshotResponse, Status>;
pub(crate) type BuildStream = ReceiverStream<Response>;

/// Answers `BuildSnapshot`.
pub(crate) async fn build(
    cluster: Arc<AgentContext>,
    request: BuildSnapshotRequest,
) -> Result<BuildStream, Status> {
    let recipe = serde_json::from_str(&request.recipe);
    let recipe = recipe.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let (file, owner) = backups::reserve_built(&cluster).await?;
    let (caller, responses) = mpsc::channel(1);
    host::spawn(async move {
        let built = Box::pin(write(&cluster, recipe, &request.locations, &file, &caller)).await;
        let is_built = built.is_ok();
        let built = built.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => Status::resource_exhausted(error.to_string()),
            _ => Status::data_loss(error.to_string()),
        });
        if caller.send(built).await.is_ok() && is_built {
            caller.closed().await;
            drop(owner);
            tokio::time::sleep(COMMIT_GRACE).await;
            cluster.until(|state| state.recovery.is_none()).await;
        }
        // The command may have removed it.
        cluster.host.settings.disk.remove_file(&file).unwrap_or_default();
    });
    Ok(ReceiverStream::new(responses))
}

async fn write(
    cluster: &Arc<AgentContext>,
    recipe: SnapshotRecipe,
    locations: &[String],
    file: &Path,
    caller: &mpsc::Sender<Response>,
) -> io::Result<BuildSnapshotResponse> {
    // A cluster that is being rebuilt has no backups, and must not change those of the lost one.
    let is_new = cluster.control.state().awaits_restore;
    let catalog = Arc::new(if is_new {
        gather_stores(cluster, locations).await
    } else {
        let mut sources = gather(cluster, StoreListing::Fresh).await.catalog.sources().to_vec();
        sources
            .retain(|it| locations.is_empty() || locations.iter().any(|at| it.store.dir() == at));
        Catalog::new(sources)
    });
    let total = catalog.route_of(recipe.backup).map_or(0, |it| it.manifest.snapshot.bytes);
    let (disk, to, read, started) =
        (watched_disk(cluster), file.to_owned(), catalog.clone(), Instant::now());
    let host = cluster.host.clone();
    let mut work = Box::pin(host::blocking(move || {
        disk.left_after(to.parent().unwrap_or(&to), total)?;
        recipe.write(&read, &disk, &to)?;
        let (_, content) = read_snapshot(&disk, &to)?;
        Ok(BuildSnapshotResponse {
            progress: String::new(),
            path: to.display().to_string(),
            bytes: content.bytes,
            sha256: content.sha256,
            unknown_leases: Vec::new(),
            faults: read.fault_lines(FAULTS_MAX, host.name()),
        })
    }));
    loop {
        if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut work).await {
            if !is_new {
                record_damage(cluster, &catalog).await;
            }
            return result?;
        }
        // With deltas, the backup is unpacked into a second file first.
        let size = |path: &Path| path.metadata().map_or(0, |it| it.len());
        let progress = match (size(file), catalog.replayed_revision()) {
            (0, Some(reached)) => format!("deltas read up to revision {reached}"),
            (0, None) => {
                shown_transfer(size(&file.with_extension("built.base")), total, started.elapsed())
            }
            (bytes, _) => shown_transfer(bytes, total, started.elapsed()),
        };
        drop(caller.try_send(Ok(BuildSnapshotResponse { progress, ..Default::default() })));
    }
}
