//! Keeps backups and temporary files from taking the last free space of a disk.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{limits::DISK_RESERVE, shown_bytes};
use disk::{Attributes, DirItem, Disk, DiskFile, DiskLock, Open};
use parking_lot::Mutex;

/// A [`WatchedDisk`] checks the free space at least once for this many bytes of a file.
const CHECK_BYTES: u64 = 1 << 20;

/// Checks that `bytes` can be written to an existing directory.
///
/// # Errors
/// `StorageFull` if there is not enough space.
pub fn require_free_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    if bytes <= free_space(disk, dir)? {
        return Ok(());
    }
    // The text omits the free space, because each different one would be recorded as a new event.
    let (dir, bytes, reserve) = (dir.display(), shown_bytes(bytes), shown_bytes(DISK_RESERVE));
    let text = format!(
        "not enough disk space in {dir}: up to {bytes} is needed, plus a reserve of {reserve}"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Returns how many bytes may be written to an existing directory.
pub(crate) fn free_space(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    Ok(disk.free_bytes(dir)?.saturating_sub(DISK_RESERVE))
}

/// A disk whose writes fail with `StorageFull` before they take its reserve. Work on it needs no
/// estimate of its size.
#[derive(Debug, Clone)]
pub struct WatchedDisk {
    disk: Arc<dyn Disk>,
    reserve: u64,
}

impl WatchedDisk {
    #[must_use]
    pub const fn new(disk: Arc<dyn Disk>, reserve: u64) -> Self {
        Self { disk, reserve }
    }

    /// Returns how many bytes may be written to an existing directory after these.
    ///
    /// # Errors
    /// `StorageFull` if they do not fit.
    pub fn left_after(&self, dir: &Path, bytes: u64) -> io::Result<u64> {
        self.disk.free_bytes(dir)?.checked_sub(self.reserve.saturating_add(bytes)).ok_or_else(
            || {
                let (dir, reserve) = (dir.display(), shown_bytes(self.reserve));
                let text =
                    format!("not enough disk space in {dir} to leave a reserve of {reserve}");
                io::Error::new(io::ErrorKind::StorageFull, text)
            },
        )
    }
}

impl Disk for WatchedDisk {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>> {
        let (file, dir) = (self.disk.open(path, how)?, path.with_file_name("."));
        let dir = dir.components().collect();
        Ok(Box::new(WatchedFile { file, dir, disk: self.clone(), allowed: Mutex::new(0) }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_empty_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        self.disk.attributes(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock_shared(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }

    fn chown_like(&self, path: &Path, like: &Path) -> io::Result<()> {
        self.disk.chown_like(path, like)
    }
}

#[derive(Debug)]
struct WatchedFile {
    file: Box<dyn DiskFile>,
    dir: PathBuf,
    disk: WatchedDisk,
    /// The bytes that may be written before the next check.
    allowed: Mutex<u64>,
}

impl DiskFile for WatchedFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (mut allowed, count) = (self.allowed.lock(), bytes.len() as u64);
        *allowed = match allowed.checked_sub(count) {
            Some(left) => left,
            None => self.disk.left_after(&self.dir, count)?.min(CHECK_BYTES),
        };
        self.file.write_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn uncache(&self) {
        self.file.uncache();
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::{Catalog, History, ListedLocation, fixture};

    #[test]
    fn a_snapshot_that_does_not_fit_leaves_nothing_behind_and_blames_no_backup() {
        let (disk, to) = (SimDisk::new(), Path::new("/out.db"));
        let writes = fixture::history(&vec![vec![(1, 0, false)]; 9]);
        let (store, manifest) = fixture::recorded(&disk, &writes, 2, 2);
        let catalog = Catalog::new(vec![ListedLocation::list(store).unwrap()]);
        disk.limit_bytes(Some(1 << 30));
        let free = disk.free_bytes("/".as_ref()).unwrap();
        let unpack = |room| {
            let watched = WatchedDisk::new(Arc::new(disk.clone()), free - room);
            catalog.unpack_at(&watched, &manifest, 8, History::Kept, to)
        };
        for room in [0, manifest.snapshot.bytes + 100] {
            assert_eq!(unpack(room).unwrap_err().kind(), io::ErrorKind::StorageFull);
            assert_eq!((disk.free_bytes("/".as_ref()).unwrap(), catalog.faults()), (free, vec![]));
        }
        unpack(3 * manifest.snapshot.bytes).unwrap();
    }
}
