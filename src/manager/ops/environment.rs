//! The dependencies of an operation, and the paths of an installation.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{Meter, WatchedDisk};
use base::{Clock, limits::DISK_RESERVE};
use bucket::{Bucket, ConfigError, Credentials};
use disk::Disk;
use spec::StoreUrl;

use crate::manual::Manual;

/// The dependencies that `main` passes to every command.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Path of the running program.
    pub manager: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// The environment variables that configure object stores.
    pub variables: bucket::Variables,
    pub manual: Manual,
    /// The offline key of `--offline-key`, its variable or the context.
    pub offline_key: Option<PathBuf>,
    /// The progress of the command's current pass over backup data.
    pub meter: Meter,
}

impl Environment {
    /// The disk for temporary files. It leaves room for the WAL of an etcd that may run on this machine.
    pub(crate) fn watched_disk(&self) -> WatchedDisk {
        WatchedDisk::new(self.disk.clone(), DISK_RESERVE)
    }

    /// Opens an object store with the credentials in `file`, or else with the operator's own.
    pub(crate) fn bucket(
        &self,
        url: &StoreUrl,
        file: Option<&Path>,
    ) -> Result<Bucket, ConfigError> {
        if let Some(objects) = crate::workstation::ask(|it| it.objects()) {
            return Ok(Bucket::new(url.clone(), objects));
        }
        let variables = self.variables.with_default_profile();
        Bucket::open(url, &Credentials::load(url, &*self.disk, file, &variables)?)
    }
}

/// The directory in which `agent --auto` looks for `agent.toml` and `cluster.toml`.
pub const CONFIG_DIR: &str = "/etc/etcd-manager";

/// The etcdctl that is installed with `manager`. Packages keep it out of `bin`, where a
/// distribution's package may have upstream's.
pub fn installed_etcdctl(manager: &Path) -> Option<PathBuf> {
    let near = ["../lib/etcd-manager/etcdctl", "etcdctl"].map(|path| manager.with_file_name(path));
    near.into_iter().find(|path| path.is_file())
}
