//! Finds the backups of a cluster: in this machine's directories and the object stores, which needs no agent, and on the other hosts.

mod agents;
mod reader;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use backup::{Catalog, ListedLocation};
use host::remote_hosts;
use spec::{ClusterSpec, StoreUrl};
use tonic::transport::Channel;
use wire::agentpb::{
    ListBackupsRequest, RecordDeltasRequest, StoreListing, agent_client::AgentClient,
};

pub(crate) use self::agents::read_through;
use self::reader::Reader;
use super::jobs;
use crate::{
    connect::{
        self, offline,
        options::{AgentOptions, TlsOptions},
    },
    environment::Environment,
    outcome::{Failure, USAGE},
    scratch::{self, SCRATCH_FACTOR, is_workstation},
    session::Session,
};

/// The options that locate and decrypt backups.
#[derive(Debug)]
pub struct BackupSource {
    /// Search only this directory or object store (s3://BUCKET/PREFIX).
    pub from: Option<PathBuf>,
    /// File with the object stores' credentials, region and endpoint.
    pub credentials_file: Option<PathBuf>,
    /// File with the age private keys of encrypted backups.
    pub key_file: Option<PathBuf>,
    pub agent_options: AgentOptions,
    pub spec_file: PathBuf,
}

impl BackupSource {
    /// Searches the destinations of this spec.
    pub const fn of_spec(file: PathBuf, tls: TlsOptions) -> Self {
        let agent_options = AgentOptions { agent: None, tls };
        Self { from: None, credentials_file: None, key_file: None, agent_options, spec_file: file }
    }

    /// The arguments that make another command read the same backups.
    pub fn arguments(&self) -> Vec<String> {
        let spec = Some(&self.spec_file).filter(|file| *file != Path::new(connect::DEFAULT));
        let agent = self.agent_options.agent.as_ref().map(PathBuf::from);
        let TlsOptions { cert, key, cacert, .. } = &self.agent_options.tls;
        let context = self.agent_options.tls.context().map(PathBuf::from);
        let options = [
            ("--from", self.from.as_ref()),
            ("--credentials-file", self.credentials_file.as_ref()),
            ("--offline-key", self.key_file.as_ref()),
            ("--agent", agent.as_ref()),
            ("--context", context.as_ref()),
            ("--cert", cert.as_ref()),
            ("--key", key.as_ref()),
            ("--cacert", cacert.as_ref()),
            ("--file", spec),
        ];
        let given = options.into_iter().filter_map(|(name, path)| Some((name, path?)));
        given.flat_map(|(name, path)| [name.to_owned(), path.display().to_string()]).collect()
    }
}

/// The locations that hold backups of clusters with the spec's name.
#[derive(Debug, Default)]
pub struct Listing {
    /// This machine's directories first, object stores last.
    pub sources: Vec<ListedLocation>,
    /// Errors from the locations that could not be listed.
    problems: Vec<Failure>,
    /// The hosts whose clocks the agents know to be wrong.
    clock_warnings: Vec<String>,
    /// The name and the UUID of the cluster on record.
    current: Option<(String, String)>,
    /// Whether all of the spec's destinations were searched.
    is_everywhere: bool,
    keep_deltas: Option<Duration>,
    /// `None` if nothing was listed.
    environment: Option<Environment>,
}

/// The backups of one cluster.
#[derive(Debug)]
pub struct ClusterBackups {
    pub catalog: Catalog,
    /// The hosts whose clocks the agents know to be wrong.
    pub clock_warnings: Vec<String>,
    /// The backups of earlier clusters with the same name.
    pub(crate) of_other_clusters: Vec<ListedLocation>,
    /// The spec's `keep-deltas`, if deltas are enabled and the listing was made from that spec.
    pub(crate) keep_deltas: Option<Duration>,
    /// Whether a host, directory or object store could not be listed. It may have later states.
    pub(crate) is_incomplete: bool,
}

