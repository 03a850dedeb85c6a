//! Finds the backups of a cluster: in this machine's directories and the object stores, which needs no agent, and on the other hosts.

mod agents;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use backup::{Catalog, Keyring, Source, Store};
use bucket::{Bucket, Credentials};
use clap::Args;
use host::{is_local, remote_hosts};
use spec::{BackupSpec, ClusterSpec, StoreUrl};
use tonic::transport::Channel;
use wire::agentpb::{RecordDeltasRequest, StoreListing, agent_client::AgentClient};

use crate::{
    connect, offline,
    options::{AgentOption, Environment, SpecOption, TlsOption},
    outcome::{Failure, USAGE},
    screen::Screen,
};

/// Where to look.
#[derive(Debug, Args)]
pub(crate) struct Where {
    /// Look only in this folder or object store (s3://BUCKET/PREFIX), which another cluster may have written
    #[arg(long, value_name = "DIR|URL")]
    pub(crate) from: Option<PathBuf>,
    /// Credentials, region and endpoint of object stores [default: that of the spec, else the environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Private keys of age, for encrypted backups [default: that of the spec]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

impl Where {
    /// Where this spec says.
    pub(crate) const fn of_spec(file: PathBuf, means: TlsOption) -> Self {
        let reach = AgentOption { agent: None, means };
        Self {
            from: None,
            credentials_file: None,
            key_file: None,
            reach,
            spec: SpecOption { file },
        }
    }

    /// The arguments that make another command read the same backups.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let spec = Some(&self.spec.file).filter(|file| *file != Path::new(connect::DEFAULT));
        let agent = self.reach.agent.as_ref().map(PathBuf::from);
        let TlsOption { cert, key, cacert } = &self.reach.means;
        let options = [
            ("--from", self.from.as_ref()),
            ("--credentials-file", self.credentials_file.as_ref()),
            ("--key-file", self.key_file.as_ref()),
            ("--agent", agent.as_ref()),
            ("--cert", cert.as_ref()),
            ("--key", key.as_ref()),
            ("--cacert", cacert.as_ref()),
            ("--file", spec),
        ];
        let given = options.into_iter().filter_map(|(name, path)| Some((name, path?)));
        given.flat_map(|(name, path)| [name.to_owned(), path.display().to_string()]).collect()
    }
}

/// The places with backups of clusters that have the spec's name.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// This machine's directories first, object stores last.
    pub(crate) sources: Vec<Source>,
    /// Why other places could not be listed.
    problems: Vec<Failure>,
    /// The hosts whose clocks the agents know to be wrong.
    clock_warnings: Vec<String>,
}

/// The backups of one cluster.
#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) catalog: Catalog,
    /// The hosts whose clocks the agents know to be wrong.
    pub(crate) clock_warnings: Vec<String>,
}

impl Listing {
    /// Prints the problems. They fail the command only if nothing else was found.
    fn report(mut self, screen: &mut Screen) -> Result<Self, Failure> {
        let last = self.problems.pop_if(|_| self.sources.is_empty());
        for problem in &self.problems {
            screen.error(&format!("warning: {}", problem.text));
        }
        last.map_or(Ok(self), Err)
    }

    /// Requires all backups to be of one cluster.
    pub(crate) fn only_cluster(self) -> Result<Known, Failure> {
        let folders = || self.sources.iter().map(|source| source.store.folder());
        if folders().filter_map(Path::file_name).collect::<BTreeSet<_>>().len() > 1 {
            let folders: Vec<_> = folders().map(|it| it.display().to_string()).collect();
            let folders = folders.join(", ");
            let text =
                format!("there are backups of several clusters: name one with --from: {folders}");
            return Err(Failure::new(USAGE, text));
        }
        Ok(Known { catalog: Catalog::new(self.sources), clock_warnings: self.clock_warnings })
    }
}

/// Whether this machine has none of the spec's nodes.
pub(crate) fn is_workstation(spec: &ClusterSpec) -> bool {
    !spec.nodes.iter().any(|node| is_local(&node.host))
}

