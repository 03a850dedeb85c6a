//! Reads one cluster's backups and rebuild kit from a directory or an object store. It needs no
//! agent and no spec, and writes nothing there.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::SystemTime,
};

use backup::{BackupId, KeyFileError, Keyring, KitHistory, ListedLocation, RebuildKit, Store};
use bucket::StoreError;
use spec::StoreUrl;

use crate::{
    catalog::{
        discover::{ClusterBackups, catalog_of},
        jobs,
        restore_point::{
            OptionNames, PointRequest, RestorePoint, RestorePointSelector, TimeRule,
            choose_and_read,
        },
    },
    environment::Environment,
    outcome::{FAILED, Failure, USAGE},
};

/// A restore raises the revision by at least this much.
const RESTORE_BUMP: i64 = 1_000_000_000;

/// The location of the backups, and the files that give access to them.
#[derive(Debug, Clone, Copy)]
pub struct SourceRequest<'a> {
    /// A destination of `[backup]`, or one cluster's directory in it.
    pub from: &'a Path,
    /// `None` reads only backups that are not encrypted.
    pub key_file: Option<&'a Path>,
    pub credentials_file: Option<&'a Path>,
    /// Consider only clusters with this name.
    pub cluster: Option<&'a str>,
}

/// The files of the selected cluster.
#[derive(Debug)]
pub struct RebuildSource {
    /// The cluster's directory, with the keys of the key file.
    pub store: Store,
    pub backups: ClusterBackups,
    /// Objects and earlier clusters that were skipped.
    pub warnings: Vec<String>,
    key_file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("--from: {0}")]
    InvalidUrl(String),
    #[error("{0}. Pass the cluster's offline key to --offline-key")]
    KeyFile(#[from] KeyFileError),
    #[error(
        "key file {} is not a regular file. Save the key in a file with mode 0600, for example in /dev/shm, and pass that to --offline-key",
        .0.display()
    )]
    KeyNotAFile(PathBuf),
    #[error("the backups in {0} are encrypted. Pass their key to --offline-key")]
    NoKey(String),
    #[error("cannot read {}: {cause}. {}", location.display(), access_advice(location, cause))]
    Unreadable { location: PathBuf, cause: io::Error },
    #[error(
        "{} has no backups. Pass a destination of the cluster's `[backup]` section to --from",
        .0.display()
    )]
    NoBackups(PathBuf),
    #[error(
        "{} has no backups of cluster {name:?}, only of: {}\nTo make {name} a copy, run `init` with only its name, its hosts and --auth. Then pass the other options to `etcd-manager restore --ssh root` (docs/backups/staging.md)\nTo recover a lost cluster or workstation, use one of these names, or change --from",
        location.display(), found.join(", ")
    )]
    UnknownCluster { location: PathBuf, name: String, found: Vec<String> },
    #[error("found backups of several clusters; select one with --from: {}", .0.join(", "))]
    SeveralClusters(Vec<String>),
    #[error("{0}")]
    SeveralUnmanaged(String),
    #[error(
        "key file {} does not decrypt {object}: {cause}. Pass the cluster's offline key to --offline-key",
        key_file.display()
    )]
    WrongKey { key_file: PathBuf, object: String, cause: String },
    #[error(
        "{0} has no rebuild kit (rebuild.json.age), so the spec and the CA cannot be recovered. Agents write one only with encrypted backups. To get only the data back, create a new spec and run `etcd-manager restore --from {0}`"
    )]
    NoKit(String),
    #[error(
        "{location} has no rebuild kit (rebuild.json.age). It continues an earlier cluster: `--from {earlier}` uses that one, without the changes since"
    )]
    SuccessorWithoutKit { location: String, earlier: String },
    #[error(
        "cannot use the rebuild kit in {}: {cause}. Pass another copy of the backups to --from",
        location.display()
    )]
    InvalidKit { location: PathBuf, cause: String },
    #[error(
        "all backups are damaged in {} ({cause}). Pass another copy of the backups to --from",
        location.display()
    )]
    AllDamaged { location: PathBuf, cause: String },
}

fn access_advice(location: &Path, cause: &io::Error) -> String {
    let location = location.to_string_lossy();
    if cause.kind() != ErrorKind::PermissionDenied || StoreUrl::is_meant(&location) {
        return "Check the location and, for an object store, its endpoint, the credentials and the network".to_owned();
    }
    // An NFS export with `root_squash` denies a change of owner.
    format!(
        "Only the agents' user can read their backups\nRun a drill with sudo. For a rebuild, make a copy and pass `--from ~/etcd-backups`:\n  mkdir ~/etcd-backups && sudo tar -C {} -cf - . | tar -C ~/etcd-backups -xf -",
        base::shell::word(&location)
    )
}

impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        let code = match error {
            SourceError::InvalidUrl(_)
            | SourceError::KeyFile(_)
            | SourceError::KeyNotAFile(_)
            | SourceError::NoKey(_)
            | SourceError::UnknownCluster { .. }
            | SourceError::SeveralClusters(_)
            | SourceError::SeveralUnmanaged(_)
            | SourceError::WrongKey { .. } => USAGE,
            SourceError::Unreadable { .. }
            | SourceError::NoBackups(_)
            | SourceError::NoKit(_)
            | SourceError::SuccessorWithoutKit { .. }
            | SourceError::AllDamaged { .. }
            | SourceError::InvalidKit { .. } => FAILED,
        };
        Self::new(code, error.to_string())
    }
}

impl RebuildSource {
    /// Lists the location, selects the cluster and checks the key against its latest backup. Blocks.
    pub fn open(
        request: &SourceRequest<'_>,
        environment: &Environment,
    ) -> Result<Self, SourceError> {
        let key_file = request.key_file.map_or_default(Path::to_owned);
        if key_file.metadata().is_ok_and(|it| !it.is_file()) {
            return Err(SourceError::KeyNotAFile(key_file));
        }
        let keyring = request.key_file.map(|file| Keyring::find(&*environment.disk, file));
        let keyring = keyring.transpose()?.unwrap_or_default();
        let (stores, skipped) = stores(request, environment)?;
        let mut warnings = Vec::from_iter(skipped);
        let (mut spans, mut listings, mut others) = (Vec::new(), Vec::new(), BTreeSet::new());
        let is_other = |name: &&str| request.cluster.is_some_and(|wanted| wanted != *name);
        for store in stores {
            if let Some(name) = backup::cluster_of(store.directory_name()).filter(is_other) {
                others.insert(name.to_owned());
                continue;
            }
            let location = store.dir().to_owned();
            let listed = list(store.with_keyring(keyring.clone()), &mut warnings);
            let listed = listed.map_err(|cause| {
                // The advised copy must include all clusters, because this one may have a successor.
                let is_denied =
                    cause.kind() == ErrorKind::PermissionDenied && request.from.is_dir();
                let location = if is_denied { request.from.to_owned() } else { location };
                SourceError::Unreadable { location, cause }
            })?;
            let Some(span) = Span::of(&listed) else { continue };
            // A copy of a cluster's directory can have any name.
            if is_other(&span.cluster.as_str()) {
                others.insert(span.cluster);
            } else {
                spans.push(span);
                listings.push(listed);
            }
        }
        let mut of_other_jobs = Vec::new();
        if jobs::are_unmanaged(&listings) {
            listings =
                jobs::only_cluster(listings, environment).map_err(SourceError::SeveralUnmanaged)?;
            of_other_jobs = listings.split_off(1);
            spans = listings.iter().filter_map(Span::of).collect();
        }
        if spans.len() > 1 {
            spans.iter_mut().zip(&listings).for_each(|(span, listed)| span.add_kit(&listed.store));
        }
        let Some(index) = select(&spans) else {
            return Err(no_selection(request, &spans, others));
        };
        let (span, listed) = (spans.swap_remove(index), listings.swap_remove(index));
        warnings.extend(spans.iter().map(|earlier| span.warning_about(earlier)));
        if request.key_file.is_none() && !span.recipients.is_empty() {
            return Err(SourceError::NoKey(span.location));
        }
        if let Err(cause) = keyring.opens(&span.recipients) {
            let object = format!("the latest backup in {}", span.location);
            return Err(SourceError::WrongKey { key_file, object, cause: cause.to_string() });
        }
        let store = listed.store.clone();
        let backups = ClusterBackups {
            catalog: catalog_of([vec![listed], of_other_jobs].concat(), environment),
            clock_warnings: Vec::new(),
            of_other_clusters: listings,
            keep_deltas: None,
            is_incomplete: false,
        };
        Ok(Self { store, backups, warnings, key_file })
    }

