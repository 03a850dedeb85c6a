//! Disk space checks before writing backup files.

use std::{io, path::Path};

use base::shown_bytes;
use disk::Disk;

/// The space that backups leave free, because etcd's WAL may be on the same disk.
const RESERVE: u64 = 256 * 1024 * 1024;

/// Checks that `bytes` can be written to a directory, creating it if necessary.
///
/// # Errors
/// `StorageFull` if there is not enough space.
pub fn has_room(disk: &dyn Disk, folder: &Path, bytes: u64) -> io::Result<()> {
    if bytes <= room(disk, folder)? {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, no_room(folder, bytes)))
}

/// Returns how many bytes may be written to a directory, creating it if necessary.
pub fn room(disk: &dyn Disk, folder: &Path) -> io::Result<u64> {
    disk.create_dir_all(folder)?;
    Ok(disk.free_bytes(folder)?.saturating_sub(RESERVE))
}

/// The message for a lack of disk space. It omits the free space, because each different text would
/// be recorded as a new event.
#[must_use]
pub fn no_room(folder: &Path, bytes: u64) -> String {
    let (bytes, reserve) = (shown_bytes(bytes), shown_bytes(RESERVE));
    format!(
        "not enough disk space in {}: up to {bytes} is needed, plus a reserve of {reserve}",
        folder.display()
    )
}
