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
pub fn require_free_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    if bytes <= free_space(disk, dir)? {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, no_space(dir, bytes)))
}

/// Returns how many bytes may be written to a directory, creating it if necessary.
pub fn free_space(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    disk.create_dir_all(dir)?;
    Ok(disk.free_bytes(dir)?.saturating_sub(RESERVE))
}

/// The message for a lack of disk space. It omits the free space, because each different text would
/// be recorded as a new event.
#[must_use]
pub fn no_space(dir: &Path, bytes: u64) -> String {
    let (bytes, reserve) = (shown_bytes(bytes), shown_bytes(RESERVE));
    format!(
        "not enough disk space in {}: up to {bytes} is needed, plus a reserve of {reserve}",
        dir.display()
    )
}
