//! Recreates the spec, the PKI directory and the context from a rebuild kit. It changes no host.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf, absolute},
};

use agent::rebuild_check::{self, Missing};
use backup::RebuildKit;
use bucket::Selection;
use pki::store::{AUTHORITY, Store};
use spec::{Binary, ClusterSpec, Loaded, StoreUrl, tls::BUNDLE_FILE};
use tls::authority::{fingerprints, parse_all};

use super::{
    hosts::{hosts_of, substitute},
    in_place,
    source::{RebuildSource, SourceRequest},
    survivors,
};
use crate::{
    ca_archive::{CaArchive, Hosts},
    catalog::restore_point::{PointRequest, RestorePointSelector, TimeRule, choose_and_read},
    connect::context::{self, Context},
    environment::Environment,
    host_files::HostFiles,
    outcome::{Failure, REFUSED},
    provision::{
        digests::Digests,
        enrol::{
            ledger::Ledger,
            tokens::{self, shown},
        },
        pending_rebuild::PendingRebuild,
        workstation::take_up,
    },
};

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "the stored spec is for cluster {found:?}, not {expected:?}. Use another copy of the backups"
    )]
    OtherCluster { found: String, expected: String },
    #[error(
        "the backups do not include the CA that the cluster trusts. Put your copy of the CA's directory at {0}, and run the command again. Without the CA, only the data can be restored (docs/backups/new-cluster.md)"
    )]
    NoAuthority(String),
    #[error(
        "{0}. Run this command without hosts to recover the spec, then follow docs/backups/new-cluster.md"
    )]
    Lacks(Missing),
    #[error(
        "{0} is already in use for another cluster or rebuild. Run the command in an empty directory"
    )]
    InUse(String),
    #[error(
        "your context {name} does not trust the CA of the backups, {stored}. Check that --from names the right backups. If the context is outdated or belongs to another cluster, run `etcd-manager context rename {name} NEW` or `etcd-manager context remove {name}` first"
    )]
    OtherContext { name: String, stored: String },
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::new(REFUSED, format!("nothing was written: {refusal}"))
    }
}

/// The decrypted and validated content of a kit.
#[derive(Debug)]
pub struct Recovered {
    /// The directory's own spec, or else the stored one, with the new hosts.
    pub loaded: Loaded,
    /// The text of the spec file, if it exists.
    pub own_text: Option<String>,
    /// The stored spec with the new hosts, if the directory's own differs from it.
    pub other_text: Option<String>,
    pub source: RebuildSource,
    pub pki: PathBuf,
    /// The fingerprint of the signing CA. `None` if the cluster has no managed CA.
    pub fingerprint: Option<String>,
    /// The spec as the agents understood it.
    stored: ClusterSpec,
    kit: RebuildKit,
    archive: Option<CaArchive>,
    /// `None` if only the workstation is lost.
    pending: Option<PendingRebuild>,
}

