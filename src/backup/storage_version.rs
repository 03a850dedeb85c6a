//! Refuses a database that a later etcd has written, before a restore stops any node.

use std::{io, ops::ControlFlow, path::Path};

use disk::Disk;

/// The newest storage version that `etcd-node restore` reads. Every supported etcd can serve the
/// keys, leases and users of any version up to this one.
const NEWEST_KNOWN: (u64, u64) = (3, 7);

/// Checks the storage version of a bbolt file. Other faults are left to those who read it.
///
/// # Errors
/// `InvalidData` if its format may differ from the known ones.
pub fn check_storage_version(disk: &dyn Disk, database: &Path) -> io::Result<()> {
    let mut found = None;
    let scanned = bolt::Reader::open(disk, database).and_then(|reader| {
        reader.scan(b"meta", &mut |key, value| {
            if key == b"storageVersion" {
                found = major_minor(value);
            }
            ControlFlow::Continue(())
        })
    });
    let Some((major, minor)) = found.filter(|found| scanned.is_ok() && *found > NEWEST_KNOWN)
    else {
        return Ok(());
    };
    let text = format!(
        "it was written by etcd {major}.{minor}, and this build reads the formats up to {}.{}. Upgrade etcd-manager and etcd-node",
        NEWEST_KNOWN.0, NEWEST_KNOWN.1
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn major_minor(row: &[u8]) -> Option<(u64, u64)> {
    let mut numbers = str::from_utf8(row).ok()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}