impl Listing {
    /// Prints the problems. They fail the command only if nothing else was found.
    fn report(mut self, session: &mut Session) -> Result<Self, Failure> {
        let last = self.problems.pop_if(|_| self.sources.is_empty());
        for problem in &self.problems {
            session.warning(&problem.text);
        }
        last.map_or(Ok(self), Err)
    }

    /// Whether a source belongs to a different cluster from the current one.
    pub fn is_earlier(&self, source: &ListedLocation) -> bool {
        self.current.as_ref().is_some_and(|(name, uuid)| !source.store.is_of(name, uuid))
    }

    /// Requires all backups to be of one cluster.
    pub(crate) fn only_cluster(mut self) -> Result<ClusterBackups, Failure> {
        let mut names = BTreeMap::new();
        for ListedLocation { store, .. } in &self.sources {
            let choice =
                if self.is_everywhere { store.directory_name().as_ref() } else { store.dir() };
            names.insert(store.directory_name(), choice.display().to_string());
        }
        if let Some(environment) =
            self.environment.as_ref().filter(|_| jobs::are_unmanaged(&self.sources))
        {
            self.sources = jobs::only_cluster(self.sources, environment)
                .map_err(|text| Failure::new(USAGE, text))?;
        } else if names.len() > 1 {
            let names = names.into_values().collect::<Vec<_>>().join(", ");
            let text =
                format!("found backups of several clusters; select one with --from: {names}");
            return Err(Failure::new(USAGE, text));
        }
        let catalog = match &self.environment {
            Some(environment) => catalog_of(self.sources, environment),
            None => Catalog::new(self.sources),
        };
        Ok(ClusterBackups {
            catalog,
            clock_warnings: self.clock_warnings,
            of_other_clusters: Vec::new(),
            keep_deltas: self.keep_deltas,
            is_incomplete: !self.problems.is_empty(),
        })
    }
}

/// A catalog for a command. It keeps its downloads in `TMPDIR`, in a quarter of the space that is
/// not needed to compare two states.
pub fn catalog_of(sources: Vec<ListedLocation>, environment: &Environment) -> Catalog {
    let catalog = Catalog::new(sources).with_meter(&environment.meter);
    let Ok(scratch) = scratch::choose(None, 0, environment) else { return catalog };
    let sizes = catalog.listed_backups().filter_map(|it| Some(it.whole()?.snapshot.bytes));
    let needed = sizes.max().unwrap_or(0).saturating_mul(2 * SCRATCH_FACTOR);
    let spare = environment.watched_disk().left_after(scratch.directory(), needed).unwrap_or(0);
    catalog.keeping_downloads(&scratch, spare / 4)
}

/// Lists the backups of all clusters with the spec's name, or those in `--from`. An unreadable
/// location is reported and skipped.
pub async fn listed(
    backup_source: &BackupSource,
    session: &mut Session,
) -> Result<Listing, Failure> {
    list(backup_source, false, session).await
}

/// Set `flushes` when the result selects a state: that needs the latest writes and the cluster's
/// identity.
async fn list(
    backup_source: &BackupSource,
    flushes: bool,
    session: &mut Session,
) -> Result<Listing, Failure> {
    let selected = backup_source.from.as_deref().map(|from| selected_cluster(from).ok_or(from));
    let selected = match selected.transpose() {
        Ok(selected) => selected,
        Err(from) => return listed_in(from, backup_source, session),
    };
    let spec = spec_of(backup_source).await?;
    let mut agent = agents::connect(&spec, &backup_source.agent_options).await;
    let lineage = match &mut agent {
        Ok(agent) if flushes => {
            // Flushes the latest writes. Errors are ignored, because readers may not make this call.
            drop(agent.record_deltas(RecordDeltasRequest {}).await);
            connect::lineage(agent).await?
        }
        Ok(agent) => connect::lineage(agent).await?,
        // Listing must work even if the records are damaged.
        Err(_) => offline::state(&session.environment.disk, &spec.agent.state_dir).map_or_else(
            |failure| if flushes { Err(failure) } else { Ok(None) },
            |it| Ok(it.lineage().cloned()),
        )?,
    };
    let mut listing = listed_everywhere(&spec, backup_source, agent, session).await?;
    if let Some(name) = selected {
        listing.sources.retain(|source| source.store.directory_name() == name);
        if listing.sources.is_empty() {
            let text = format!(
                "--from: directory {name} was not found here or in the spec's destinations"
            );
            return Err(Failure::new(USAGE, text));
        }
    } else {
        listing.current = lineage.map(|lineage| (spec.name, lineage.uuid.to_string()));
    }
    Ok(listing)
}

