//! Reads and writes the manifest and the verification result of each backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bucket::StoreError;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Store,
    files::if_found,
    names::{MANIFEST, VERIFIED, id_of, ids},
};
use crate::{
    chain::restorable_to,
    delta::DeltaId,
    id::BackupId,
    manifest::{Manifest, Verified},
};

/// One copy of a backup, as listed by its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub id: BackupId,
    /// The manifest, or why the manifest or the snapshot file is unusable.
    pub manifest: Result<Manifest, String>,
    /// Set if the copy passed a test restore.
    pub verified: Option<Verified>,
    /// Why the copy failed a check, although its files look complete.
    pub fault: Option<String>,
    /// Whether the fault is that the snapshot does not match the cluster. All copies share it.
    #[serde(default)]
    pub differs_from_cluster: bool,
}

impl Backup {
    /// A copy without a verification result.
    pub(crate) const fn unverified(manifest: Manifest) -> Self {
        Self {
            id: manifest.id,
            manifest: Ok(manifest),
            verified: None,
            fault: None,
            differs_from_cluster: false,
        }
    }

    /// This copy with a verification result, unless it has passed before.
    pub(crate) fn with_result(self, result: &Verified) -> Self {
        match result.fault.clone() {
            _ if self.verified.is_some() => self,
            None => Self { verified: Some(result.clone()), ..self },
            fault => Self { fault, differs_from_cluster: result.is_mismatch(), ..self },
        }
    }

    /// The manifest, unless the copy is known to be damaged.
    #[must_use]
    pub fn whole(&self) -> Option<&Manifest> {
        self.manifest.as_ref().ok().filter(|_| self.fault.is_none())
    }

    /// Whether it may take the place of earlier backups: it is verified, or else the cluster
    /// `verifies` none and its source is confirmed.
    #[must_use]
    pub fn is_trusted(&self, verifies: bool) -> bool {
        self.verified.is_some()
            || !verifies && self.whole().is_some_and(|it| it.confirmed(false).is_ok())
    }

    /// The last state reachable from this backup through `deltas`.
    #[must_use]
    pub fn restorable_to(&self, deltas: &[DeltaId]) -> BackupId {
        let is_followed = self.manifest.as_ref().is_ok_and(|it| it.facts.puts.is_some());
        if is_followed { restorable_to(self.id, deltas) } else { self.id }
    }
}

impl Store {
    /// The names and sizes of the files that belong to backups, excluding deltas.
    pub(crate) fn names(&self) -> io::Result<BTreeMap<String, u64>> {
        let mut files = self.files()?;
        files.retain(|name, _| id_of(name).is_some());
        Ok(files)
    }

    /// Lists all readable backups, the latest state first. [`Store::survey`] also reports the
    /// others.
    ///
    /// # Errors
    /// The store cannot be listed. Damage is reported in the affected [`Backup`].
    pub fn list(&self) -> io::Result<Vec<Backup>> {
        Ok(self.survey()?.backups)
    }

    /// The IDs of all backups.
    pub fn list_ids(&self) -> io::Result<BTreeSet<BackupId>> {
        Ok(ids(&self.names()?))
    }

    /// The last state in each backup and delta, from one listing and in no order.
    pub fn list_states(&self) -> io::Result<Vec<BackupId>> {
        let files = self.files()?;
        let deltas = files.keys().filter_map(|name| name.parse::<DeltaId>().ok());
        Ok(deltas.map(|id| id.end).chain(ids(&files)).collect())
    }

    /// Returns the backup with this ID, if it exists.
    pub fn find(&self, id: BackupId) -> io::Result<Option<Backup>> {
        // List first, so that an unreadable directory is an error and not a damaged backup.
        let names = if self.bucket.is_some() { BTreeMap::new() } else { self.names()? };
        self.backup(id, &names)
    }

