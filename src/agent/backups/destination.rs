//! A place to which backups are written: a directory of this host or an object store.

use std::path::PathBuf;

use spec::{BackupSpec, StoreUrl};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Directory(PathBuf),
    Store(StoreUrl),
}

impl Destination {
    pub(super) fn all(desired: &BackupSpec) -> Vec<Self> {
        let stores = desired.stores.iter().cloned().map(Self::Store);
        desired.to.iter().cloned().map(Self::Directory).chain(stores).collect()
    }

    pub(super) fn name(&self) -> String {
        match self {
            Self::Directory(path) => path.display().to_string(),
            Self::Store(url) => url.to_string(),
        }
    }
}
