//! Keeps a copy of a cluster, for example staging, away from the original's backups. This machine
//! reads and decrypts them, and the hosts get only a snapshot.

use std::path::{Path, PathBuf};

use backup::{Keyring, Manifest};
use bucket::Selection;
use spec::{BackupSpec, StoreUrl};

use super::{Job, source::RestoreSource};
use crate::{
    outcome::{Failure, REFUSED},
    provision::workstation::copies_of,
    session::Session,
};

impl Job<'_> {
    /// Refuses a copy whose hosts would have access to the original's backups. Without `--ssh` it only
    /// warns, because a cluster that is restored under a new name may keep its backup settings.
    pub(super) fn check_isolation(
        self,
        source: &RestoreSource<'_>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Some(original) = source.original(self.spec) else { return Ok(()) };
        let Some(shared) = self.shared_with(original) else { return Ok(()) };
        let (name, other) = (&self.spec.name, &original.cluster);
        let text = format!(
            "the hosts of {name} would share the {shared} of {other}'s backups\nGive {name} its own, or create its spec with `init` in an empty directory, without --backup-to"
        );
        if self.arguments.ssh.ssh.is_some() {
            return Err(Failure::new(REFUSED, format!("no host was changed: {text}")));
        }
        session.warning(&text);
        Ok(())
    }

    /// Compares the source with the spec's destinations, and with the files that this machine sends to the hosts.
    fn shared_with(self, original: &Manifest) -> Option<&'static str> {
        let (given, disk) = (&self.arguments.source, &*self.environment.disk);
        let (settings, from) = (self.spec.backup.as_ref()?, given.from.as_ref()?);
        if is_destination(settings, from) {
            return Some("destination");
        }
        let local = |file: Option<&PathBuf>| Some(copies_of(self.spec).ok()?.local(file?));
        let own_credentials = local(settings.credentials_file.as_ref());
        let copied = self.arguments.ssh.copy.iter().filter_map(|it| it.split('=').next());
        let mut sent = Vec::from_iter(copied.map(PathBuf::from));
        sent.extend(local(settings.key_file.as_ref()).into_iter().chain(own_credentials.clone()));
        let decrypts = |file: &PathBuf| {
            Keyring::find(disk, file).is_ok_and(|it| it.opens(&original.recipients).is_ok())
        };
        if !original.recipients.is_empty() && sent.iter().any(decrypts) {
            return Some("encryption key");
        }
        let select = |url: &StoreUrl, file: &Path| {
            Selection::load(std::slice::from_ref(url), disk, file, &self.environment.variables).ok()
        };
        let from: StoreUrl = from.to_str()?.parse().ok()?;
        let used = select(&from, &given.credentials_file.clone().or(own_credentials)?)?;
        let is_sent = settings.stores.iter().chain([&from]).any(|url| {
            sent.iter().filter_map(|file| select(url, file)).any(|it| it.shares_keys(&used, disk))
        });
        is_sent.then_some("store credentials")
    }
}

/// Whether `from` is a destination of these settings, or a directory in one.
fn is_destination(settings: &BackupSpec, from: &Path) -> bool {
    if let Some(url) = from.to_str().and_then(|it| it.parse::<StoreUrl>().ok()) {
        return settings.stores.iter().any(|store| store.contains(&url));
    }
    std::path::absolute(from).is_ok_and(|dir| settings.to.iter().any(|to| dir.starts_with(to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_compared_by_whole_components() {
        let spec = plan::fixture::spec(3, "[backup]\nto = ['/nas/etcd', 's3://acme/etcd']\n");
        let settings = spec.backup.unwrap();
        for from in ["/nas/etcd/", "S3://acme/etcd/", "s3://acme/etcd/prod-990344ff"] {
            assert!(is_destination(&settings, Path::new(from)), "{from}");
        }
        for from in ["/nas/etcd-prod", "s3://acme/etcd-prod", "s3://other/etcd"] {
            assert!(!is_destination(&settings, Path::new(from)), "{from}");
        }
    }
}
