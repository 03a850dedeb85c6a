//! Mounts a small file system on a directory.

use std::path::{Path, PathBuf};

use anyhow::Result;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// The free space of the file system that holds `path`.
pub(crate) fn free_bytes(path: &Path) -> Result<u64> {
    let statistics = nix::sys::statvfs::statvfs(path)?;
    Ok(statistics.blocks_available() * statistics.fragment_size())
}

/// A tmpfs that is unmounted when dropped.
#[derive(Debug)]
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates `path` and mounts a tmpfs on it. `size` uses the syntax of mount(8). Requires root.
    pub(crate) fn mount(path: &Path, size: &str) -> Result<Self> {
        std::fs::create_dir_all(path)?;
        let options = format!("size={size},mode=0700");
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        Ok(Self(path.to_owned()))
    }

    /// Makes the mount read-only. No file on it may be open for writing.
    pub(crate) fn forbid_writes(&self) -> Result<()> {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        Ok(mount(None::<&str>, &self.0, None::<&str>, flags, None::<&str>)?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because files may still be open.
        umount2(&self.0, MntFlags::MNT_DETACH).unwrap_or_default();
    }
}
