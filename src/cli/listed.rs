//! The backups in the folders of this machine and in the object stores of the spec, or in any place that is named. No agent is needed for them.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use backup::{Backup, BackupId, DeltaId, History, Keyring, Store};
use bucket::{Bucket, Credentials};
use clap::Args;
use spec::{BackupSpec, ClusterSpec, StoreUrl};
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
    /// Look in this folder or object store (s3://BUCKET/PREFIX), which another cluster may have written
    #[arg(long, value_name = "DIR|URL")]
    pub(crate) from: Option<PathBuf>,
    /// Credentials, region and endpoint of object stores [default: that of the spec, else the environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Private keys of age, for encrypted backups [default: that of the spec]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

impl Where {
    /// Where this spec says.
    pub(crate) const fn of_spec(file: PathBuf) -> Self {
        Self { from: None, credentials_file: None, key_file: None, spec: SpecOption { file } }
    }

    /// The arguments that make another command read the same backups.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let spec = Some(&self.spec.file).filter(|file| *file != Path::new(connect::DEFAULT));
        let options = [
            ("--from", self.from.as_ref()),
            ("--credentials-file", self.credentials_file.as_ref()),
            ("--key-file", self.key_file.as_ref()),
            ("--file", spec),
        ];
        let given = options.into_iter().filter_map(|(name, path)| Some((name, path?)));
        given.flat_map(|(name, path)| [name.to_owned(), path.display().to_string()]).collect()
    }
}

/// A store of backups, and what is in it.
pub(crate) struct Listed {
    pub(crate) store: Store,
    pub(crate) backups: Vec<Backup>,
    /// In order, with what each takes.
    pub(crate) deltas: Vec<(DeltaId, u64)>,
}

/// The backups of this machine, of all clusters that have the name of the spec's. A place that cannot be read is told, and hides no
/// other.
pub(crate) async fn listed(
    place: &Where,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Vec<Listed>, Failure> {
    if let Some(from) = &place.from {
        let wanted = spec::load(&place.spec.file).ok().and_then(|loaded| loaded.spec.backup);
        let reader = Reader::new(place, wanted.as_ref(), environment);
        return match from.to_str().filter(|from| StoreUrl::is_meant(from)).map(str::parse) {
            Some(Ok(url)) => reader.object_store(&url, screen),
            Some(Err(why)) => Err(Failure::new(USAGE, format!("--from: {why}"))),
            None => reader.folder(from),
        };
    }
    let spec = spec_of(&place.spec).await?;
    let Some(wanted) = &spec.backup else { return Ok(Vec::new()) };
    let reader =
        Reader { cluster: Some(&spec.name), ..Reader::new(place, Some(wanted), environment) };
    let (folders, gone): (Vec<_>, Vec<_>) = wanted.to.iter().partition(|to| to.exists());
    for to in gone.into_iter().filter(|_| !wanted.is_staging).map(|to| to.display()) {
        screen.error(&format!(
            "{to} is not there: no backup was taken yet, or its disk is not mounted"
        ));
    }
    let (mut all, mut last) = (Vec::new(), None);
    let folders = folders.into_iter().map(|to| (reader.folder(to), None));
    let stores = wanted.stores.iter().map(|url| (reader.object_store(url, screen), Some(url)));
    for found in folders.chain(stores).collect::<Vec<_>>() {
        match found {
            (Ok(found), Some(url)) if found.is_empty() => {
                screen.error(&format!("{url} has no backup of cluster {:?}", spec.name));
            }
            (Ok(found), _) => all.extend(found),
            (Err(failure), _) => {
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

    fn folder(&self, to: &Path) -> Result<Vec<Listed>, Failure> {
        let found = backup::stores_in(&self.environment.disk, to)
            .and_then(|all| self.list(all, &mut Vec::new()));
        found.map_err(|error| Failure::failed(format!("{}: {error}", to.display())))
    }

    fn object_store(&self, url: &StoreUrl, screen: &mut Screen) -> Result<Vec<Listed>, Failure> {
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
        found.retain(|it| !it.backups.is_empty());
        Ok(found)
    }

    fn list(&self, stores: Vec<Store>, warnings: &mut Vec<String>) -> io::Result<Vec<Listed>> {
        let wanted =
            stores.into_iter().filter(|it| self.cluster.is_none_or(|name| it.is_named(name)));
        let mut has_unreadable = false;
        let listed = wanted.map(|store| {
            let (survey, deltas) = (store.survey()?, store.deltas()?);
            warnings.extend(survey.warnings);
            let backups = survey.backups;
            has_unreadable |= survey.has_unreadable;
            Ok(Listed { store: store.with_keyring(self.keyring.clone()), backups, deltas })
        });
        let listed: Vec<_> = listed.collect::<io::Result<_>>()?;
        if has_unreadable && listed.iter().all(|it| it.backups.is_empty()) {
            return Err(io::Error::other("none of its backups can be read"));
        }
        Ok(listed)
    }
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
    let whole = all.iter().filter_map(|it| it.store.damaged_delta(id, revision).ok()?).max();
    let remedy = whole.map_or_else(
        || "`--id` takes any one backup, without deltas".to_owned(),
        |(last, _)| format!("`--revision {last}` takes the last state before the damage"),
    );
    let text = format!("{to} is not written: {damage}; {remedy}");
    Err(Failure::failed(text))
}
