//! The deltas in this host's backup directories: where they end, how far they lead, and how one is added to all directories.

use std::io;

use backup::{BackupId, Directory, Inventory, Manifest, PackedDelta, Position, WatchedDisk};
use futures::future::join_all;

use crate::backups::{
    dirs::BackupDirs,
    error::{BackupError, Failure},
};

/// The latest backup of a directory, and the deltas after it.
pub(super) struct Coverage {
    pub(super) backup: Manifest,
    /// The state that the backup and an unbroken chain of deltas lead to.
    pub(super) restorable_to: BackupId,
    /// The latest state in any file. If it is later than `restorable_to`, the deltas have a gap.
    pub(super) end: BackupId,
}

/// The coverage of the directory that reaches furthest; `None` if no backup can be read.
pub(super) async fn coverage(dirs: &BackupDirs) -> Option<Coverage> {
    let found = coverage_of_each(dirs).await.into_iter().flatten().flatten();
    found.max_by_key(|it| (it.restorable_to.epoch, it.restorable_to.revision, it.backup.id))
}

/// The coverage of each directory, or the reason why it cannot be listed.
pub(super) async fn coverage_of_each(
    dirs: &BackupDirs,
) -> Vec<Result<Option<Coverage>, BackupError>> {
    let listings = dirs.stores.iter().map(|store| {
        let (listed, cluster) = (store.store(), dirs.cluster.clone());
        dirs.work(store.dir(), move || {
            let Inventory { deltas, backups, .. } =
                cluster.backups.list(listed, &cluster.host)?.inventory;
            let deltas: Vec<_> = deltas.into_iter().map(|(id, _)| id).collect();
            Ok(backups.into_iter().find_map(|backup| {
                let restorable_to = backup.restorable_to(&deltas);
                let end = deltas.last().map_or(restorable_to, |last| last.end.max(restorable_to));
                Some(Coverage { backup: backup.whole()?.clone(), restorable_to, end })
            }))
        })
    });
    join_all(listings).await
}

/// Adds a delta to every directory, and returns one message for each that fails. The reconciler refills such a directory later.
pub(super) async fn add_to_all(dirs: &BackupDirs, delta: &PackedDelta) -> Vec<String> {
    let added = dirs.stores.iter().map(|store| async move {
        let added = tokio::select! {
            biased;
            added = add(dirs, store, delta) => added,
            // The next delta waits for this one, in the other directories too.
            hung = dirs.until_hung(store), if dirs.stores.len() > 1 => Err(hung),
        };
        added.err().map(|why| format!("{}: {why}", store.dir().display()))
    });
    join_all(added).await.into_iter().flatten().collect()
}

/// The positions from which recording can continue, in the directory that reaches furthest.
pub(super) async fn ends(dirs: &BackupDirs) -> Result<Vec<(BackupId, Position)>, BackupError> {
    let results = dirs.stores.iter().map(|store| dirs.on(store, |it| it.ends()));
    let (known, faults): (Vec<_>, Vec<_>) =
        join_all(results).await.into_iter().partition(Result::is_ok);
    let furthest = known.into_iter().flatten().max_by_key(|ends| ends.last().map(|(id, _)| *id));
    let faults = faults.into_iter().filter_map(Result::err).map(|error| error.to_string());
    furthest.ok_or_else(|| Failure::Directories(faults.collect()).into())
}

/// Removes the unfinished deltas that a crash has left.
pub(super) async fn clear(dirs: &BackupDirs) {
    for store in &dirs.stores {
        let host = dirs.host.clone();
        // The first backup creates the directory.
        let clear = move |it: &Directory| match it.clear_deltas(&host) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        };
        if let Err(why) = dirs.on(store, clear).await {
            tracing::info!("cannot remove unfinished deltas from {}: {why}", store.dir().display());
        }
    }
}

async fn add(dirs: &BackupDirs, store: &Directory, delta: &PackedDelta) -> Result<(), BackupError> {
    let (to, new, host, disk) = (store.clone(), delta.clone(), dirs.host.clone(), dirs.disk());
    let budget = dirs.cluster.backups.files.view().budget(store.dir());
    let polled = dirs.cluster.backups.directory(store.dir()).polled;
    let clock = dirs.cluster.host.settings.clock.clone();
    let work = move || {
        if !to.exists()? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the directory has no backup"));
        }
        WatchedDisk::new(disk, budget.for_recording()).left_after(to.dir(), new.bytes())?;
        let listed = polled.lock().deltas(&to, clock.now())?;
        to.append_delta(new, &host, &listed)
    };
    dirs.work_on(store.dir(), delta.bytes(), work).await
}

/// The last state that is in a delta of this host.
pub(in crate::backups) async fn last_recorded(dirs: &BackupDirs) -> Option<BackupId> {
    let mut last = None;
    for store in &dirs.stores {
        let deltas = dirs.on(store, |it| it.deltas()).await;
        last = last.max(deltas.ok().and_then(|deltas| Some(deltas.last()?.0.end)));
    }
    last
}