    /// Reads the newest readable kit of the cluster that the backups belong to, and merges the older
    /// ones into it. Also returns a warning if there is a newer kit.
    pub fn kit(&self) -> Result<(RebuildKit, Option<String>), SourceError> {
        let latest = self.backups.catalog.listed_backups().find_map(|it| it.manifest.as_ref().ok());
        let uuid = latest.map(|manifest| manifest.uuid.as_str());
        let history = self.store.kits().and_then(|it| it.history(uuid, usize::MAX));
        let KitHistory { kits, unreadable } = history.map_err(|cause| self.kit_error(cause))?;
        let mut kits = kits.into_iter();
        let Some(mut kit) = kits.next() else {
            return Err(unreadable.map_or_else(|| self.no_kit(), |(_, it)| self.kit_error(it)));
        };
        let trusted = tls::authority::fingerprints(&kit.ca_bundle);
        for older in kits {
            kit.merge(&older, &trusted);
        }
        let warning = unreadable.map(|(name, cause)| format!(
            "cannot read the newest rebuild kit, {}: {cause}. An earlier kit with spec revision {} is used, which may lack later changes and revocations\nPass another copy of the backups to --from, or check the spec and repeat recent revocations after a rebuild",
            self.store.dir().join(name).display(),
            kit.spec_revision
        ));
        Ok((kit, warning))
    }

    fn no_kit(&self) -> SourceError {
        let location = self.store.dir().display().to_string();
        let others = self.backups.of_other_clusters.iter().filter_map(Span::of);
        match others.max_by_key(|span| span.last.at_s) {
            Some(span) => SourceError::SuccessorWithoutKit { location, earlier: span.location },
            None => SourceError::NoKit(location),
        }
    }

    fn kit_error(&self, cause: io::Error) -> SourceError {
        let location = self.store.dir().to_owned();
        match (cause.kind(), StoreError::caused(&cause)) {
            (ErrorKind::InvalidInput, false) => SourceError::WrongKey {
                key_file: self.key_file.clone(),
                object: format!("the rebuild kit in {}", location.display()),
                cause: cause.to_string(),
            },
            (ErrorKind::InvalidData, false) => {
                SourceError::InvalidKit { location, cause: cause.to_string() }
            }
            _ => SourceError::Unreadable { location, cause },
        }
    }

    /// Fails if the listing shows that every backup is damaged or incomplete.
    pub fn require_intact_backup(&self) -> Result<(), SourceError> {
        let mut backups = self.backups.catalog.listed_backups();
        if backups.clone().any(|backup| backup.whole().is_some()) {
            return Ok(());
        }
        let cause = backups.find_map(|it| {
            Some(format!("{}: {}", it.id, it.manifest.as_ref().err().or(it.fault.as_ref())?))
        });
        let location = self.store.dir().to_owned();
        Err(SourceError::AllDamaged { location, cause: cause.unwrap_or_default() })
    }

    /// Reads the state that `restore` selects by default. If no backup is verified, as with
    /// `verify = false`, that is the latest state, and its note says how to select it. Of a job's
    /// backups it is the latest one, which `backup export` takes.
    pub(crate) fn read_latest(
        &self,
        now: SystemTime,
        read: impl FnMut(&RestorePoint<'_>) -> Result<(), Failure>,
    ) -> Result<RestorePoint<'_>, Failure> {
        self.require_intact_backup()?;
        let options = OptionNames::OF_RESTORE;
        let selector = &RestorePointSelector { options, ..RestorePointSelector::default() };
        let listed = || self.backups.catalog.listed_backups();
        let is_job =
            listed().filter_map(|it| it.manifest.as_ref().ok()).all(|it| it.unmanaged.is_some());
        let needs_verified = !is_job && listed().any(|it| it.verified.is_some());
        let request = PointRequest { selector, needs_verified, time: TimeRule::LastKnown, now };
        let (mut point, ()) = choose_and_read(&self.backups, request, read)?;
        if is_job {
            let is_tested = |it: &&backup::Backup| {
                it.manifest.as_ref().is_ok_and(|it| it.id == point.manifest.id)
            };
            if listed().filter(is_tested).all(|it| it.verified.is_none()) {
                point.note = Some("the backup was stored unconfirmed or untested".to_owned());
            }
        } else if !needs_verified {
            let revision = point.state.revision;
            point.note = Some(format!(
                "the cluster has verified no backup, so `restore` needs `--revision {revision}`"
            ));
        }
        Ok(point)
    }
}