/// The cluster directory that `--from` selects in all destinations: a bare name that is not a local
/// path, or `HOST:PATH` as `backup list` prints it.
fn selected_cluster(from: &Path) -> Option<&str> {
    let (text, name) = (from.to_str()?, from.file_name()?.to_str()?);
    let is_of_host = !text.starts_with('/') && text.contains(":/") && !StoreUrl::is_meant(text);
    (backup::cluster_of(name).is_some() && (text == name || is_of_host) && !from.exists())
        .then_some(name)
}

/// Lists the backups of the current cluster. With `--from`, or if no cluster is recorded, all
/// backups must belong to one cluster.
pub async fn list_cluster_backups(
    backup_source: &BackupSource,
    session: &mut Session,
) -> Result<ClusterBackups, Failure> {
    let mut listing = list(backup_source, true, session).await?;
    let sources = std::mem::take(&mut listing.sources);
    let (others, own): (Vec<_>, Vec<_>) =
        sources.into_iter().partition(|it| listing.is_earlier(it));
    if let (None, Some(ListedLocation { store, .. })) = (own.first(), others.first()) {
        let (location, name) = (store.dir().display(), store.directory_name());
        session.error(&format!(
            "{location} has backups of an earlier cluster of this name; pass `--from {name}` to use them"
        ));
    }
    listing.sources = own;
    Ok(ClusterBackups { of_other_clusters: others, ..listing.only_cluster()? })
}

fn listed_in(
    from: &Path,
    backup_source: &BackupSource,
    session: &mut Session,
) -> Result<Listing, Failure> {
    let environment = &*session.environment();
    let spec = spec::load(&backup_source.spec_file).ok().map(|loaded| loaded.spec);
    let backup_spec = spec.as_ref().and_then(|spec| spec.backup.as_ref());
    let reader = Reader::new(backup_source, spec.as_ref(), environment);
    let sources = match from.to_str().filter(|from| StoreUrl::is_meant(from)).map(str::parse) {
        Some(Ok(url)) => reader.object_store(&url, session),
        Some(Err(why)) => Err(Failure::new(USAGE, format!("--from: {why}"))),
        None => reader.dir(from).into_iter().collect(),
    };
    let sources = sources?;
    let is_shared = |source: &&ListedLocation| {
        let mut directories = backup_spec.iter().flat_map(|backup_spec| &backup_spec.to);
        directories.any(|to| source.store.dir().starts_with(to))
    };
    if let Some(ListedLocation { store, .. }) = sources.iter().find(is_shared)
        && spec.as_ref().is_some_and(|spec| !remote_hosts(spec).is_empty())
    {
        session.warning(&format!(
            "only this host's files are read, and other hosts may have later states. `--from {}` reads them all",
            store.directory_name()
        ));
    }
    Ok(Listing { sources, environment: Some(environment.clone()), ..Listing::default() })
}

