//! Lets several restores of one snapshot on one machine share a single import
//! (`etcd-node restore --import-cache`).
//!
//! The file has a header page, followed by the store as it was imported. The first restore holds
//! the file's lock until it has written both. The content is never synced: every copy is compared
//! with the header's checksum, and a restore that cannot use the cache imports the snapshot itself.

use std::{
    io::{self, ErrorKind},
    path::Path,
    time::Duration,
};

use base::Clock;
use disk::{Disk, DiskFile, DiskLock, Open};

use crate::sparse;

const MAGIC: &[u8] = b"etcd-node import cache 1\n";
const HEADER_BYTES: u64 = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The SHA-256 at the end of a snapshot file.
pub type SnapshotHash = [u8; 32];

/// The result of [`lookup`].
#[derive(Debug)]
pub enum Lookup {
    /// The store was copied from the cache, and is not synced yet.
    Copied { revision: i64 },
    /// The caller imports the snapshot while the other restores wait.
    Vacant(Vacant),
    /// The caller imports the snapshot for itself, and replaces any partial store.
    Unusable,
}

/// An empty, locked cache.
#[derive(Debug)]
pub struct Vacant {
    file: Box<dyn DiskFile>,
    snapshot: SnapshotHash,
    _lock: Box<dyn DiskLock>,
}

/// The cache's path names a file with other content, which was not modified.
#[derive(Debug, thiserror::Error)]
#[error("the file exists and is not an import cache; choose another path")]
pub struct ForeignFile;

/// Copies the cached import of `snapshot` to the new file `store`, if there is one. Waits at most
/// `wait_max` for an import that is in progress.
///
/// # Errors
/// See [`ForeignFile`].
pub fn lookup(
    disk: &dyn Disk,
    clock: &dyn Clock,
    cache: &Path,
    snapshot: SnapshotHash,
    store: &Path,
    wait_max: Duration,
) -> Result<Lookup, ForeignFile> {
    let deadline = clock.now() + wait_max;
    loop {
        match try_lookup(disk, cache, snapshot, store) {
            Ok(found) => return found.ok_or(ForeignFile),
            Err(error) if error.kind() == ErrorKind::WouldBlock && clock.now() < deadline => {
                clock.sleep(POLL_INTERVAL);
            }
            Err(_) => return Ok(Lookup::Unusable),
        }
    }
}

/// Returns `None` for a foreign file.
fn try_lookup(
    disk: &dyn Disk,
    cache: &Path,
    snapshot: SnapshotHash,
    store: &Path,
) -> io::Result<Option<Lookup>> {
    let lock = disk.lock(cache)?;
    let file = disk.open(cache, Open::Write)?;
    let mut header = [0; 128];
    let count = file.read_at(&mut header, 0)?;
    // A crash may have interrupted the first write.
    let is_new = count <= MAGIC.len()
        && header.iter().zip(MAGIC).all(|(found, magic)| found == magic || *found == 0);
    if is_new {
        file.write_at(MAGIC, 0)?;
        file.sync()?;
    } else if !header.starts_with(MAGIC) {
        return Ok(None);
    }
    let Some((revision, expected)) = parse(&header, &snapshot) else {
        file.set_len(MAGIC.len() as u64)?;
        return Ok(Some(Lookup::Vacant(Vacant { file, snapshot, _lock: lock })));
    };
    drop(lock);
    let content = sparse::append(&*file, HEADER_BYTES, &*disk.open(store, Open::CreateNew)?)?;
    let is_intact = checksum(content, &snapshot, revision) == expected;
    Ok(Some(if is_intact { Lookup::Copied { revision } } else { Lookup::Unusable }))
}

/// The revision and the checksum in a header that belongs to `snapshot`.
fn parse(header: &[u8], snapshot: &SnapshotHash) -> Option<(i64, u32)> {
    let (revision, rest) =
        header.strip_prefix(MAGIC)?.strip_prefix(snapshot)?.split_first_chunk()?;
    Some((i64::from_be_bytes(*revision), u32::from_be_bytes(*rest.first_chunk()?)))
}

fn checksum(content: u32, snapshot: &SnapshotHash, revision: i64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(content, snapshot), &revision.to_be_bytes())
}

impl Vacant {
    /// Saves a closed store that was imported from the verified snapshot. `revision` is that of its
    /// last row. A failure leaves the cache empty.
    pub fn fill(self, disk: &dyn Disk, store: &Path, revision: i64) {
        let write = || {
            self.file.set_len(HEADER_BYTES)?;
            let content = sparse::append(&*disk.open(store, Open::Read)?, 0, &*self.file)?;
            let checksum = checksum(content, &self.snapshot, revision).to_be_bytes();
            let fields = [&self.snapshot[..], &revision.to_be_bytes(), &checksum].concat();
            self.file.write_at(&fields, MAGIC.len() as u64)
        };
        if write().is_err() {
            // The disk may be full, and the restore needs the space.
            self.file.set_len(MAGIC.len() as u64).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use base::SystemClock;
    use disk::sim::SimDisk;

    use super::*;

    fn look(disk: &SimDisk, snapshot: u8) -> Result<Lookup, ForeignFile> {
        let (cache, copy) = (Path::new("/cache"), Path::new("/copy"));
        disk.remove_file(copy).unwrap_or_default();
        lookup(disk, &SystemClock, cache, [snapshot; 32], copy, Duration::ZERO)
    }

    /// A disk with the cache of snapshot 1, and the content of its store.
    fn filled() -> (SimDisk, Vec<u8>) {
        let disk = SimDisk::new();
        let content = [vec![1; 5000], vec![0; 600_000], vec![2; 9400], vec![0; 1 << 19]].concat();
        disk::replace(&disk, "/store".as_ref(), &content).unwrap();
        let Ok(Lookup::Vacant(vacant)) = look(&disk, 1) else { panic!("the cache is new") };
        assert!(matches!(look(&disk, 1), Ok(Lookup::Unusable)), "the wait is bounded");
        vacant.fill(&disk, "/store".as_ref(), 42);
        (disk, content)
    }

    #[test]
    fn only_the_import_of_the_same_snapshot_is_copied() {
        let (disk, content) = filled();
        assert!(matches!(look(&disk, 1), Ok(Lookup::Copied { revision: 42 })));
        assert!(disk::read(&disk, "/copy".as_ref()).unwrap() == content);
        assert!(matches!(look(&disk, 2), Ok(Lookup::Vacant(_))));
        assert!(matches!(look(&disk, 2), Ok(Lookup::Vacant(_))), "that import failed");
    }

    #[test]
    fn a_damaged_cache_is_not_used() {
        for offset in [60, HEADER_BYTES, 400_000, 1_000_000] {
            for is_cut in [false, true] {
                let (disk, _) = filled();
                let file = disk.open("/cache".as_ref(), Open::Write).unwrap();
                if is_cut { file.set_len(offset) } else { file.write_at(&[9], offset) }.unwrap();
                assert!(matches!(look(&disk, 1), Ok(Lookup::Unusable)), "{offset} {is_cut}");
            }
        }
    }

    #[test]
    fn another_file_is_never_overwritten() {
        for content in [&b"notes"[..], &[0; 4096]] {
            let disk = SimDisk::new();
            disk::replace(&disk, "/cache".as_ref(), content).unwrap();
            assert!(look(&disk, 1).is_err());
            assert_eq!(disk::read(&disk, "/cache".as_ref()).unwrap(), content);
        }
    }
}