/// The directories of all clusters in the location, and a warning about skipped objects.
fn stores(
    request: &SourceRequest<'_>,
    environment: &Environment,
) -> Result<(Vec<Store>, Option<String>), SourceError> {
    let disk = &environment.disk;
    let unreadable = |cause| SourceError::Unreadable { location: request.from.to_owned(), cause };
    let Some(url) = request.from.to_str().filter(|from| StoreUrl::is_meant(from)) else {
        let dir = std::path::absolute(request.from).map_err(unreadable)?;
        let found = backup::stores_in(disk, &dir, request.cluster).map_err(unreadable)?;
        return Ok((found.into_iter().collect::<Result<_, _>>().map_err(unreadable)?, None));
    };
    let url = url.parse::<StoreUrl>().map_err(|why| SourceError::InvalidUrl(why.to_string()))?;
    let bucket = environment
        .bucket(&url, request.credentials_file)
        .map_err(|error| unreadable(io::Error::other(error.to_string())))?;
    backup::stores_at(disk, &bucket).map_err(unreadable)
}

fn list(store: Store, warnings: &mut Vec<String>) -> io::Result<ListedLocation> {
    let (listed, survey) = ListedLocation::survey(store)?;
    listed.require_access()?;
    if survey.lacks_latest && survey.backups.is_empty() {
        return Err(io::Error::other(survey.warnings.join("; ")));
    }
    warnings.extend(survey.warnings);
    Ok(listed)
}

/// The period that one cluster's files cover.
#[derive(Debug, Clone)]
struct Span {
    location: String,
    cluster: String,
    /// The oldest backup since the last restore or recovery.
    first: BackupId,
    /// The last state in a backup or a delta.
    last: BackupId,
    /// The public keys of the latest backup.
    recipients: Vec<String>,
    /// Empty unless it was read.
    kit: RebuildKit,
}

impl Span {
    /// `None` if there is no backup.
    fn of(ListedLocation { store, inventory }: &ListedLocation) -> Option<Self> {
        let ids = || inventory.backups.iter().map(|backup| backup.id);
        let latest = inventory.backups.iter().find_map(|backup| backup.manifest.as_ref().ok());
        let name = latest.map(|manifest| manifest.cluster.as_str());
        Some(Self {
            location: store.dir().display().to_string(),
            cluster: name.or_else(|| backup::cluster_of(store.directory_name()))?.to_owned(),
            first: ids().min_by_key(|id| (std::cmp::Reverse(id.epoch), *id))?,
            kit: RebuildKit::default(),
            last: ids().chain(inventory.deltas.iter().map(|(id, _)| id.end)).max()?,
            recipients: latest.map_or_default(|manifest| manifest.recipients.clone()),
        })
    }

    /// An unreadable kit adds no evidence. It is reported if its cluster is selected.
    fn add_kit(&mut self, store: &Store) {
        let history = store.kits().and_then(|it| it.history(None, backup::KITS_KEPT));
        if let Some(kit) = history.unwrap_or_default().kits.into_iter().next() {
            self.kit = kit;
        }
    }

    fn warning_about(&self, earlier: &Self) -> String {
        let (own, other) = (&self.location, &earlier.location);
        if earlier.last.at_s <= self.first.at_s {
            return format!(
                "using {own}, which continues an earlier cluster of this name. Pass `--from {other}` to use the earlier one. Once you no longer need that directory, delete it to end this warning"
            );
        }
        let time = humantime::format_rfc3339_seconds(earlier.last.taken());
        format!(
            "using {own}, but the cluster that it replaced HAS RUN SINCE THE REBUILD: {other} has a state of {time}. Its later writes are not included. Stop and wipe its hosts"
        )
    }

    /// A rebuilt cluster has the same name and key, and starts at a far higher revision. If the two
    /// ran at the same time, it must also have revoked the earlier hosts, which a mere copy has not.
    /// A cluster that was adopted again has the same CA too, and carries on where the other ended.
    fn continues(&self, earlier: &Self) -> bool {
        let is_later = self.first.at_s >= earlier.last.at_s;
        let gap = self.first.revision.saturating_sub(earlier.last.revision);
        let is_rebuilt = gap >= RESTORE_BUMP && (is_later || self.kit.replaces(&earlier.kit));
        let cas = self.kit.ca.as_ref().zip(earlier.kit.ca.as_ref());
        let is_readopted = self.location != earlier.location
            && is_later
            && gap >= 0
            && cas.is_some_and(|(a, b)| a.fingerprint == b.fingerprint);
        self.cluster == earlier.cluster
            && self.recipients.iter().any(|key| earlier.recipients.contains(key))
            && (is_rebuilt || is_readopted)
    }
}

