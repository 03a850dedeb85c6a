//! The backups that a command lists itself: those in this machine's directories and in object stores.

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::{Keyring, ListedLocation, Store};
use spec::{ClusterSpec, StoreUrl};

use super::BackupSource;
use crate::{
    environment::Environment, outcome::Failure, provision::workstation::copies_of,
    scratch::is_workstation, session::Session,
};

/// Lists locations using the credentials and keys from the command line, or else from the spec.
pub(super) struct Reader<'a> {
    environment: &'a Environment,
    credentials_file: Option<PathBuf>,
    pub(super) keyring: Keyring,
    /// Only list clusters with this name, if set.
    pub(super) cluster: Option<&'a str>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        backup_source: &'a BackupSource,
        spec: Option<&ClusterSpec>,
        environment: &'a Environment,
    ) -> Self {
        let backup_spec = spec.and_then(|spec| spec.backup.as_ref());
        // A workstation has copies of the hosts' files.
        let on_this_machine = |path: &PathBuf| {
            let copy = spec.and_then(|spec| copies_of(spec).ok()).map(|it| it.local(path));
            copy.filter(|copy| !path.exists() && copy.exists()).unwrap_or_else(|| path.clone())
        };
        let credentials_file = backup_source
            .credentials_file
            .clone()
            .or_else(|| backup_spec?.credentials_file.as_ref().map(on_this_machine));
        let key_file = backup_source
            .key_file
            .clone()
            .or_else(|| backup_spec?.key_file.as_ref().map(on_this_machine));
        let keyring = key_file.map(|file| Keyring::for_reading(&*environment.disk, &file));
        let mut keyring = keyring.unwrap_or_default();
        if backup_source.key_file.is_none() {
            if let Some(file) = &environment.offline_key {
                keyring = keyring.and(Keyring::for_reading(&*environment.disk, file));
            } else if spec.is_some_and(is_workstation)
                && backup_spec.is_some_and(|it| !it.recipients.is_empty())
            {
                let advice = "pass the cluster's offline key with `--offline-key FILE`";
                keyring = keyring.and(Keyring::lacking(advice.to_owned()));
            }
        }
        Self { environment, credentials_file, keyring, cluster: None }
    }

    /// One result for each cluster's directory.
    pub(super) fn dir(&self, to: &Path) -> Vec<Result<ListedLocation, Failure>> {
        let found = backup::stores_in(&self.environment.disk, to, self.cluster);
        let found = found.unwrap_or_else(|error| vec![Err(error)]).into_iter();
        let listed = found.map(|store| Ok(self.list(vec![store?], &mut Vec::new())?.pop()));
        let failed = |error: io::Error| Failure::failed(format!("{}: {error}", to.display()));
        listed.filter_map(|it| it.map_err(failed).transpose()).collect()
    }

    pub(super) fn object_store(
        &self,
        url: &StoreUrl,
        session: &mut Session,
    ) -> Result<Vec<ListedLocation>, Failure> {
        let disk = &self.environment.disk;
        let to_failure = |why: String| Failure::failed(format!("{url}: {why}"));
        let bucket = self.environment.bucket(url, self.credentials_file.as_deref());
        let bucket = bucket.map_err(|it| to_failure(it.to_string()))?;
        let mut warnings = Vec::new();
        let found = backup::stores_at(disk, &bucket).and_then(|(all, skipped)| {
            warnings.extend(skipped);
            self.list(all, &mut warnings)
        });
        warnings.dedup();
        warnings.iter().for_each(|warning| session.warning(&format!("{url}: {warning}")));
        let mut found = found.map_err(|error| to_failure(error.to_string()))?;
        found.retain(|it| !it.inventory.backups.is_empty());
        Ok(found)
    }

    fn list(
        &self,
        stores: Vec<Store>,
        warnings: &mut Vec<String>,
    ) -> io::Result<Vec<ListedLocation>> {
        let selected =
            stores.into_iter().filter(|it| self.cluster.is_none_or(|name| it.is_named(name)));
        let mut has_unreadable = false;
        let listed = selected.map(|store| {
            let (listed, survey) =
                ListedLocation::survey(store.with_keyring(self.keyring.clone()))?;
            listed.require_access()?;
            warnings.extend(survey.warnings);
            has_unreadable |= survey.lacks_latest;
            Ok(listed)
        });
        let listed: Vec<_> = listed.collect::<io::Result<_>>()?;
        if has_unreadable && listed.iter().all(|it| it.inventory.backups.is_empty()) {
            return Err(io::Error::other("none of its backups can be read"));
        }
        Ok(listed)
    }
}
