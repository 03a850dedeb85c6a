//! Measures the file systems that hold this host's backups.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{
    Backup, DeltaId, ListedLocation, Manifest,
    budget::Budget,
    reconcile::{Measurement, Volume},
};
use disk::Disk;
use parking_lot::Mutex;

use crate::backups::{dirs::BackupDirs, error::BackupError};

/// An older file in the scratch directory is a leftover, and not part of a running restore.
const TEMPORARY_MAX: Duration = Duration::from_secs(60 * 60);

/// The uncompressed sizes of a directory's recent deltas.
pub(super) type DeltaSizes = Arc<Mutex<BTreeMap<DeltaId, u64>>>;

/// The file system that a path is on, or would be created on.
pub(in crate::backups) fn device(disk: &dyn Disk, path: &Path) -> Option<u64> {
    path.ancestors().find_map(|it| disk.attributes(it).ok()).map(|it| it.device)
}

/// Groups the backup directories by file system. One that cannot be measured has no backup yet, or is
/// reported by the tasks that write to it.
pub(super) async fn volumes(dirs: &BackupDirs) -> Vec<Volume> {
    let mut found: BTreeMap<u64, Volume> = BTreeMap::new();
    for store in &dirs.stores {
        let (path, scratch, disk) = (store.dir().to_owned(), dirs.scratch.clone(), dirs.disk());
        let members = member_dirs(dirs);
        let measured = dirs.work(store.dir(), move || {
            let (own, free) = (disk.attributes(&path)?.device, disk.free_bytes(&path)?);
            let is_here = |path: &Path| device(&*disk, path) == Some(own);
            let database = members.iter().filter(|it| is_here(&it.0)).map(|it| it.1).max();
            let is_on_host = database.is_some() || is_here(Path::new("/"));
            let (directories, has_scratch) = (Vec::new(), is_here(&scratch));
            Ok((own, Volume { directories, free, database, is_on_host, has_scratch }))
        });
        if let Ok((device, volume)) = measured.await {
            found.entry(device).or_insert(volume).directories.push(store.dir().to_owned());
        }
    }
    found.into_values().collect()
}

/// The directories of this host's members, each with the size of the database in it.
fn member_dirs(dirs: &BackupDirs) -> Vec<(PathBuf, u64)> {
    let (cluster, mut found) = (&dirs.cluster, Vec::new());
    let Ok(Some(spec)) = cluster.spec() else { return found };
    for node in spec.nodes.iter().filter(|node| cluster.host.keeps(&node.name)) {
        found.push((node.data_dir.clone(), cluster.backups.files.db_bytes(&node.name)));
        found.extend(node.wal_dir.clone().map(|dir| (dir, 0)));
    }
    found
}

/// The caller must hold `backups.lane`, because a running backup has temporary files.
pub(super) async fn measure(
    dirs: &BackupDirs,
    volume: &Volume,
    sizes: &DeltaSizes,
) -> Result<Measurement, BackupError> {
    let (path, volume, owned, sizes) =
        (&volume.directories[0], volume.clone(), dirs.clone(), sizes.clone());
    dirs.work(path, move || read(&owned, &volume, &sizes)).await
}

fn read(dirs: &BackupDirs, volume: &Volume, sizes: &DeltaSizes) -> io::Result<Measurement> {
    let stores =
        dirs.stores.iter().filter(|it| volume.directories.iter().any(|dir| dir == it.dir()));
    let listings = stores
        .map(|it| dirs.cluster.backups.list(it.store(), &dirs.cluster.host))
        .collect::<io::Result<Vec<_>>>()?;
    // In this order, a deletion by another host in a shared directory cannot hide free space.
    let temporary = if volume.has_scratch { temporary_bytes(dirs) } else { 0 };
    let free = dirs.disk().free_bytes(&volume.directories[0])?.saturating_add(temporary);
    let intact = listings[0].inventory.backups.iter().filter_map(Backup::whole);
    let recent = Vec::from_iter(intact.take(2));
    let written = written_after(&listings[0], &recent, sizes);
    let (plain, stored) = recent.first().map_or((0, 0), |it| (it.snapshot.bytes, it.stored.bytes));
    // The database may have grown since, by at most what was written.
    let since = written.first().copied().unwrap_or(0);
    let growth = volume.database.unwrap_or(0).saturating_sub(plain).min(since);
    // The previous interval counts too, or the budget would shrink after each backup.
    let replayed = recent.iter().zip(&written).map(|(it, written)| it.snapshot.bytes + written);
    let budget = Budget {
        database: volume.database,
        snapshot: plain + growth,
        replayed: replayed.max().unwrap_or(0),
        backup: stored * listings.len() as u64,
        has_scratch: volume.has_scratch,
        verifies: dirs.spec.verify,
    };
    Ok(Measurement { listings, budget, free, written: since })
}

/// The uncompressed size of the deltas between each backup and the next. The latest backup is first.
fn written_after(listing: &ListedLocation, backups: &[&Manifest], sizes: &DeltaSizes) -> Vec<u64> {
    let known = std::mem::take(&mut *sizes.lock());
    let mut sums = vec![0; backups.len()];
    for (id, stored) in &listing.inventory.deltas {
        let precedes =
            |it: &&Manifest| it.id.epoch == id.end.epoch && it.id.revision < id.end.revision;
        let Some(index) = backups.iter().position(precedes) else { continue };
        // The reconciler reports a delta that cannot be read.
        let read = || listing.store.plain_delta_bytes(*id).unwrap_or(*stored);
        let bytes = known.get(id).copied().unwrap_or_else(read);
        sizes.lock().insert(*id, bytes);
        sums[index] += bytes;
    }
    sums
}

/// The size of the snapshots that a restore is building or receiving.
fn temporary_bytes(dirs: &BackupDirs) -> u64 {
    let oldest = dirs.cluster.host.settings.clock.wall() - TEMPORARY_MAX;
    let files = dirs.disk().list(&dirs.scratch).unwrap_or_default().into_iter();
    let files =
        files.filter(|it| it.name.starts_with("upload-") || it.name.starts_with("restore-"));
    files.filter(|it| it.modified > Some(oldest)).map(|it| it.len).sum()
}
