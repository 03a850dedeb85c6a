//! Restoring a database that a newer etcd has written.
//!
//! etcd 3.6 and 3.7 store keys, leases, users and alarms exactly as 3.5 does. They differ only in
//! the rows that record a version, and a node refuses to start below the recorded cluster version.

use std::{ops::ControlFlow, path::Path};

use backend::{Backend, Bucket, WriteBatch};
use disk::Disk;
use state::StateError;

use super::RestoreError;

/// The newest etcd release whose storage schema is known to match ours.
const NEWEST_KNOWN: (u64, u64) = (3, 7);
const CLUSTER_VERSION: &[u8] = b"clusterVersion";
const DOWNGRADE: &[u8] = b"downgrade";
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// Refuses a bbolt file with an unknown storage schema. Unreadable files are reported by the import.
pub(super) fn check(disk: &dyn Disk, database: &Path) -> Result<(), RestoreError> {
    let mut found = None;
    let scanned = bolt::Reader::open(disk, database).and_then(|reader| {
        reader.scan(Bucket::Meta.name().as_bytes(), &mut |key, value| {
            if key == STORAGE_VERSION {
                found = major_minor(value);
            }
            ControlFlow::Continue(())
        })
    });
    match found.filter(|version| scanned.is_ok() && *version > NEWEST_KNOWN) {
        Some((major, minor)) => Err(RestoreError::Backup(format!(
            "{} has storage version {major}.{minor}, and this build reads up to {}.{}. Upgrade etcd-node, or restore it with etcdutl {major}.{minor}",
            database.display(),
            NEWEST_KNOWN.0,
            NEWEST_KNOWN.1
        ))),
        None => Ok(()),
    }
}

/// Removes version rows that are newer than this node, so that the new cluster decides its own.
///
/// Older rows stay: a member restored by an earlier build keeps them too, and as leader it would
/// not publish the version again.
pub(super) fn forget_newer(backend: &Backend) -> Result<(), StateError> {
    let own = crate::own_version();
    let is_newer = |bucket, row| -> Result<bool, StateError> {
        let version = backend.get(bucket, row)?.and_then(|value| major_minor(&value));
        Ok(version > Some((own.major, own.minor)))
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

fn major_minor(row: &[u8]) -> Option<(u64, u64)> {
    let version = semver::Version::parse(str::from_utf8(row).ok()?).ok()?;
    Some((version.major, version.minor))
}
