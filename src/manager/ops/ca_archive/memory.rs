//! A disk on which decrypted secrets can be read at their usual paths, although they are only in memory.
//! The key of a new CA stays in memory too.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use disk::{DirItem, Disk, DiskFile, DiskLock, Open, sim::SimDisk};
use tls::authority::KEY_FILE;

/// A real file takes precedence over a secret at the same path. Listings show only real files.
pub(super) struct WithSecrets {
    real: Arc<dyn Disk>,
    memory: SimDisk,
}

impl WithSecrets {
    pub(super) fn new(real: Arc<dyn Disk>) -> Self {
        Self { real, memory: SimDisk::new() }
    }

    /// Creates only the file's directory on the real disk.
    pub(super) fn insert(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.real.create_dir_all(path.parent().unwrap_or(path))?;
        disk::replace(&self.memory, &self.prepare(path)?, content)
    }

    /// Creates the directory of `path` in memory, and returns the file's path there.
    fn prepare(&self, path: &Path) -> io::Result<PathBuf> {
        let path = resolved(path).ok_or(io::ErrorKind::NotFound)?;
        self.memory.create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(path)
    }

    fn in_memory(&self, path: &Path) -> Option<PathBuf> {
        resolved(path).filter(|path| self.memory.exists(path).unwrap_or(false))
    }
}

/// Whether this is a CA's key, or the draft from which it is renamed.
fn is_ca_key(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(KEY_FILE))
}

/// Commands name the PKI directory by relative and by absolute paths.
fn resolved(path: &Path) -> Option<PathBuf> {
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

impl fmt::Debug for WithSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithSecrets").finish_non_exhaustive()
    }
}

impl Disk for WithSecrets {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>> {
        if how != Open::Read && is_ca_key(path) {
            return self.memory.open(&self.prepare(path)?, how);
        }
        match self.real.open(path, how) {
            Err(error) if how == Open::Read && error.kind() == io::ErrorKind::NotFound => {
                resolved(path).and_then(|path| self.memory.open(&path, how).ok()).ok_or(error)
            }
            opened => opened,
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>> {
        self.real.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.real.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let secret = self.in_memory(from);
        if secret.is_none() || self.real.exists(from)? {
            self.real.rename(from, to)?;
        }
        secret.map_or(Ok(()), |from| self.memory.rename(&from, &self.prepare(to)?))
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.real.exchange(one, other)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.real.remove_file(path)
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        self.real.remove_empty_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.real.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.real.exists(path)? || self.in_memory(path).is_some())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.real.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.real.lock_shared(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.real.free_bytes(path)
    }

    fn scarce_inodes(&self, path: &Path) -> Option<u64> {
        self.real.scarce_inodes(path)
    }

    fn chown_like(&self, path: &Path, like: &Path) -> io::Result<()> {
        self.real.chown_like(path, like)
    }
}