    /// Whether a backup is known not to exist. This takes a single request.
    pub(crate) fn lacks_manifest(&self, id: BackupId) -> bool {
        matches!(self.file_size(&format!("{id}{MANIFEST}")), Ok(None))
    }

    /// Reads a backup's documents. `listed` only saves a call: if it disagrees with the manifest,
    /// the file's size is read directly.
    pub(crate) fn backup(
        &self,
        id: BackupId,
        listed: &BTreeMap<String, u64>,
    ) -> io::Result<Option<Backup>> {
        let Some(mut manifest) = self.read::<Manifest>(id, MANIFEST)? else { return Ok(None) };
        if let Ok(found) = &manifest {
            let (name, whole) = (found.file_name(), found.stored.bytes);
            if found.id != id {
                manifest = Err(format!("its manifest belongs to backup {}", found.id));
            } else if listed.get(&name) != Some(&whole) {
                match self.file_size(&name)? {
                    None => manifest = Err("its snapshot file is missing".to_owned()),
                    Some(bytes) if bytes == whole => {}
                    Some(bytes) => {
                        manifest =
                            Err(format!("its snapshot file has {bytes} bytes instead of {whole}"));
                    }
                }
            }
        }
        let verified = self.read::<Verified>(id, VERIFIED)?.and_then(Result::ok);
        let verified = verified.filter(|verified| !verified.is_inconclusive());
        let fault = verified.as_ref().and_then(|verified| verified.fault.clone());
        let differs_from_cluster = verified.as_ref().is_some_and(Verified::is_mismatch);
        let verified = verified.filter(|_| fault.is_none());
        Ok(Some(Backup { id, manifest, verified, fault, differs_from_cluster }))
    }

    /// The backups that an earlier build marked as damaged without evidence. They are listed as not
    /// verified, and should be verified again.
    pub fn inconclusive(&self) -> io::Result<Vec<BackupId>> {
        let mut found = Vec::new();
        for id in self.list_ids()? {
            if matches!(self.read::<Verified>(id, VERIFIED)?, Some(Ok(it)) if it.is_inconclusive())
            {
                found.push(id);
            }
        }
        Ok(found)
    }

    /// Reads a JSON document. The inner error means damage. An object store failure is the outer
    /// error, because it is no evidence of damage.
    fn read<T: DeserializeOwned>(
        &self,
        id: BackupId,
        ending: &str,
    ) -> io::Result<Option<Result<T, String>>> {
        let name = format!("{id}{ending}");
        let path = self.dir.join(&name);
        let describe = |error: &dyn std::error::Error| format!("{}: {error}", path.display());
        match if_found(self.read_small_file(&name)) {
            Err(error) if StoreError::caused(&error) => Err(error),
            Err(error) => Ok(Some(Err(describe(&error)))),
            Ok(framed) => Ok(framed.map(|framed| {
                let content = disk::without_checksum(framed, &path).map_err(|it| it.to_string())?;
                serde_json::from_slice(&content).map_err(|error| describe(&error))
            })),
        }
    }

    fn write<T: Serialize>(&self, id: BackupId, ending: &str, document: &T) -> io::Result<()> {
        let content = serde_json::to_vec_pretty(document).map_err(io::Error::other)?;
        self.replace_file(&format!("{id}{ending}"), disk::with_checksum(&content))
    }

    /// Writes the manifest, which turns a stored snapshot into a backup.
    pub(crate) fn publish(&self, manifest: &Manifest) -> io::Result<()> {
        self.write(manifest.id, MANIFEST, manifest)
    }

    /// Removes a backup's verification result.
    pub(crate) fn forget_verified(&self, id: BackupId) -> io::Result<()> {
        self.invalidate_file(&format!("{id}{VERIFIED}"))
    }

    /// Stores a backup's verification result.
    pub(crate) fn note_verified(&self, id: BackupId, verified: &Verified) -> io::Result<()> {
        self.write(id, VERIFIED, verified)
    }
}
