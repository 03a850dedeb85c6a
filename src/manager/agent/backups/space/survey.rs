//! Measures the file systems that hold this host's backups.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{
    Backup, DeltaId, Directory, ListedDirectory, ListedLocation, Manifest, budget::Budget,
};
use disk::Disk;
use parking_lot::Mutex;

use crate::backups::{dirs::BackupDirs, error::BackupError};

/// An older file in the scratch directory is a leftover, and not part of a running restore.
const TEMPORARY_MAX: Duration = Duration::from_secs(60 * 60);

/// One file system, without a listing of its files.
#[derive(Debug, Clone, Default)]
pub(super) struct Volume {
    /// One of its directories, which names it in messages.
    pub(super) path: PathBuf,
    pub(super) stores: Vec<Directory>,
    pub(super) free: u64,
    /// The largest database on it; `None` if no member uses it.
    pub(super) database: Option<u64>,
    /// Whether it is the root file system or a member's.
    pub(super) is_on_host: bool,
    has_scratch: bool,
}

/// The content and the budget of a [`Volume`].
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) listings: Vec<ListedDirectory>,
    pub(super) budget: Budget,
    /// Includes the temporary files of a restore, because the budget has room for them.
    pub(super) free: u64,
    /// The size of the backups and deltas.
    pub(super) own: u64,
    /// The uncompressed size of the deltas after the latest backup.
    pub(super) written: u64,
}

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
            let (stores, has_scratch) = (Vec::new(), is_here(&scratch));
            Ok((own, Volume { path, stores, free, database, is_on_host, has_scratch }))
        });
        if let Ok((device, volume)) = measured.await {
            found.entry(device).or_insert(volume).stores.push(store.clone());
        }
    }
    found.into_values().collect()
}

/// The directories of this host's members, each with the size of the database in it.
fn member_dirs(dirs: &BackupDirs) -> Vec<(PathBuf, u64)> {
    let (cluster, mut found) = (&dirs.cluster, Vec::new());
    let Ok(Some(spec)) = cluster.spec() else { return found };
    for node in spec.nodes.iter().filter(|node| cluster.host.keeps(&node.name)) {
        let bytes = cluster.backups.space.lock().db_bytes.get(&node.name).copied();
        found.push((node.data_dir.clone(), bytes.unwrap_or(0)));
        found.extend(node.wal_dir.clone().map(|dir| (dir, 0)));
    }
    found
}

impl Volume {
    /// The caller must hold `backups.lane`, because a running backup has temporary files.
    pub(super) async fn survey(
        &self,
        dirs: &BackupDirs,
        sizes: &DeltaSizes,
    ) -> Result<Survey, BackupError> {
        let (volume, owned, sizes) = (self.clone(), dirs.clone(), sizes.clone());
        dirs.work(&self.path, move || volume.measure(&owned, &sizes)).await
    }

    fn measure(&self, dirs: &BackupDirs, sizes: &DeltaSizes) -> io::Result<Survey> {
        let listings = self.stores.iter().map(Directory::listed);
        let listings = listings.collect::<io::Result<Vec<_>>>()?;
        // In this order, a deletion by another host in a shared directory cannot hide free space.
        let temporary = if self.has_scratch { temporary_bytes(dirs) } else { 0 };
        let free = dirs.disk().free_bytes(&self.path)?.saturating_add(temporary);
        let own = listings.iter().map(|it| it.inventory.stored_bytes()).sum();
        let intact = listings[0].inventory.backups.iter().filter_map(Backup::whole);
        let recent = Vec::from_iter(intact.take(2));
        let written = written_after(&listings[0], &recent, sizes);
        let (plain, stored) =
            recent.first().map_or((0, 0), |it| (it.snapshot.bytes, it.stored.bytes));
        // The database may have grown since, by at most what was written.
        let since = written.first().copied().unwrap_or(0);
        let growth = self.database.unwrap_or(0).saturating_sub(plain).min(since);
        // The previous interval counts too, or the budget would shrink after each backup.
        let replayed = recent.iter().zip(&written).map(|(it, written)| it.snapshot.bytes + written);
        let budget = Budget {
            database: self.database,
            snapshot: plain + growth,
            replayed: replayed.max().unwrap_or(0),
            backup: stored * listings.len() as u64,
            has_scratch: self.has_scratch,
            verifies: dirs.spec.verify,
        };
        Ok(Survey { listings, budget, free, own, written: since })
    }
}

/// The uncompressed size of the deltas between each backup and the next. The latest backup is first.
fn written_after(listing: &ListedLocation, backups: &[&Manifest], sizes: &DeltaSizes) -> Vec<u64> {
    let known = std::mem::take(&mut *sizes.lock());
    let mut sums = vec![0; backups.len()];
    for (id, stored) in &listing.inventory.deltas {
        let precedes =
            |it: &&Manifest| it.id.epoch == id.end.epoch && it.id.revision < id.end.revision;
        let Some(index) = backups.iter().position(precedes) else { continue };
        // The repair task reports a delta that cannot be read.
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
