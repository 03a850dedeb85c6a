//! The deltas in this host's backup directories: where they end, how far they lead, and how one is added to all directories.

use std::io;

use backup::{BackupId, Manifest, PackedDelta, Position, Store, has_room};
use futures::future::join_all;

use crate::backups::{
    error::{BackupError, Failure},
    places::Places,
};

/// The latest backup of a directory, and the deltas after it.
pub(super) struct Coverage {
    pub(super) backup: Manifest,
    /// The state that the backup and an unbroken chain of deltas lead to.
    pub(super) reach: BackupId,
    /// The latest state in any file. If it is later than `reach`, the deltas have a gap.
    pub(super) end: BackupId,
}

/// The coverage of the directory that reaches furthest; `None` if no backup can be read.
pub(super) async fn coverage(places: &Places) -> Option<Coverage> {
    let found = coverage_of_each(places).await.into_iter().flatten().flatten();
    found.max_by_key(|it| (it.reach.epoch, it.reach.revision, it.backup.id))
}

/// The coverage of each directory, or the reason why it cannot be listed.
pub(super) async fn coverage_of_each(
    places: &Places,
) -> Vec<Result<Option<Coverage>, BackupError>> {
    let listings = places.stores.iter().map(|store| {
        let listed = store.clone();
        places.work(store.folder(), move || {
            let deltas: Vec<_> = listed.deltas()?.into_iter().map(|(id, _)| id).collect();
            Ok(listed.list()?.into_iter().find_map(|backup| {
                let reach = backup.reach(&deltas);
                let end = deltas.last().map_or(reach, |last| last.end.max(reach));
                Some(Coverage { backup: backup.whole()?.clone(), reach, end })
            }))
        })
    });
    join_all(listings).await
}

/// Adds a delta to every directory, and returns one message for each that fails. Such a directory is filled from another one later.
pub(super) async fn add_to_all(places: &Places, delta: &PackedDelta) -> Vec<String> {
    let added = places.stores.iter().map(|store| async move {
        let added = tokio::select! {
            added = add(places, store, delta) => added,
            // The next delta waits for this one, in the other directories too.
            hung = places.until_hung(store), if places.stores.len() > 1 => Err(hung),
        };
        added.err().map(|why| format!("{}: {why}", store.folder().display()))
    });
    join_all(added).await.into_iter().flatten().collect()
}

/// The positions from which recording can continue, in the directory that reaches furthest.
pub(super) async fn ends(places: &Places) -> Result<Vec<(BackupId, Position)>, BackupError> {
    let results = places.stores.iter().map(|store| {
        let owned = store.clone();
        places.work(store.folder(), move || owned.ends())
    });
    let (known, faults): (Vec<_>, Vec<_>) =
        join_all(results).await.into_iter().partition(Result::is_ok);
    let furthest = known.into_iter().flatten().max_by_key(|ends| ends.last().map(|(id, _)| *id));
    let faults = faults.into_iter().filter_map(Result::err).map(|error| error.to_string());
    furthest.ok_or_else(|| Failure::Directories(faults.collect()).into())
}

/// Fills each directory with the later deltas of the others, in case it was unavailable for a
/// while.
pub(super) async fn even_out(places: &Places, epoch: u64) {
    for store in &places.stores {
        let (cleared, host) = (store.clone(), places.host.clone());
        let cleared = places.work(store.folder(), move || cleared.clear_deltas(&host)).await;
        if let Err(why) = cleared.and(fill(places, store, epoch, i64::MAX).await) {
            tracing::info!("cannot copy missing deltas to {}: {why}", store.folder().display());
        }
    }
}

/// Copies deltas up to revision `until` from the other directories. The work counts against the
/// source directory's thread limit, in case that one hangs.
async fn fill(places: &Places, store: &Store, epoch: u64, until: i64) -> Result<(), BackupError> {
    for other in places.stores.iter().filter(|it| it.folder() != store.folder()) {
        let (from, to, host) = (other.clone(), store.clone(), places.host.clone());
        let filled = places.work(other.folder(), move || to.fill_from(&from, epoch, until, &host));
        filled.await?;
    }
    Ok(())
}

/// Adds a delta to a directory, after any earlier deltas that it lacks.
async fn add(places: &Places, store: &Store, delta: &PackedDelta) -> Result<(), BackupError> {
    let (owned, epoch, before) = (store.clone(), delta.id().end.epoch, delta.id().after);
    if places.work(store.folder(), move || owned.lacks_deltas(epoch, before)).await? {
        fill(places, store, epoch, before).await?;
    }
    let (to, new, host, disk) = (store.clone(), delta.clone(), places.host.clone(), places.disk());
    // Leave space for the next backup: without it, no delta can be pruned.
    let record = places.cluster.control.state().backup.clone().and_then(|record| record.taken);
    let next = record.map_or(0, |(last, _)| last.bytes);
    let summaries = places.cluster.backups.summaries.clone();
    let work = move || {
        if !disk.exists(to.folder())? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the directory has no backup"));
        }
        has_room(&*disk, to.folder(), new.bytes() + next)?;
        summaries.add(to.folder(), (new.id(), new.bytes()), || to.add_packed(new, &host))?;
        if let Err(error) = to.merge_deltas(&host) {
            tracing::debug!("cannot merge the deltas in {}: {error}", to.folder().display());
        }
        Ok(())
    };
    places.work_on(store.folder(), delta.bytes(), work).await
}

/// The last state that is in a delta of this host.
pub(in crate::backups) async fn last_recorded(places: &Places) -> Option<BackupId> {
    let mut last = None;
    for store in &places.stores {
        let owned = store.clone();
        let deltas = places.work(store.folder(), move || owned.deltas()).await;
        last = last.max(deltas.ok().and_then(|deltas| Some(deltas.last()?.0.end)));
    }
    last
}