/// The backups of all clusters with the spec's name, or those in `--from`. A place that cannot be read is reported, and hides no other.
pub(crate) async fn listed(
    place: &Where,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Listing, Failure> {
    if let Some(from) = &place.from {
        return listed_in(from, place, environment, screen);
    }
    let spec = spec_of(place).await?;
    let agent = agents::connect(&spec, &place.reach).await;
    listed_everywhere(&spec, place, agent, environment, screen).await
}

/// The backups of the cluster that the agents run. With `--from`, or if no cluster is on record, all must be of one cluster.
pub(crate) async fn listed_of_one(
    place: &Where,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Known, Failure> {
    if let Some(from) = &place.from {
        return listed_in(from, place, environment, screen)?.only_cluster();
    }
    let spec = spec_of(place).await?;
    let mut agent = agents::connect(&spec, &place.reach).await;
    let lineage = match &mut agent {
        Ok(agent) => {
            // Stores the latest writes. An earlier build has no such call, and a reader may not make it.
            drop(agent.record_deltas(RecordDeltasRequest {}).await);
            connect::lineage(agent).await?
        }
        Err(_) => offline::state(&environment.disk, &spec.agent.state_dir)?.lineage().cloned(),
    };
    let mut listing = listed_everywhere(&spec, place, agent, environment, screen).await?;
    if let Some(uuid) = lineage.map(|lineage| lineage.uuid.to_string()) {
        let is_own = |source: &Source| source.store.is_of((&spec.name, &uuid));
        let (own, others): (Vec<_>, Vec<_>) = listing.sources.into_iter().partition(is_own);
        if let (None, Some(other)) = (own.first(), others.first()) {
            let location = other.store.folder().display().to_string();
            let advice = match other.store.host().zip(location.rsplit_once(":/")) {
                Some((host, (_, path))) => format!("`--from /{path}` on {host}"),
                None => format!("`--from {location}`"),
            };
            screen.error(&format!(
                "{location} has backups of an earlier cluster of this name: {advice} takes them"
            ));
        }
        listing.sources = own;
    }
    listing.only_cluster()
}

fn listed_in(
    from: &Path,
    place: &Where,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Listing, Failure> {
    let wanted = spec::load(&place.spec.file).ok().and_then(|loaded| loaded.spec.backup);
    let reader = Reader::new(place, wanted.as_ref(), environment);
    let sources = match from.to_str().filter(|from| StoreUrl::is_meant(from)).map(str::parse) {
        Some(Ok(url)) => reader.object_store(&url, screen),
        Some(Err(why)) => Err(Failure::new(USAGE, format!("--from: {why}"))),
        None => reader.folder(from),
    };
    Ok(Listing { sources: sources?, ..Listing::default() })
}

async fn listed_everywhere(
    spec: &ClusterSpec,
    place: &Where,
    agent: Result<AgentClient<Channel>, Failure>,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Listing, Failure> {
    let mut listing = Listing::default();
    let Some(wanted) = &spec.backup else { return Ok(listing) };
    let reader =
        Reader { cluster: Some(&spec.name), ..Reader::new(place, Some(wanted), environment) };
    let is_workstation = is_workstation(spec);
    for to in &wanted.to {
        if to.exists() {
            reader
                .folder(to)
                .map_or_else(|it| listing.problems.push(it), |it| listing.sources.extend(it));
        } else if !wanted.is_staging && !is_workstation {
            let to = to.display();
            screen.error(&format!(
                "{to} is not there: no backup was taken yet, or its disk is not mounted"
            ));
        }
    }
    // A workstation usually lacks the credentials of the hosts.
    let wants_stores = is_workstation && place.credentials_file.is_none();
    let mut has_stores = false;
    if place.reach.agent.is_some() || !remote_hosts(spec).is_empty() {
        let stores = if wants_stores { StoreListing::Fresh } else { StoreListing::Omitted };
        let asked = async {
            let mut agent = agent?;
            let has_spec = connect::in_force(&mut agent, "").await?.is_some();
            if !has_spec && is_workstation {
                return Err(Failure::failed(
                    "the agents have no cluster. Run this on a host, or use --from",
                ));
            }
            agents::extend(&mut listing, &mut agent, stores, environment).await
        };
        match asked.await {
            Ok(()) => has_stores = wants_stores,
            Err(Failure { code, text }) => {
                let text = format!("cannot list the backups on the other hosts: {text}");
                listing.problems.push(Failure { code, text });
            }
        }
    }
    for url in wanted.stores.iter().filter(|_| !has_stores) {
        match reader.object_store(url, screen) {
            Ok(found) if found.is_empty() => {
                screen.error(&format!("{url} has no backup of cluster {:?}", spec.name));
            }
            Ok(found) => listing.sources.extend(found),
            Err(failure) => listing.problems.push(failure),
        }
    }
    for source in &mut listing.sources {
        source.store = source.store.clone().with_keyring(reader.keyring.clone());
    }
    listing.sources.sort_by_key(|it| (!it.store.is_local(), it.store.host().is_none()));
    listing.report(screen)
}

pub(crate) async fn spec_of(place: &Where) -> Result<ClusterSpec, Failure> {
    let (spec, _) = connect::spec_or_in_force(&place.spec.file, &place.reach).await?;
    if spec.backup.is_none() {
        let text = "the spec has no [backup]; `--from DIR` looks in any folder (docs/backups.md)";
        return Err(Failure::new(USAGE, text));
    }
    Ok(spec)
}

/// Reads places with the credentials and keys of the command line, or else of the spec.
struct Reader<'a> {
    environment: &'a Environment,
    credentials_file: Option<&'a Path>,
    keyring: Keyring,
    /// The name of the clusters that are wanted; none: all.
    cluster: Option<&'a str>,
}

impl<'a> Reader<'a> {
    fn new(place: &'a Where, wanted: Option<&'a BackupSpec>, environment: &'a Environment) -> Self {
        let credentials_file =
            place.credentials_file.as_deref().or_else(|| wanted?.credentials_file.as_deref());
        let key_file = place.key_file.as_deref().or_else(|| wanted?.key_file.as_deref());
        let keyring = key_file.map(|file| Keyring::for_reading(&*environment.disk, file));
        Self { environment, credentials_file, keyring: keyring.unwrap_or_default(), cluster: None }
    }

    fn folder(&self, to: &Path) -> Result<Vec<Source>, Failure> {
        let found = backup::stores_in(&self.environment.disk, to)
            .and_then(|all| self.list(all, &mut Vec::new()));
        found.map_err(|error| Failure::failed(format!("{}: {error}", to.display())))
    }

    fn object_store(&self, url: &StoreUrl, screen: &mut Screen) -> Result<Vec<Source>, Failure> {
        let Environment { disk, variables, .. } = self.environment;
        let told = |why: String| Failure::failed(format!("{url}: {why}"));
        let credentials = Credentials::load(url, (&**disk, self.credentials_file), variables);
        let bucket = credentials.and_then(|it| Bucket::open(url, &it)).map_err(told)?;
        let mut warnings = Vec::new();
        let found = backup::stores_at(disk, &bucket).and_then(|(all, skipped)| {
            warnings.extend(skipped);
            self.list(all, &mut warnings)
        });
        warnings.dedup();
        warnings.iter().for_each(|warning| screen.error(&format!("warning: {url}: {warning}")));
        let mut found = found.map_err(|error| told(error.to_string()))?;
        found.retain(|it| !it.inventory.backups.is_empty());
        Ok(found)
    }

    fn list(&self, stores: Vec<Store>, warnings: &mut Vec<String>) -> io::Result<Vec<Source>> {
        let wanted =
            stores.into_iter().filter(|it| self.cluster.is_none_or(|name| it.is_named(name)));
        let mut has_unreadable = false;
        let listed = wanted.map(|store| {
            let survey = store.survey()?;
            warnings.extend(survey.warnings);
            has_unreadable |= survey.has_unreadable;
            Source::with_backups(store.with_keyring(self.keyring.clone()), survey.backups)
        });
        let listed: Vec<_> = listed.collect::<io::Result<_>>()?;
        if has_unreadable && listed.iter().all(|it| it.inventory.backups.is_empty()) {
            return Err(io::Error::other("none of its backups can be read"));
        }
        Ok(listed)
    }
}
