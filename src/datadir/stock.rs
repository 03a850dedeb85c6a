//! What differs between the data directories of stock etcd versions.

use std::{ops::ControlFlow, path::Path};

use backend::{Bucket, WriteBatch};
use base::versions::{Capability, Release};
use bolt::BoltError;
use disk::Disk;

/// The first storage version that starts from the WAL's snapshot record and ignores `.snap` files.
const WITHOUT_SNAP_FILES: (u64, u64) = (3, 7);
/// The newest storage version whose rows and log entries this build knows.
pub const NEWEST_KNOWN: (u64, u64) = (3, 7);

/// The row of the `cluster` bucket that holds the cluster version.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// The row of the `meta` bucket that holds the storage version.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The storage version of a bbolt file. `None` before etcd 3.6, or if the file cannot be read.
pub fn storage_version(disk: &dyn Disk, database: &Path) -> Option<(u64, u64)> {
    let reader = bolt::Reader::open(disk, database).ok()?;
    major_minor(&meta_row(&reader, STORAGE_VERSION).ok()??)
}

pub(crate) fn meta_row(reader: &bolt::Reader, name: &[u8]) -> Result<Option<Vec<u8>>, BoltError> {
    let mut found = None;
    reader.scan(Bucket::Meta.name().as_bytes(), &mut |key, value| {
        if key == name {
            found = Some(value.to_vec());
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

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
    let (major, minor) = storage_version(disk, database).filter(|found| *found > NEWEST_KNOWN)?;
    Some(format!(
        "{} has storage version {major}.{minor}, and this build reads up to {}.{}. Upgrade etcd-node, or restore it with etcdutl {major}.{minor}",
        database.display(),
        NEWEST_KNOWN.0,
        NEWEST_KNOWN.1
    ))
}

/// Parses a row such as `3.6.0`.
#[must_use]
pub fn major_minor(row: &[u8]) -> Option<(u64, u64)> {
    let mut numbers = str::from_utf8(row).ok()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}
