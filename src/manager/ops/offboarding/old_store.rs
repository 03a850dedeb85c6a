//! The hosts' store credentials from before an offboarding. A copy is kept until the store rejects them.

use std::path::{Path, PathBuf};

use bucket::{Selection, Variables};
use disk::Disk;
use spec::{ClusterSpec, StoreUrl};

use crate::{
    backup_setup::open_store,
    host_files::{HostFiles, read_file, write_file},
    outcome::Failure,
};

pub struct OldStore<'a> {
    stores: &'a [StoreUrl],
    /// This machine's copy of the hosts' file.
    pub current: PathBuf,
    disk: &'a dyn Disk,
}

impl std::fmt::Debug for OldStore<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OldStore").field("current", &self.current).finish_non_exhaustive()
    }
}

/// The answer of the stores to the old credentials.
#[derive(Debug, PartialEq, Eq)]
pub enum Access {
    Rejected,
    Accepted(StoreUrl),
    /// No test from this machine proves anything.
    Unknown(String),
    /// Another attempt may succeed.
    Failed(String),
}

impl<'a> OldStore<'a> {
    /// `None` if the cluster keeps no store credentials with its CA.
    pub fn of(spec: &'a ClusterSpec, pki: &Path, disk: &'a dyn Disk) -> Option<Self> {
        let backup = spec.backup.as_ref().filter(|it| it.include_ca && !it.stores.is_empty())?;
        let current = HostFiles::of(pki).source(spec, backup.credentials_file.as_ref()?);
        Some(Self { stores: &backup.stores, current, disk })
    }

    fn copy(&self) -> PathBuf {
        self.current.with_extension("retired")
    }

    fn load(&self, file: &Path, variables: &Variables) -> Option<Selection> {
        Selection::load(self.stores, self.disk, file, variables).ok()
    }

    /// Whether the credentials hold a secret. Those of an instance role do not.
    pub fn has_secret(&self) -> bool {
        let current = self.load(&self.current, &Variables::default());
        current.is_none_or(|it| it.has_keys() || it.refers_to_files)
    }

    /// A copy from an abandoned run stays, because it has the credentials that the person knows.
    pub fn keep_copy(&self) -> Result<(), Failure> {
        if self.copy().exists() {
            return Ok(());
        }
        let content = read_file(self.disk, &self.current)?.filter(|_| self.has_secret());
        Ok(content.iter().try_for_each(|it| write_file(self.disk, &self.copy(), it))?)
    }

    /// Whether `file` has one of the old keys.
    pub fn is_in(&self, file: &Path, variables: &Variables) -> bool {
        let both = self.load(&self.copy(), &Variables::default()).zip(self.load(file, variables));
        both.is_some_and(|(old, new)| old.shares_keys(&new, self.disk))
    }

    /// Lists each store with the old credentials. `None` if there are none. Blocks.
    pub fn access(&self) -> Option<Access> {
        let copy = Some(self.copy()).filter(|it| it.exists())?;
        let mut access = Access::Rejected;
        for url in self.stores {
            // An instance role would be this machine's, not the hosts'.
            let new = self.has_secret().then(|| open_store(url, &self.current, self.disk).ok());
            match open_store(url, &copy, self.disk).map(|old| old.access(new.flatten().as_ref())) {
                Ok(bucket::Access::Accepted) => return Some(Access::Accepted(url.clone())),
                Ok(bucket::Access::Rejected) => {}
                Ok(bucket::Access::Failed(cause)) => access = Access::Failed(cause),
                _ if matches!(access, Access::Failed(_)) => {}
                Ok(bucket::Access::Unknown(cause)) => access = Access::Unknown(cause),
                Err(error) => access = Access::Unknown(error.to_string()),
            }
        }
        Some(access)
    }

    pub fn discard_copy(&self) -> Result<(), Failure> {
        Ok(Some(self.copy())
            .iter()
            .filter(|it| it.exists())
            .try_for_each(|it| self.disk.remove_file(it))?)
    }
}
