//! The record of a rebuild between `init --from` and the end of `restore`. While it exists, no other
//! command on this machine may create the cluster.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use backup::RebuildKit;
use disk::Disk;
use serde::{Deserialize, Serialize};
use spec::ClusterSpec;

use super::enrol::{ledger::Ledger, tokens::shown};
use crate::{
    host_files::{read_file, write_file},
    outcome::{Failure, REFUSED},
};

const FILE: &str = "rebuild.json";
const VERSION: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PendingRebuild {
    version: u32,
    /// The PKI directory that holds this record.
    #[serde(skip)]
    pub(crate) pki: PathBuf,
    /// The UUID of the lost cluster.
    pub(crate) uuid: String,
    /// The URL or absolute path of the backups.
    pub(crate) from: PathBuf,
    pub(crate) credentials_file: Option<PathBuf>,
    /// The lost cluster's agents and nodes, as `HOST:PORT`.
    pub(crate) addresses: BTreeSet<String>,
    /// The serial numbers that the new cluster must reject, including the old hosts' issuers.
    pub(crate) revoked: BTreeSet<String>,
}

impl PendingRebuild {
    pub(crate) fn new(pki: &Path, uuid: &str) -> Self {
        Self { version: VERSION, pki: pki.to_owned(), uuid: uuid.to_owned(), ..Self::default() }
    }

    /// Looks in the PKI directory that would enrol the spec's hosts.
    pub(crate) fn find(spec: &ClusterSpec, disk: &dyn Disk) -> Result<Option<Self>, Failure> {
        if let Some(pki) = crate::workstation::ask(|it| it.pki_dir()) {
            return Self::read(&pki, disk);
        }
        // A host's PKI directory may be unreadable for this user.
        let ledger = Ledger::find(spec)?.filter(|ledger| ledger.pki.join(FILE).exists());
        ledger.map_or(Ok(None), |ledger| Self::read(&ledger.pki, disk))
    }

    pub(crate) fn read(pki: &Path, disk: &dyn Disk) -> Result<Option<Self>, Failure> {
        let file = pki.join(FILE);
        let Some(json) = read_file(disk, &file)? else { return Ok(None) };
        match serde_json::from_slice::<Self>(&json) {
            Ok(it) if it.version == VERSION => Ok(Some(Self { pki: pki.to_owned(), ..it })),
            _ => Err(Failure::failed(format!(
                "{} is damaged or was written by a newer etcd-manager. Run `etcd-manager init --from` again in an empty directory",
                file.display()
            ))),
        }
    }

    pub(crate) fn add_revocations(&mut self, kit: &RebuildKit) {
        let issuers = kit.issuers.values().flat_map(|all| all.values());
        self.revoked.extend(kit.revoked.iter().chain(issuers).cloned());
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.pki.join(FILE)
    }

    pub(crate) fn save(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let json = serde_json::to_vec_pretty(self).map_err(io::Error::from)?;
        Ok(write_file(disk, &self.file(), &json)?)
    }

    /// The serial number and host of each issuer that this rebuild has signed.
    pub(crate) fn new_issuers(&self, disk: &dyn Disk) -> Result<Vec<(String, String)>, Failure> {
        if let Some(issuers) = crate::workstation::ask(|it| it.new_issuers()) {
            return Ok(issuers);
        }
        let ledger = pki::ledger::Ledger::read(disk, &self.pki)?;
        let new = ledger.of_hosts().filter(|it| !self.revoked.contains(&it.serial));
        Ok(new.map(|it| (it.serial.clone(), it.holder.clone())).collect())
    }
}

/// Fails if applying the spec would create an empty cluster in place of the one being rebuilt.
pub fn check_none(spec: &ClusterSpec, disk: &dyn Disk) -> Result<(), Failure> {
    let Some(pending) = PendingRebuild::find(spec, disk)? else { return Ok(()) };
    let text = format!(
        "cluster {} is waiting to be rebuilt from {}, so the spec was not applied. Run `etcd-manager restore --ssh USER --offline-key FILE` to finish the rebuild, without --ssh if the hosts have joined with tokens. To abandon it, delete {}",
        spec.name,
        pending.from.display(),
        shown(&pending.file())
    );
    Err(Failure::new(REFUSED, text))
}

/// During a rebuild, fails if one of the `enrolled` hosts was enrolled earlier. Starting its agent
/// would revive the old cluster.
pub(super) fn check_hosts<'a>(
    spec: &ClusterSpec,
    enrolled: impl Iterator<Item = &'a str>,
    disk: &dyn Disk,
) -> Result<(), Failure> {
    let Some(pending) = PendingRebuild::find(spec, disk)? else { return Ok(()) };
    let new = pending.new_issuers(disk)?;
    let is_old = |host: &&str| new.iter().all(|(_, holder)| holder != spec::tls::bare(host));
    let old: Vec<&str> = enrolled.filter(is_old).collect();
    if old.is_empty() {
        return Ok(());
    }
    let text = format!(
        "no host was changed: a rebuild needs empty hosts, but an earlier agent is installed on {}. Its data may be newer than the backups; to use it, see docs/handbook/disasters.md. Otherwise reinstall the machine, then run the same command again",
        old.join(", ")
    );
    Err(Failure::new(REFUSED, text))
}