impl Recovered {
    /// Reads the kit for a spec at the absolute path `file`. Without `hosts`, the cluster is assumed
    /// to run. Writes nothing.
    pub fn read(
        request: &SourceRequest<'_>,
        file: &Path,
        hosts: &[String],
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let mut source = RebuildSource::open(request, environment)?;
        let (kit, unreadable) = source.kit()?;
        source.warnings.extend(unreadable);
        let mut loaded = spec::choices::write_out(&spec::parse(file, &kit.spec)?)?;
        let stored = spec::parse(kit.spec_source.as_ref(), &kit.spec)?.spec;
        if let Some(name) = request.cluster.filter(|name| *name != stored.name) {
            return Err(Refusal::OtherCluster { found: stored.name, expected: name.into() }.into());
        }
        let (pki, trusted) = (file.with_file_name("pki"), fingerprints(&kit.ca_bundle));
        let current = kit.ca.as_ref().filter(|ca| trusted.contains(&ca.fingerprint));
        let archive =
            current.map(|ca| CaArchive::decrypt(ca, source.store.keyring())).transpose()?;
        let local = in_place::cas_in(&pki.join(AUTHORITY).join(BUNDLE_FILE))?.into_iter().next();
        let fingerprint = archive.as_ref().map(CaArchive::fingerprint);
        let fingerprint = fingerprint.or_else(|| local.clone().filter(|it| trusted.contains(it)));
        if fingerprint.is_none() && stored.pki.is_some() {
            return Err(Refusal::NoAuthority(shown(&pki.join(AUTHORITY))).into());
        }
        let mut pending = PendingRebuild::read(&pki, &*environment.disk)?;
        let own = in_place::own_spec(file, &loaded, !hosts.is_empty(), &*environment.disk)?;
        // The stored CA then replaces an outdated one of this cluster.
        let is_in_place = own.is_some() && archive.is_some();
        let is_in_use = match &pending {
            Some(pending) => hosts.is_empty() || pending.uuid != kit.uuid,
            None => !hosts.is_empty() && own.is_none() && Ledger { pki: pki.clone() }.is_in_use(),
        };
        if is_in_use || !is_in_place && local.is_some() && local != fingerprint {
            return Err(Refusal::InUse(shown(&pki)).into());
        }
        if let Some(fingerprint) = fingerprint.as_deref().filter(|_| is_in_place) {
            in_place::check_stored_ca(&pki, &stored.name, fingerprint)?;
        }
        let own_text = own.as_ref().map(|it| it.text.clone());
        let with_hosts =
            |it: &Loaded| substitute(it, hosts).map_or_else(|_| it.text.clone(), |it| it.text);
        let mut other_text = Some(with_hosts(&loaded));
        loaded = own.unwrap_or(loaded);
        other_text.take_if(|text| *text == with_hosts(&loaded));
        if !hosts.is_empty() {
            let missing =
                rebuild_check::missing(&stored, fingerprint.as_deref(), &trusted, |_| false);
            if let Some(obstacle) = missing.into_iter().find(|it| it.path().is_none()) {
                return Err(Refusal::Lacks(obstacle).into());
            }
            loaded = substitute(&loaded, hosts)?;
            check_any_state(&source, environment)?;
            let pending = pending.get_or_insert_with(|| PendingRebuild::new(&pki, &kit.uuid));
            let is_url = request.from.to_str().is_some_and(StoreUrl::is_meant);
            pending.from = if is_url { request.from.to_owned() } else { absolute(request.from)? };
            pending.credentials_file = request.credentials_file.map(absolute).transpose()?;
            pending.addresses.extend(survivors::addresses(&stored));
            pending.add_revocations(&kit);
        }
        Ok(Self {
            loaded,
            own_text,
            other_text,
            source,
            pki,
            fingerprint,
            stored,
            kit,
            archive,
            pending,
        })
    }

    /// The recipients of the spec whose private keys are not in the key file.
    pub fn other_recipients(&self) -> Vec<String> {
        let own = self.source.store.keyring().public_keys();
        let all = self.stored.backup.iter().flat_map(|backup| &backup.recipients);
        all.filter(|key| !own.contains(key)).cloned().collect()
    }

    /// The settings that the operator should recognise, because age does not authenticate writers.
    pub fn review(&self) -> Vec<(&'static str, String)> {
        let spec = &self.loaded.spec;
        let moves = hosts_of(&self.stored).into_iter().zip(hosts_of(spec));
        let moves =
            moves.map(|(old, new)| if old == new { new } else { format!("{new} (was {old})") });
        let programs = spec.nodes.iter().map(|node| match &node.binary {
            Binary::InTree => "etcd-node".to_owned(),
            Binary::Path(path) => path.display().to_string(),
        });
        let hooks = [&spec.running.before, &spec.running.after, &spec.recovery.fence];
        let hooks = hooks.into_iter().flatten().map(|hook| hook.program.display().to_string());
        let variables = spec.nodes.iter().flat_map(|node| node.environment.keys());
        let destinations = spec.backup.iter().flat_map(|backup| {
            let dirs = backup.to.iter().map(|dir| dir.display().to_string());
            dirs.chain(backup.stores.iter().map(ToString::to_string))
        });
        vec![
            ("spec revision", self.kit.spec_revision.to_string()),
            ("revocations", self.kit.revoked.len().to_string()),
            ("CA fingerprint", listed(self.fingerprint.clone())),
            ("hosts", Vec::from_iter(moves).join(", ")),
            ("programs", listed(programs)),
            ("run as", listed([spec.user.clone().unwrap_or_else(|| "the agent's user".into())])),
            ("hooks", listed(hooks)),
            ("variables", listed(variables.filter(|name| !name.starts_with("EM_")).cloned())),
            ("backups to", listed(destinations)),
            ("other recipients", listed(self.other_recipients())),
        ]
    }

