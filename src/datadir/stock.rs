//! What differs between the data directories of stock etcd versions when they are read.

use std::{ops::ControlFlow, path::Path};

use backend::Bucket;
use disk::Disk;

/// The first storage version that starts from the WAL's snapshot record and ignores `.snap` files.
const WITHOUT_SNAP_FILES: (u64, u64) = (3, 7);
/// The newest storage version whose rows and log entries this build knows.
pub const NEWEST_KNOWN: (u64, u64) = (3, 7);

/// The storage version of a bbolt file. `None` before etcd 3.6, or if the file cannot be read.
pub fn storage_version(disk: &dyn Disk, database: &Path) -> Option<(u64, u64)> {
    let mut found = None;
    let reader = bolt::Reader::open(disk, database).ok()?;
    let scanned = reader.scan(Bucket::Meta.name().as_bytes(), &mut |key, value| {
        if key == b"storageVersion" {
            found = major_minor(value);
        }
        ControlFlow::Continue(())
    });
    scanned.ok().and(found)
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
