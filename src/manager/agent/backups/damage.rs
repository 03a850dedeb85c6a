//! Records damage: reads a suspect file again, takes it out of use, and adds that to the events.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backup::{Catalog, Directory, FileId, ListedDirectory, ListedLocation};
use control::Entry;
use wire::agentpb::{CheckBackupsRequest, Suspects};

use super::{catalog, dirs::BackupDirs, error::BackupError, remote};
use crate::{
    cluster::AgentContext,
    forward::{Hosts, ask_all},
    progress::forwarded,
};

/// The longest wait for another host to read its suspect files.
const OTHER_HOST_MAX: Duration = Duration::from_secs(60);

/// The result of reading some files.
#[derive(Debug, Default)]
pub(super) struct ScrubReport {
    /// One sentence for each damaged file. Those files are out of use now.
    pub(super) damage: Vec<String>,
    pub(super) unreadable: BTreeMap<FileId, String>,
}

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
        let mut report = ScrubReport::default();
        for file in files {
            match read.scrub(file, now_ms) {
                Ok(damage) => report.damage.extend(damage),
                // A missing key has its own warning.
                Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => {}
                Err(error) => {
                    report.unreadable.insert(file, format!("cannot read {file}: {error}"));
                }
            }
        }
        Ok(report)
    });
    let mut report = report.await?;
    let location = dirs.location(&source.store);
    report.damage.iter_mut().for_each(|damage| *damage = format!("{location}: {damage}"));
    if let [first, more @ ..] = &*report.damage {
        let more =
            if more.is_empty() { String::new() } else { format!(" (and {} more)", more.len()) };
        announce(&dirs.cluster, format!("{first}{more}")).await;
    }
    Ok(report)
}

pub(super) fn total_bytes(source: &ListedLocation) -> u64 {
    let backups = source.inventory.backups.iter().filter_map(|backup| backup.whole());
    let deltas = source.inventory.deltas.iter().map(|(_, bytes)| *bytes);
    backups.map(|manifest| manifest.snapshot.bytes).chain(deltas).sum()
}

/// Logs the text, and adds it to the events if the agents have a quorum.
pub(super) async fn announce(cluster: &AgentContext, text: String) {
    tracing::warn!("{text}");
    let entry = Entry::Event { node: String::new(), text, restarts: 0, ended_run: None };
    if let Err(error) = cluster.control.commit(entry).await {
        tracing::warn!("cannot record that event: {}", base::ErrorChain(&error));
    }
}

/// The files in which a catalog's reads have found damage; `None` if there are none.
#[must_use]
pub fn suspects(catalog: &Catalog) -> Option<Suspects> {
    let mut suspects = Suspects::default();
    for fault in catalog.faults().into_iter().filter(|it| it.is_damage) {
        let is_store = spec::StoreUrl::is_meant(&fault.location.to_string_lossy());
        let names = if is_store { &mut suspects.in_stores } else { &mut suspects.in_directories };
        names.push(name(fault.file));
    }
    (suspects != Suspects::default()).then_some(suspects)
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
    *cluster.backups.store_checks.lock() += 1;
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
