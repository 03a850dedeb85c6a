//! What differs between the data directories of stock etcd versions.

use std::path::Path;

use backend::{Bucket, WriteBatch};
use base::versions::{Capability, Release};
pub use bolt::storage_version::{
    NEWEST_KNOWN, STORAGE_VERSION, major_minor, meta_row, storage_version,
};
use disk::Disk;

/// The first storage version that starts from the WAL's snapshot record and ignores `.snap` files.
const WITHOUT_SNAP_FILES: (u64, u64) = (3, 7);

/// The row of the `cluster` bucket that holds the cluster version.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";

/// Adds the changes that give a store the `meta` rows of `release`.
pub fn set_schema(release: Release, batch: &mut WriteBatch) {
    if !release.can(Capability::RaftStateInBackend) {
        // These versions would never update the rows, and a later upgrade would trust them.
        batch.delete(Bucket::Meta, "term".as_bytes());
        batch.delete(Bucket::Meta, "confState".as_bytes());
    }
    if release.can(Capability::StorageVersion) {
        batch.put(Bucket::Meta, STORAGE_VERSION, format!("{release}.0"));
    } else {
        batch.delete(Bucket::Meta, STORAGE_VERSION);
    }
}

/// Whether the member that owns this database starts without its `.snap` files.
pub(crate) fn ignores_snap_files(disk: &dyn Disk, database: &Path) -> bool {
    storage_version(disk, database) >= Some(WITHOUT_SNAP_FILES)
}

/// Why this build cannot interpret the database, if a later etcd wrote it.
pub fn too_new(disk: &dyn Disk, database: &Path) -> Option<String> {
    let error = bolt::storage_version::check_storage_version(disk, database).err()?;
    Some(format!("{}: {error}", database.display()))
}
