//! Verifies a backup file: a bbolt database followed by its SHA-256, as `etcdctl snapshot save`
//! writes it.

use std::path::Path;

use aws_lc_rs::digest;
use base::ErrorChain;
use datadir::GUARD;
use disk::{Disk, Open};

use super::{RestoreError, disk_error};

/// A database consists of whole sectors, so any remainder is the checksum.
const SECTOR_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;
const CHUNK_BYTES: usize = 1024 * 1024;

/// Verifies the trailing checksum, or with `skip` only that the file is a database.
///
/// # Errors
/// `Backup`, with etcd's text where there is one, or `Disk`.
pub(super) fn verify(disk: &dyn Disk, path: &Path, skip: bool) -> Result<(), RestoreError> {
    let failed = |what| disk_error(what, path);
    let file = disk.open(path, Open::Read).map_err(failed("open"))?;
    let bytes = file.len().map_err(failed("get the size of"))?;
    if skip {
        return is_database(disk, path);
    }
    if bytes % SECTOR_BYTES != HASH_BYTES {
        let cause = match is_database(disk, path) {
            Ok(()) => {
                "if the file was copied from a data directory, add --skip-hash-check".to_owned()
            }
            Err(error) => format!("the file is truncated or is not a snapshot ({error})"),
        };
        let text = format!("snapshot missing hash but --skip-hash-check=false: {cause}");
        return Err(RestoreError::Backup(text));
    }
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut offset, end) = (0, bytes - HASH_BYTES);
    while offset < end {
        let left = usize::try_from(end - offset).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let count = file.read_at(&mut chunk[..left], offset).map_err(failed("read"))?;
        if count == 0 {
            return Err(RestoreError::Backup(format!(
                "{} was truncated while it was being read",
                path.display()
            )));
        }
        hash.update(&chunk[..count]);
        offset += u64::try_from(count).unwrap_or(u64::MAX);
    }
    let mut written = [0; 32];
    file.read_at(&mut written, end).map_err(failed("read"))?;
    let found = hash.finish();
    if found.as_ref() == written {
        return Ok(());
    }
    Err(RestoreError::Backup(format!(
        "expected sha256 {}, got {}: the file is corrupt",
        base::hex(&written),
        base::hex(found.as_ref())
    )))
}

/// Checks that the file opens as a bbolt database.
fn is_database(disk: &dyn Disk, path: &Path) -> Result<(), RestoreError> {
    let Err(error) = bolt::Reader::open(disk, path) else { return Ok(()) };
    let mut start = [0; GUARD.len()];
    let read = disk.open(path, Open::Read).and_then(|file| file.read_at(&mut start, 0));
    Err(RestoreError::Backup(if read.is_ok() && start == GUARD.as_bytes() {
        format!(
            "{} contains no keys in an etcd-node data directory: use the data directory itself as SOURCE",
            path.display()
        )
    } else {
        ErrorChain(&error).to_string()
    }))
}
