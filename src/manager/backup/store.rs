//! One cluster's backups in a directory, or under a prefix in an object store.
//!
//! Each backup consists of the compressed snapshot `ID.db.zst` and the manifest `ID.json`. The
//! manifest is written last, and a backup exists only if it has one. A test restore adds
//! `ID.verified.json`.

mod binaries;
mod deltas;
mod discover;
mod documents;
mod downloads;
mod files;
mod names;
mod remote;
mod root;
mod snapshots;
mod survey;
#[cfg(test)]
mod tests;
mod unmanaged;

pub use binaries::{BINARY_BYTES_MAX, binary_digest};
pub(crate) use deltas::{DAMAGED, deltas_in, quarantined_in, set_aside_in};
pub use discover::{stores_at, stores_below, stores_in};
pub use documents::Backup;
pub(crate) use downloads::Cache;
pub(crate) use files::NOT_READ_BACK;
pub use files::if_found;
pub use names::cluster_of;
pub(crate) use names::{MANIFEST, PART, VERIFIED, id_of, ids};
pub use remote::{CHUNK_BYTES, RemoteFiles};
pub use root::has_vanished;
pub use survey::Survey;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use base::limits::DISK_RESERVE;
use bucket::Bucket;
use disk::Disk;

use self::names::dir_name;
use crate::{free_space::WatchedDisk, keyring::Keyring, meter::Meter};

/// One cluster's backups in one location. Backups are written to directories, and a
/// [`crate::Transfer`] copies them to other locations.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    dir: PathBuf,
    root: root::Root,
    bucket: Option<Bucket>,
    /// Set if the files are read through an agent.
    remote: Option<Arc<dyn RemoteFiles>>,
    /// Set while a catalog reads from an agent or an object store.
    downloads: Option<Arc<downloads::Downloads>>,
    pub(crate) meter: Meter,
    keyring: Keyring,
}

impl Store {
    /// The store of a cluster under the directory `to`, which need not exist.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, to: &Path, cluster: &str, uuid: &str) -> Self {
        Self::in_dir(disk, to.join(dir_name(cluster, uuid)))
    }

    /// The store of a cluster in an object store. Snapshots are unpacked to `disk`.
    #[must_use]
    pub fn remote(disk: Arc<dyn Disk>, to: &Bucket, cluster: &str, uuid: &str) -> Self {
        Self::in_bucket(disk, to.join(&dir_name(cluster, uuid)))
    }

    /// A read-only store whose files an agent serves. `location` is its path or URL there.
    #[must_use]
    pub fn through_agent(disk: Arc<dyn Disk>, location: &str, files: Arc<dyn RemoteFiles>) -> Self {
        let label = files.host().map_or_else(|| location.into(), |it| format!("{it}:{location}"));
        Self { remote: Some(files), ..Self::in_dir(disk, label.into()) }
    }

    /// The host, if it is a directory that is read through an agent.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.remote.as_ref()?.host()
    }

    /// Whether it is a directory that this process reads itself.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.bucket.is_none() && self.remote.is_none()
    }

    /// Whether it is in an object store, even one that is read through an agent.
    #[must_use]
    pub fn is_object_store(&self) -> bool {
        self.remote.as_ref().map_or_else(|| self.bucket.is_some(), |it| it.is_object_store())
    }

    /// Names it in a message. A local directory gets the name of its `host`.
    #[must_use]
    pub fn name_on(&self, host: Option<&str>) -> String {
        let host = host.filter(|_| self.is_local()).map_or_default(|it| format!("{it}:"));
        format!("{host}{}", self.dir.display())
    }

    fn in_dir(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        let keyring = Keyring::default();
        let (meter, root, downloads) = (Meter::default(), root::Root::default(), None);
        Self { disk, dir, root, bucket: None, remote: None, downloads, meter, keyring }
    }

    fn in_bucket(disk: Arc<dyn Disk>, bucket: Bucket) -> Self {
        let url = bucket.url().to_string();
        Self { bucket: Some(bucket), ..Self::in_dir(disk, url.into()) }
    }

    /// Makes writes fail before they take the space that a member needs for its WAL.
    #[must_use]
    pub fn watched(&self) -> Self {
        Self { disk: Arc::new(WatchedDisk::new(self.disk.clone(), DISK_RESERVE)), ..self.clone() }
    }

    /// Reports the progress of long reads and writes to `meter`.
    #[must_use]
    pub fn with_meter(self, meter: &Meter) -> Self {
        Self { meter: meter.clone(), ..self }
    }

    pub(crate) fn agent(&self) -> Option<&dyn RemoteFiles> {
        self.remote.as_deref()
    }

    /// Sets the keys for encryption and decryption.
    #[must_use]
    pub fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    #[must_use]
    pub const fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// `None` for a directory.
    #[must_use]
    pub const fn bucket(&self) -> Option<&Bucket> {
        self.bucket.as_ref()
    }

    /// The directory, or the URL in an object store.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the store belongs to a cluster with this name. Several clusters may share a name.
    #[must_use]
    pub fn is_named(&self, cluster: &str) -> bool {
        cluster_of(self.directory_name()) == Some(cluster)
    }

    /// The last path component, such as `shop-990344ff`. It is the same in every location that has
    /// this cluster's backups.
    #[must_use]
    pub fn directory_name(&self) -> &str {
        self.dir.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Whether the store belongs to exactly this cluster.
    #[must_use]
    pub fn is_of(&self, cluster: &str, uuid: &str) -> bool {
        self.dir.file_name() == Some(dir_name(cluster, uuid).as_ref())
    }
}