    /// Writes everything but the spec. An interrupted call can be repeated. Returns the environment
    /// that has the secrets, and the operator's certificate if the cluster has a CA.
    pub async fn write(
        &mut self,
        operator: Option<&str>,
        environment: &Environment,
    ) -> Result<(Environment, Option<PathBuf>), Failure> {
        let mut environment = environment.clone();
        if self.fingerprint.is_none() {
            return Ok((environment, None));
        }
        let context = Box::pin(self.old_context()).await?;
        let name = super::operator::choose(operator, context.as_ref(), (&self.stored, &self.kit))?;
        // A surviving PKI directory may know of revocations that never reached the backups.
        let old_pki = context.as_ref().and_then(|it| it.pki.as_ref());
        let old = old_pki.and_then(|dir| pki::ledger::Ledger::read(&*environment.disk, dir).ok());
        let revoked = old.map_or_default(|ledger| ledger.revoked_of_people());
        let mut store = Store::open(environment.disk.clone(), &self.pki, &*environment.clock)?;
        let hosts = if self.pending.is_some() { Hosts::Lost } else { Hosts::Running };
        match self.archive.as_ref().zip(self.kit.ca.as_ref()) {
            Some((archive, stored)) if self.own_text.is_some() => {
                store.disk = archive.unlock_in(&store, stored, hosts)?;
                environment.disk = store.disk.clone();
            }
            Some((archive, _)) => archive.write_back(&store, hosts)?,
            None => {}
        }
        let (disk, enrolments) = (&*environment.disk, Ledger { pki: self.pki.clone() });
        let ledger = merge_records(&store, &self.kit)?;
        if let Some(pending) = &mut self.pending {
            // Before the first token of the rebuild, every issuer on record is an old host's.
            if !pending.file().exists() || !enrolments.is_in_use() {
                pending.revoked.extend(ledger.of_hosts().map(|it| it.serial.clone()));
            }
            pending.revoked.extend([revoked, ledger.revoked_of_people()].concat());
            pending.save(disk)?;
            if pending.new_issuers(disk)?.is_empty() {
                in_place::archive_hosts(&store)?;
            }
        }
        let spec = &self.loaded.spec;
        let certificate = take_up(spec, &store, context.as_ref(), &name)?;
        drop(store);
        for host in hosts_of(spec).iter().filter(|_| hosts == Hosts::Lost) {
            if !enrolments.read(disk, host)?.is_some_and(|record| record.was_enrolled) {
                tokens::ensure_file(&enrolments, spec, host, &environment)?;
            }
        }
        Ok((environment, Some(certificate)))
    }

    /// This cluster's earlier context. Fails if a rebuild would redirect it, or this directory, away from
    /// a running cluster.
    async fn old_context(&self) -> Result<Option<Context>, Failure> {
        let name = &self.stored.name;
        let old = context::load()?.find(name).cloned();
        // Any writer of the backups can store a CA, so the operator's own file must have it.
        let is_ours = |file: &PathBuf| {
            let bundle = in_place::cas_in(file).unwrap_or_default();
            !file.exists() || self.fingerprint.iter().any(|it| bundle.contains(it))
        };
        if old.as_ref().is_some_and(|it| !it.cacert.as_ref().is_some_and(is_ours)) {
            let stored = listed(self.fingerprint.clone());
            return Err(Refusal::OtherContext { name: name.clone(), stored }.into());
        }
        let is_elsewhere = old.as_ref().is_some_and(|it| it.pki.as_ref() != Some(&self.pki));
        if let Some(pending) = &self.pending
            && (is_elsewhere || self.own_text.is_some() && !pending.file().exists())
        {
            let credentials = old.as_ref().map_or_default(Context::credentials);
            let authorities = parse_all(&self.kit.ca_bundle);
            survivors::check(name, &pending.addresses, &authorities, &[], credentials).await?;
        }
        Ok(old)
    }

