//! The storage version that etcd records from 3.6 on. A later etcd's database must be refused.

use std::{io, ops::ControlFlow, path::Path};

use disk::Disk;

use crate::{BoltError, Reader};

/// The newest storage version whose rows and log entries this build knows.
pub const NEWEST_KNOWN: (u64, u64) = (3, 7);
/// The row of the `meta` bucket that holds the storage version.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";

/// The storage version of a bbolt file. `None` before etcd 3.6, or if the file cannot be read.
pub fn storage_version(disk: &dyn Disk, database: &Path) -> Option<(u64, u64)> {
    major_minor(&meta_row(&Reader::open(disk, database).ok()?, STORAGE_VERSION).ok()??)
}

/// Fails with `InvalidData` if the format may differ from the known ones. Other faults are left to
/// those who read the file.
pub fn check_storage_version(disk: &dyn Disk, database: &Path) -> io::Result<()> {
    let found = storage_version(disk, database).filter(|found| *found > NEWEST_KNOWN);
    let Some((major, minor)) = found else { return Ok(()) };
    let text = format!(
        "it has storage version {major}.{minor}, and this build reads up to {}.{}. Upgrade etcd-manager and etcd-node, or restore it with etcdutl {major}.{minor}",
        NEWEST_KNOWN.0, NEWEST_KNOWN.1
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

pub fn meta_row(reader: &Reader, name: &[u8]) -> Result<Option<Vec<u8>>, BoltError> {
    let mut found = None;
    reader.scan(b"meta", &mut |key, value| {
        if key == name {
            found = Some(value.to_vec());
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Parses a row such as `3.6.0`.
#[must_use]
pub fn major_minor(row: &[u8]) -> Option<(u64, u64)> {
    let mut numbers = str::from_utf8(row).ok()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}
