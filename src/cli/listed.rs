//! The backups in the folders of this machine, or in any that is named. No agent is needed for them.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{Backup, BackupId, DeltaId, History, Store};
use clap::Args;
use disk::Disk;
use spec::ClusterSpec;
use wire::agentpb::RecordDeltasRequest;

use crate::{
    connect,
    options::{AgentOption, Environment, SpecOption, TlsOption},
    outcome::{Failure, USAGE},
    screen::Screen,
    variables,
};

/// Where to look.
#[derive(Debug, Args)]
pub(crate) struct Where {
    /// Look in this folder, which another cluster may have written
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

/// A folder of backups, and what is in it.
pub(crate) struct Listed {
    pub(crate) store: Store,
    pub(crate) backups: Vec<Backup>,
    /// In order, with what each takes.
    pub(crate) deltas: Vec<(DeltaId, u64)>,
}

/// The backups of this machine, of all clusters that have the name of the spec's. A folder that cannot be read is told, and hides no
/// other.
pub(crate) async fn listed(
    place: &Where,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Vec<Listed>, Failure> {
    if let Some(from) = &place.from {
        return read(&environment.disk, from, &|_| true);
    }
    let spec = spec_of(&place.spec).await?;
    let (mut all, mut last) = (Vec::new(), None);
    for to in spec.backup.iter().flat_map(|backup| &backup.to) {
        if !to.exists() {
            let to = to.display();
            screen.error(&format!(
                "{to} is not there: no backup was taken yet, or its disk is not mounted"
            ));
            continue;
        }
        match read(&environment.disk, to, &|store| store.is_named(&spec.name)) {
            Ok(found) => all.extend(found),
            Err(failure) => {
                screen.error(&failure.text);
                last = Some(failure);
            }
        }
    }
    last.filter(|_| all.is_empty()).map_or(Ok(all), Err)
}

/// Those of the one cluster that is meant: with `--from`, and where nobody knows any more which one this is, all must be of one.
pub(crate) async fn listed_of_one(
    (place, means): (&Where, TlsOption),
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Vec<Listed>, Failure> {
    if place.from.is_none() {
        record(&spec_of(&place.spec).await?, &means).await;
    }
    let all = listed(place, environment, screen).await?;
    if place.from.is_none() {
        let spec = spec_of(&place.spec).await?;
        if let Some(lineage) = variables::lineage_on_record(&spec, means, environment).await? {
            let uuid = lineage.uuid.to_string();
            let (own, others): (Vec<_>, Vec<_>) =
                all.into_iter().partition(|it| it.store.is_of((&spec.name, &uuid)));
            if let (None, Some(other)) = (own.first(), others.first()) {
                let other = other.store.folder().display();
                let text = format!(
                    "{other} has backups of an earlier cluster of this name: `--from {other}` takes them"
                );
                screen.error(&text);
            }
            return Ok(own);
        }
    }
    only_cluster(all)
}

/// The same backups, if all are of one cluster.
pub(crate) fn only_cluster(all: Vec<Listed>) -> Result<Vec<Listed>, Failure> {
    let names: BTreeSet<_> = all.iter().filter_map(|it| it.store.folder().file_name()).collect();
    if names.len() > 1 {
        let folders = all.iter().map(|it| it.store.folder().display().to_string());
        let folders = folders.collect::<Vec<_>>().join(", ");
        let text =
            format!("there are backups of several clusters: name one with --from: {folders}");
        return Err(Failure::new(USAGE, text));
    }
    Ok(all)
}

/// Has an agent that runs here add what was written last. None is needed.
async fn record(spec: &ClusterSpec, means: &TlsOption) {
    let reach = AgentOption { agent: None, means: means.clone() };
    if let Ok(mut agent) = connect::running_agent_here(spec, &reach).await {
        // An earlier build has no such call, and records nothing.
        drop(agent.record_deltas(RecordDeltasRequest {}).await);
    }
}

pub(crate) async fn spec_of(option: &SpecOption) -> Result<ClusterSpec, Failure> {
    let reach = AgentOption { agent: None, means: TlsOption::default() };
    let (spec, _) = connect::spec_or_in_force(&option.file, &reach).await?;
    if spec.backup.is_none() {
        let text = "the spec has no [backup]; `--from DIR` looks in any folder (docs/backups.md)";
        return Err(Failure::new(USAGE, text));
    }
    Ok(spec)
}

fn read(
    disk: &Arc<dyn Disk>,
    to: &Path,
    is_wanted: &dyn Fn(&Store) -> bool,
) -> Result<Vec<Listed>, Failure> {
    let told = |error: io::Error| Failure::failed(format!("{}: {error}", to.display()));
    let stores = backup::stores_in(disk, to).map_err(told)?;
    let wanted = stores.into_iter().filter(is_wanted);
    let listed = wanted.map(|store| {
        let (backups, deltas) = (store.list().map_err(told)?, store.deltas().map_err(told)?);
        Ok(Listed { store, backups, deltas })
    });
    listed.collect()
}

/// Writes the snapshot that a backup and its deltas lead to at a revision to a new file, from the first folder that has it whole.
pub(crate) fn unpack(
    all: &[Listed],
    (id, revision, history): (BackupId, i64, History),
    to: &Path,
) -> Result<(), Failure> {
    let mut damage = Vec::new();
    let copies = all.iter().flat_map(|it| it.backups.iter().map(move |backup| (&it.store, backup)));
    for (store, found) in copies.filter(|(_, backup)| backup.id == id) {
        let written = match &found.manifest {
            Ok(manifest) => store.unpack_at(manifest, (revision, history), to),
            Err(damage) => Err(io::Error::new(io::ErrorKind::InvalidData, damage.clone())),
        };
        match written {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let text = format!("{} is there already: name a new file", to.display());
                return Err(Failure::failed(text));
            }
            // Another folder may have it whole, and give it.
            Err(error) => damage.push(format!("{}: {error}", store.folder().display())),
        }
    }
    let (to, damage) = (to.display(), damage.join("; "));
    let text = format!("{to} is not written: {damage}; `--id` takes a backup alone");
    Err(Failure::failed(text))
}
