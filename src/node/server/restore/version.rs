//! Restoring a database that a newer etcd has written.
//!
//! etcd 3.6 and 3.7 store keys, leases, users and alarms exactly as 3.5 does. They differ only in
//! the rows that record a version, and a node refuses to start below the recorded cluster version.

use std::path::Path;

use backend::{Backend, Bucket, WriteBatch};
use base::versions::NodeVersion;
use datadir::stock::{self, CLUSTER_VERSION, STORAGE_VERSION, major_minor, too_new};
use disk::Disk;
use state::StateError;

use super::RestoreError;

pub(super) const DOWNGRADE: &[u8] = b"downgrade";

/// Refuses a bbolt file with an unknown storage schema. Unreadable files are reported by the import.
pub(super) fn check(disk: &dyn Disk, database: &Path) -> Result<(), RestoreError> {
    too_new(disk, database).map_or(Ok(()), |text| Err(RestoreError::Backup(text)))
}

/// Removes version rows that are newer than 3.5, so that the new cluster decides its own.
///
/// Older rows stay: a member restored by an earlier build keeps them too, and as leader it would
/// not publish the version again.
pub(super) fn forget_newer(backend: &Backend) -> Result<(), StateError> {
    let is_newer = |bucket, row| -> Result<bool, StateError> {
        let version = backend.get(bucket, row)?.and_then(|value| major_minor(&value));
        Ok(version > Some((3, 5)))
    };
    let mut batch = WriteBatch::default();
    if is_newer(Bucket::Cluster, CLUSTER_VERSION)? {
        batch.delete(Bucket::Cluster, CLUSTER_VERSION);
        batch.delete(Bucket::Cluster, DOWNGRADE);
    }
    if is_newer(Bucket::Meta, STORAGE_VERSION)? {
        batch.delete(Bucket::Meta, STORAGE_VERSION);
    }
    backend.write(batch)?;
    Ok(())
}

/// `--etcd-version`: makes `version` the new cluster's version, whatever the source's was.
pub(super) fn record(backend: &Backend, version: NodeVersion) -> Result<(), StateError> {
    let mut batch = WriteBatch::default();
    batch.delete(Bucket::Cluster, DOWNGRADE);
    stock::set_schema(version.release(), &mut batch);
    batch.put(Bucket::Cluster, CLUSTER_VERSION, format!("{version}.0"));
    Ok(backend.write(batch)?)
}
