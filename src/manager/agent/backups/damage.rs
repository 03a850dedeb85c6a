//! Records damage: reads a suspect file again, takes it out of use, and adds that to the events.

use std::{path::PathBuf, sync::Arc, time::Duration};

use backup::{Catalog, Depth, Directory, FileId, ListedDirectory, ListedLocation, ScrubReport};
use control::Entry;
use wire::agentpb::{CheckBackupsRequest, Suspects};

use super::{catalog, dirs::BackupDirs, error::BackupError, remote};
use crate::{
    cluster::{AgentContext, backup_files::Request},
    forward::{Hosts, ask_all},
    progress::forwarded,
};

/// The longest wait for another host to read its suspect files.
const OTHER_HOST_MAX: Duration = Duration::from_secs(60);

/// Reads files, takes the damaged ones out of use, and adds those to the events.
pub(super) async fn scrub(
    dirs: &BackupDirs,
    source: &ListedDirectory,
    files: Vec<FileId>,
) -> Result<ScrubReport, BackupError> {
    if files.is_empty() {
        return Ok(ScrubReport::default());
    }
    let (read, now_ms) = (source.clone(), dirs.cluster.now_ms());
    let report = dirs.work_on(source.store.dir(), total_bytes(source), move || {
        Ok(read.scrub_all(&files, now_ms))
    });
    let (mut report, location) = (report.await?, dirs.location(&source.store));
    if let Some(text) = report.event(&location) {
        tracing::warn!("{text}");
        if let Err(error) = dirs.cluster.control.commit(Entry::event(text)).await {
            tracing::warn!("cannot record that event: {}", base::ErrorChain(&error));
        }
    }
    report.damage.iter_mut().for_each(|damage| *damage = format!("{location}: {damage}"));
    Ok(report)
}

fn total_bytes(source: &ListedLocation) -> u64 {
    let backups = source.inventory.backups.iter().filter_map(|backup| backup.whole());
    let deltas = source.inventory.deltas.iter().map(|(_, bytes)| *bytes);
    backups.map(|manifest| manifest.snapshot.bytes).chain(deltas).sum()
}

/// The files in which a catalog's reads have found damage; `None` if there are none.
#[must_use]
pub fn suspects(catalog: &Catalog) -> Option<Suspects> {
    let damaged = catalog.faults().into_iter().filter(|it| it.is_damage);
    Some(suspects_among(damaged.map(|it| (it.location, it.file))))
        .filter(|it| *it != Suspects::default())
}

/// The request to check these files, each of which has its location.
pub(super) fn suspects_among(files: impl IntoIterator<Item = (PathBuf, FileId)>) -> Suspects {
    let mut suspects = Suspects::default();
    for (location, file) in files {
        let is_store = spec::StoreUrl::is_meant(&location.to_string_lossy());
        let names = if is_store { &mut suspects.in_stores } else { &mut suspects.in_directories };
        names.push(name(file));
    }
    suspects
}

fn name(file: FileId) -> String {
    match file {
        FileId::Backup(id) => id.to_string(),
        FileId::Delta(id) => id.to_string(),
    }
}

/// Records the damage that a catalog's reads have found. Returns why some could not be recorded.
pub(crate) async fn record_damage(cluster: &Arc<AgentContext>, catalog: &Catalog) -> Vec<String> {
    let Some(suspects) = suspects(catalog) else { return Vec::new() };
    match BackupDirs::of(cluster).await {
        Ok(dirs) => Box::pin(examine(&dirs, suspects, true)).await,
        Err(error) => vec![error.to_string()],
    }
}

/// Reads this host's copies of the suspects, and those in the object stores. With `asks_others`,
/// the other hosts read theirs. Returns why files could not be read or marked.
pub(super) async fn examine(
    dirs: &BackupDirs,
    suspects: Suspects,
    asks_others: bool,
) -> Vec<String> {
    let (cluster, Suspects { in_directories, in_stores }) = (&dirs.cluster, suspects);
    let (buckets, mut errors) =
        if in_stores.is_empty() { Default::default() } else { remote::stores(dirs).await };
    let own = dirs.stores.iter().filter(|_| !in_directories.is_empty());
    let own = Vec::from_iter(own.cloned().map(|it| (it, &in_directories)));
    for (store, names) in
        own.into_iter().chain(buckets.into_iter().zip(std::iter::repeat(&in_stores)))
    {
        let failed =
            examine_in(dirs, &store, names).await.unwrap_or_else(|it| vec![it.to_string()]);
        errors.extend(failed.iter().map(|why| format!("{}: {why}", dirs.location(&store))));
    }
    // Every host does this, because any of them may hold the cached listing of a store.
    cluster.backups.files.request(Request::Relist(Depth::All));
    let suspects = Some(Suspects { in_directories, in_stores: Vec::new() });
    let request = CheckBackupsRequest { id: String::new(), suspects };
    let hosts = if asks_others { catalog::other_hosts(cluster) } else { Vec::new() };
    // A host that misses this finds the damage in its daily reads.
    ask_all(cluster, Hosts::Named(&hosts), Some(OTHER_HOST_MAX), |mut agent, _| {
        let request = forwarded(request.clone());
        async move { agent.check_backups(request).await }
    })
    .await;
    errors
}

async fn examine_in(
    dirs: &BackupDirs,
    store: &Directory,
    names: &[String],
) -> Result<Vec<String>, BackupError> {
    let source = dirs.on(store, Directory::listed).await?;
    let mut files = source.inventory.usable_files();
    files.retain(|file| names.contains(&name(*file)));
    let report = scrub(dirs, &source, Vec::from_iter(files)).await?;
    Ok(report.unreadable.into_values().collect())
}
