//! The unfinished output of a restore. A failed restore removes it, and a retry removes the remains of one that was killed.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use datadir::Layout;
use disk::{Disk, DiskLock};

use super::{RestoreError, disk_error, unfinished_path};

/// Holds the lock of the unfinished member directory, and removes that directory on drop unless it was committed.
pub(super) struct Staging<'a> {
    disk: &'a dyn Disk,
    target: &'a Layout,
    /// The temporary paths, which no node starts from.
    pub(super) at: Layout,
    /// Whether the data directory did not exist before.
    is_data_dir_new: bool,
    is_committed: bool,
    _lock: Box<dyn DiskLock>,
}

impl<'a> Staging<'a> {
    /// Checks that the target is free, apart from the remains of an earlier restore, and creates an empty staging directory.
    pub(super) fn begin(disk: &'a dyn Disk, target: &'a Layout) -> Result<Self, RestoreError> {
        let at = unfinished(target);
        let is_data_dir_new =
            !disk.exists(&target.data).map_err(disk_error("look for", &target.data))?;
        if !is_data_dir_new {
            check_data_dir(disk, target, &at)?;
        }
        check_wal_dir(disk, target, &at)?;
        disk.create_dir_all(&at.member).map_err(disk_error("create", &at.member))?;
        let lock = disk.lock(&at.lock).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => RestoreError::Occupied(format!(
                "another restore into {} is running: wait for it to finish",
                target.data.display()
            )),
            _ => disk_error("lock", &at.lock)(error),
        })?;
        let staging = Self { disk, target, at, is_data_dir_new, is_committed: false, _lock: lock };
        staging.clear().map_err(disk_error("remove an unfinished restore from", &target.data))?;
        Ok(staging)
    }

    /// The log directory, if it is outside the member directory.
    pub(super) fn outside_wal(&self) -> Option<&Path> {
        has_outside_wal(self.target).then_some(&self.at.wal)
    }

    /// Renames the log, then the member directory.
    pub(super) fn commit(mut self) -> Result<(), RestoreError> {
        let (disk, target) = (self.disk, self.target);
        if let Some(wal) = self.outside_wal() {
            disk.rename(wal, &target.wal)
                .map_err(disk_error("rename the restored directory to", &target.wal))?;
        }
        let renamed = disk.rename(&self.at.member, &target.member);
        // The rename may have succeeded, and only the sync failed.
        self.is_committed = renamed.is_ok() || disk.exists(&target.member).unwrap_or(true);
        if let Some(wal) = self.outside_wal().filter(|_| !self.is_committed) {
            // If this fails too, the remains stay, so that no node starts from the log alone.
            self.is_committed = disk.rename(&target.wal, wal).is_err();
        }
        renamed.map_err(disk_error("rename the restored directory to", &target.member))
    }

    /// Removes everything unfinished except the member directory and its lock.
    fn clear(&self) -> io::Result<()> {
        if let Some(wal) = self.outside_wal()
            && self.disk.exists(wal)?
        {
            remove_tree(self.disk, wal)?;
        }
        let unpacked = unpacked_path(&self.target.data);
        if self.disk.exists(&unpacked)? {
            self.disk.remove_file(&unpacked)?;
        }
        remove_contents(self.disk, &self.at.member, Some(&self.at.lock))
    }

    fn discard(&self) -> io::Result<()> {
        self.clear()?;
        remove_tree(self.disk, &self.at.member)?;
        if self.is_data_dir_new { self.disk.remove_empty_dir(&self.target.data) } else { Ok(()) }
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        if !self.is_committed {
            // The next restore removes whatever is left.
            self.discard().unwrap_or_default();
        }
    }
}

/// Where a compressed snapshot is unpacked.
pub(super) fn unpacked_path(data_dir: &Path) -> PathBuf {
    unfinished_path(&data_dir.join("snapshot"))
}

fn has_outside_wal(target: &Layout) -> bool {
    !target.wal.starts_with(&target.member)
}

fn unfinished(target: &Layout) -> Layout {
    let member = unfinished_path(&target.member);
    let wal = match target.wal.strip_prefix(&target.member) {
        Ok(inside) => member.join(inside),
        Err(_outside) => unfinished_path(&target.wal),
    };
    Layout::with_member(&target.data, member, &wal)
}

/// As with etcd, the data directory must be empty.
fn check_data_dir(disk: &dyn Disk, target: &Layout, at: &Layout) -> Result<(), RestoreError> {
    let items = disk.list(&target.data).map_err(disk_error("list", &target.data))?;
    let unpacked = unpacked_path(&target.data);
    let is_remains = |item: &disk::DirItem| {
        item.path == if item.is_dir { at.member.as_path() } else { unpacked.as_path() }
            || item.is_dir && item.path == at.wal
    };
    let Some(item) = items.iter().find(|item| !is_remains(item)) else { return Ok(()) };
    Err(RestoreError::Occupied(format!(
        "data-dir {:?} not empty or could not be read (it holds {:?})",
        target.data.display().to_string(),
        item.name
    )))
}

/// A log under its final name is never removed: it may be another member's (R4).
fn check_wal_dir(disk: &dyn Disk, target: &Layout, at: &Layout) -> Result<(), RestoreError> {
    if !has_outside_wal(target) {
        return Ok(());
    }
    let exists = |path: &Path| disk.exists(path).map_err(disk_error("look for", path));
    let is_retry = exists(&at.member)?;
    let occupied = if exists(&target.wal)? {
        &target.wal
    } else if exists(&at.wal)? && !is_retry {
        &at.wal
    } else {
        return Ok(());
    };
    let advice = if is_retry {
        ": if the interrupted restore in the data directory created it, remove it and restore again"
    } else {
        ""
    };
    let path = occupied.display().to_string();
    Err(RestoreError::Occupied(format!("wal-dir {path:?} exists{advice}")))
}

fn remove_tree(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    remove_contents(disk, dir, None)?;
    disk.remove_empty_dir(dir)
}

fn remove_contents(disk: &dyn Disk, dir: &Path, keep: Option<&Path>) -> io::Result<()> {
    let items = disk.list(dir)?.into_iter().filter(|item| Some(item.path.as_path()) != keep);
    for item in items {
        if item.is_dir {
            remove_tree(disk, &item.path)?;
        } else {
            disk.remove_file(&item.path)?;
        }
    }
    Ok(())
}