/// The index of the cluster that continues all others.
fn select(spans: &[Span]) -> Option<usize> {
    let continued = |span: &Span| spans.iter().filter(|other| span.continues(other)).count();
    spans.iter().position(|span| continued(span) + 1 == spans.len())
}

fn no_selection(
    request: &SourceRequest<'_>,
    spans: &[Span],
    others: BTreeSet<String>,
) -> SourceError {
    let location = request.from.to_owned();
    let describe = |Span { location, last, .. }: &Span| {
        let time = humantime::format_rfc3339_seconds(last.taken());
        format!("{location} (revision {} at {time})", last.revision)
    };
    match request.cluster {
        _ if !spans.is_empty() => {
            SourceError::SeveralClusters(spans.iter().map(describe).collect())
        }
        Some(name) if !others.is_empty() => {
            let (name, found) = (name.to_owned(), others.into_iter().collect());
            SourceError::UnknownCluster { location, name, found }
        }
        _ => SourceError::NoBackups(location),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(times: [u64; 2], revisions: [i64; 2]) -> Span {
        let [first, last] =
            [0, 1].map(|end| BackupId { epoch: 1, revision: revisions[end], at_s: times[end] });
        let (cluster, recipients) = ("prod".to_owned(), vec!["key".to_owned()]);
        Span {
            location: String::new(),
            cluster,
            first,
            last,
            recipients,
            kit: RebuildKit::default(),
        }
    }

    #[test]
    fn a_replaced_cluster_that_runs_again_is_reported_and_not_selected() {
        let mut old = span([10, 50], [1, 50]);
        let mut rebuilt = span([30, 40], [2 * RESTORE_BUMP; 2]);
        for serial in ["0a", "0b", "0c"].map(str::to_owned) {
            old.kit.issuers.insert(serial.clone(), [("ca".to_owned(), serial)].into());
        }
        rebuilt.kit.revoked.insert("0a".to_owned());
        assert!(!rebuilt.continues(&old), "a copy may have taken over one host");
        rebuilt.kit.revoked.insert("0b".to_owned());
        assert!(rebuilt.warning_about(&old).contains("HAS RUN"));
        assert!(!rebuilt.warning_about(&span([10, 20], [1, 50])).contains("HAS RUN"));
        assert_eq!(select(&[old, rebuilt]), Some(1));
    }

    #[test]
    fn a_cluster_that_was_adopted_again_with_its_ca_is_selected() {
        let with_ca = |fingerprint: &str, mut span: Span| {
            let (fingerprint, digest) = (fingerprint.to_owned(), String::new());
            span.kit.ca = Some(base::certificates::EncryptedCa {
                fingerprint,
                recipients: Vec::new(),
                digest,
                data: Vec::new(),
            });
            Span { location: span.first.to_string(), ..span }
        };
        let selected = |ca, times, revisions| {
            select(&[with_ca("a", span([10, 10], [50, 50])), with_ca(ca, span(times, revisions))])
        };
        assert_eq!(selected("a", [30, 40], [50, 60]), Some(1));
        assert_eq!(selected("b", [30, 40], [50, 60]), None, "another CA");
        assert_eq!(selected("a", [30, 40], [1, 60]), None, "created empty");
        assert_eq!(selected("a", [5, 40], [50, 60]), None, "ran alongside");
    }

    #[test]
    fn only_a_rebuilt_successor_is_selected_among_several_clusters() {
        let (old, rebuilt) = (span([10, 20], [1, 50]), span([30, 40], [2 * RESTORE_BUMP; 2]));
        assert_eq!(select(&[]), None);
        assert_eq!(select(std::slice::from_ref(&old)), Some(0));
        assert_eq!(select(&[old.clone(), rebuilt.clone()]), Some(1));
        let rebuilt_again = span([50, 50], [4 * RESTORE_BUMP; 2]);
        assert_eq!(select(&[rebuilt.clone(), rebuilt_again, old.clone()]), Some(1));
        for (case, other) in [
            ("created empty", span([30, 40], [60, 900])),
            ("ran alongside", span([15, 40], [2 * RESTORE_BUMP; 2])),
            ("another name", Span { cluster: "test".to_owned(), ..rebuilt.clone() }),
            ("another key", Span { recipients: vec!["other".to_owned()], ..rebuilt }),
        ] {
            assert_eq!(select(&[old.clone(), other]), None, "{case}");
        }
    }
}