    /// The things that [`Self::write`] could not recover, each with the next step.
    pub fn gaps(&self, environment: &Environment) -> Result<Vec<String>, Failure> {
        let (spec, stored, mut gaps) = (&self.loaded.spec, &self.stored, Vec::new());
        let locations = |spec: &ClusterSpec| {
            let nodes = spec.nodes.iter().map(|it| (spec::DataPaths::of(it), it.binary.clone()));
            (spec.dir.clone(), spec.pki.clone(), spec.backup.clone(), Vec::from_iter(nodes))
        };
        if self.own_text.is_none() && locations(spec) != locations(stored) {
            gaps.push(format!(
                "the spec was applied as {}, and its relative paths now lead elsewhere. Make them absolute before you use it",
                self.kit.spec_source
            ));
        }
        if self.fingerprint.is_some() {
            let store = Store::open(environment.disk.clone(), &self.pki, &*environment.clock)?;
            let known = parse_all(&store.trusted()?);
            let unknown =
                parse_all(&self.kit.ca_bundle).into_iter().filter(|ca| !known.contains(ca));
            gaps.extend(unknown.map(|ca| format!(
                "the cluster also trusted the CA {:?}, which was not recovered. Replace its certificates with `etcd-manager pki issue`",
                ca.common_name
            )));
        }
        let Some(pending) = &self.pending else { return Ok(gaps) };
        let copies = HostFiles::of(&self.pki);
        let (ca, trusted) = (self.fingerprint.as_deref(), fingerprints(&self.kit.ca_bundle));
        let is_stored = |path: &Path| {
            rebuild_check::secrets(spec).contains(path)
                && environment.disk.exists(&copies.local(path)).unwrap_or(false)
        };
        gaps.extend(
            rebuild_check::missing(spec, ca, &trusted, is_stored).iter().filter_map(advice),
        );
        let digests = Digests::beside(&spec.source, &*environment.disk)?;
        let binaries = super::binaries::gaps(spec, &self.source.store, &digests);
        gaps.extend(binaries.iter().map(ToString::to_string));
        let disk = &*environment.disk;
        let select = |url: &StoreUrl, file: &Path| {
            Selection::load(std::slice::from_ref(url), disk, file, &environment.variables)
        };
        let on_hosts = spec.backup.as_ref().and_then(|backup| backup.credentials_file.as_ref());
        if let Some((given, path)) = pending.credentials_file.as_ref().zip(on_hosts)
            && let Some(url) = pending.from.to_str().and_then(|it| it.parse::<StoreUrl>().ok())
            && let (Ok(given), Ok(old)) = (select(&url, given), select(&url, &copies.local(path)))
            && !given.shares_keys(&old, disk)
        {
            gaps.push(format!(
                "the new hosts get the old hosts' store credentials, which differ from --credentials-file. If they are no longer valid, write the new ones to {} before `restore`",
                shown(&copies.local(path))
            ));
        }
        Ok(gaps)
    }
}

/// How to supply a file that the backups lack.
fn advice(item: &Missing) -> Option<String> {
    let path = item.path()?.display();
    Some(match item {
        Missing::Hook(_) => format!("{item}. Install it on each host"),
        Missing::NodeFile(_) => format!(
            "{item}. Put it on the hosts, or pass `--copy FILE={path}` to `restore`, or `--copy FILE=HOST:{path}` for one host"
        ),
        _ => format!("{item}. Put it on each host, or pass `--copy FILE={path}` to `restore`"),
    })
}

/// Fails unless some state is readable. It need not be the latest, because `restore` can select another.
fn check_any_state(source: &RebuildSource, environment: &Environment) -> Result<(), Failure> {
    source.require_intact_backup()?;
    let (selector, now) = (&RestorePointSelector::latest_restorable(), environment.clock.wall());
    let request = PointRequest { selector, needs_verified: false, time: TimeRule::LastKnown, now };
    let backups = &source.backups;
    choose_and_read(backups, request, |point| Ok(backups.catalog.check(&point.route())?)).map(drop)
}

/// Adds the kit's certificates and revocations to the ledger, and returns that.
pub(crate) fn merge_records(
    store: &Store,
    kit: &RebuildKit,
) -> Result<pki::ledger::Ledger, Failure> {
    let mut ledger = store.ledger()?;
    ledger.merge(kit.issued.iter().cloned(), kit.revoked.iter().cloned());
    store.save_ledger(&ledger)?;
    Ok(ledger)
}

/// Control characters are replaced, so that one value cannot hide another on a terminal.
fn listed(items: impl IntoIterator<Item = String>) -> String {
    let items = Vec::from_iter(BTreeSet::from_iter(items));
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ").replace(char::is_control, "?")
    }
}
