//! The places to which backups are written, and the agent's only source of write access to them.

use std::path::{Path, PathBuf};

use backup::{Directory, Store};
use bucket::Bucket;
use spec::{BackupSpec, StoreUrl};

use crate::cluster::AgentContext;

/// A directory of this host, or an object store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Directory(PathBuf),
    Store(StoreUrl),
}

/// The name and the UUID of a cluster.
pub(super) type Owner<'a> = (&'a str, &'a str);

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

pub(super) fn in_directory(
    cluster: &AgentContext,
    desired: &BackupSpec,
    to: &Path,
    (name, uuid): Owner<'_>,
) -> Directory {
    let settings = &cluster.host.settings;
    let store = Store::new(settings.disk.clone(), to, name, uuid);
    // A staging directory has no disk of its own that could be unmounted.
    Directory::claim(if desired.is_staging {
        store
    } else {
        store.registered_in(&settings.state_dir)
    })
}

pub(super) fn in_bucket(
    cluster: &AgentContext,
    bucket: &Bucket,
    (name, uuid): Owner<'_>,
) -> Directory {
    Directory::claim(Store::remote(cluster.host.settings.disk.clone(), bucket, name, uuid))
}