async fn listed_everywhere(
    spec: &ClusterSpec,
    backup_source: &BackupSource,
    agent: Result<AgentClient<Channel>, Failure>,
    session: &mut Session,
) -> Result<Listing, Failure> {
    let environment = &*session.environment();
    let mut listing = Listing {
        is_everywhere: true,
        environment: Some(environment.clone()),
        ..Listing::default()
    };
    let Some(backup_spec) = &spec.backup else { return Ok(listing) };
    let mut reader = Reader::new(backup_source, Some(spec), environment);
    reader.cluster = Some(&spec.name);
    let is_workstation = is_workstation(spec);
    let mut unreadable = Vec::new();
    for to in &backup_spec.to {
        if to.exists() {
            for found in reader.dir(to) {
                found.map_or_else(|it| unreadable.push(it), |it| listing.sources.push(it));
            }
        } else if !backup_spec.is_staging && !is_workstation {
            let to = to.display();
            session.error(&format!(
                "{to} does not exist: no backup has been taken yet, or its disk is not mounted"
            ));
        }
    }
    let answered = ask_agents(&mut listing, spec, backup_source, agent, environment).await;
    let has_stores = answered == Answered::Everything;
    // This machine may have a directory that only the agents can read.
    let is_covered = answered != Answered::Nothing;
    if !is_covered || listing.sources.is_empty() || !listing.problems.is_empty() {
        listing.problems.splice(..0, unreadable);
    }
    for url in backup_spec.stores.iter().filter(|_| !has_stores) {
        match reader.object_store(url, session) {
            Ok(found) if found.is_empty() => {
                session.error(&format!("{url} has no backup of cluster {:?}", spec.name));
            }
            Ok(found) => listing.sources.extend(found),
            Err(failure) => listing.problems.push(failure),
        }
    }
    for source in &mut listing.sources {
        source.store = source.store.clone().with_keyring(reader.keyring.clone());
    }
    // A shared directory is read through an agent if this user cannot read all of it.
    listing.sources.sort_by_cached_key(|ListedLocation { store, .. }| {
        (store.access_denial().is_some(), !store.is_local(), store.host().is_none())
    });
    ListedLocation::merge_shared(&mut listing.sources);
    listing.keep_deltas = backup_spec.deltas.map(|_| backup_spec.keep.deltas);
    listing.report(session)
}

/// What the agents have listed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answered {
    /// At most the directories of other hosts.
    Nothing,
    Directories,
    /// The object stores too.
    Everything,
}

/// Adds what the agents list.
async fn ask_agents(
    listing: &mut Listing,
    spec: &ClusterSpec,
    backup_source: &BackupSource,
    agent: Result<AgentClient<Channel>, Failure>,
    environment: &Environment,
) -> Answered {
    // A workstation usually lacks the credentials of the hosts.
    let wants_stores = is_workstation(spec) && backup_source.credentials_file.is_none();
    let needs_agent = backup_source.agent_options.agent.is_some() || !remote_hosts(spec).is_empty();
    if needs_agent || agent.is_ok() {
        let stores = if wants_stores { StoreListing::Fresh } else { StoreListing::Omitted };
        let listed_by_agents = async {
            let mut agent = agent?;
            if connect::applied_spec(&mut agent, "").await?.is_none() {
                agents::extend_without_group(
                    listing,
                    spec,
                    &backup_source.agent_options,
                    environment,
                )
                .await;
                return Ok(false);
            }
            let request = ListBackupsRequest { stores: stores.into(), ..Default::default() };
            agents::extend(listing, &mut agent, request, environment).await.map(|()| true)
        };
        match listed_by_agents.await {
            Ok(true) if wants_stores => return Answered::Everything,
            // A workstation's directories are the hosts' too, whether or not those form a group.
            Ok(is_group) if is_group || is_workstation(spec) => return Answered::Directories,
            Ok(_) => {}
            Err(_) if !needs_agent => {}
            Err(Failure { code, text, .. }) => {
                let text = format!("cannot list the backups on the other hosts: {text}");
                listing.problems.push(Failure::new(code, text));
            }
        }
    }
    Answered::Nothing
}

pub async fn spec_of(backup_source: &BackupSource) -> Result<ClusterSpec, Failure> {
    let (spec, _) =
        connect::spec_or_applied(&backup_source.spec_file, &backup_source.agent_options).await?;
    if spec.backup.is_none() {
        let text = "the spec turns backups off; pass `--from DIR` to read backups from a directory (docs/backups/reference.md)";
        return Err(Failure::new(USAGE, text));
    }
    Ok(spec)
}
