//! Checks that a member may start in a data directory, and locks it.

use std::{io, path::Path};

use datadir::{GUARD, Layout, UNFINISHED};
use disk::{Disk, DiskLock};

use super::StartupError;

/// The state of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataDirState {
    /// No log: the member never ran here.
    Nothing,
    /// A log, written by `etcd-node` or stock etcd.
    Formed,
}

/// Determines the directory's state without modifying it.
pub(super) fn examine(layout: &Layout, disk: &dyn Disk) -> Result<DataDirState, StartupError> {
    let exists = |path: &Path| disk.exists(path).map_err(StartupError::disk("look for", path));
    let proxy = layout.data.join("proxy");
    if exists(&proxy)? {
        let both = exists(&layout.member)?;
        return Err(StartupError::DataDir(if both {
            format!(
                "invalid datadir {}: both member and proxy directories exist",
                layout.data.display()
            )
        } else {
            format!(
                "{} exists: this data directory belongs to a v2 proxy, which etcd-node cannot run",
                proxy.display()
            )
        }));
    }
    let unfinished = layout.data.join(format!("member{UNFINISHED}"));
    if exists(&unfinished)? {
        return Err(StartupError::DataDir(format!(
            "{} exists: `etcd-node restore` is running in this data directory or was interrupted; wait for it, or restore again",
            unfinished.display()
        )));
    }
    // The guard is also missing once an operator has removed a stale database from its path.
    let has_database = exists(&layout.guard)? || exists(&layout.store)?;
    let formed = wal::exists(disk, &layout.wal)
        .map_err(StartupError::disk("look for a log in", &layout.wal))?;
    if formed && !has_database {
        return Err(StartupError::DataDir(format!(
            "there is a log in {} but no {}: the database is lost, or the log belongs to another data directory (--wal-dir); nothing was modified",
            layout.wal.display(),
            layout.guard.display()
        )));
    }
    Ok(if formed { DataDirState::Formed } else { DataDirState::Nothing })
}

/// Fails if there is a store. A first start creates the log before the store, so a store alone
/// means that the log was lost (R17).
pub(super) fn require_no_store(layout: &Layout, disk: &dyn Disk) -> Result<(), StartupError> {
    if !disk.exists(&layout.store).map_err(StartupError::disk("look for", &layout.store))? {
        return Ok(());
    }
    Err(StartupError::Inconsistent(format!(
        "{} exists but {} holds no log: the log was lost or is elsewhere (--wal-dir)",
        layout.store.display(),
        layout.wal.display()
    )))
}

/// Whether a stock etcd's database is at the guard file's path.
pub(super) fn is_of_stock(layout: &Layout, disk: &dyn Disk) -> Result<bool, StartupError> {
    Ok(guard(layout, disk)? == Some(false))
}

fn guard(layout: &Layout, disk: &dyn Disk) -> Result<Option<bool>, StartupError> {
    layout.guard(disk).map_err(StartupError::disk("read", &layout.guard))
}

/// Creates the subdirectories, locks the directory against other processes, and writes the guard
/// file.
pub(super) fn acquire(layout: &Layout, disk: &dyn Disk) -> Result<Box<dyn DiskLock>, StartupError> {
    for directory in [&layout.member, &layout.snap, &layout.kv] {
        disk.create_dir_all(directory)
            .map_err(StartupError::disk("create the directory", directory))?;
    }
    let lock = disk.lock(&layout.lock).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StartupError::InUse { path: layout.lock.clone() },
        _ => StartupError::disk("lock", &layout.lock)(error),
    })?;
    match guard(layout, disk)? {
        Some(true) => {}
        None => disk::replace(disk, &layout.guard, GUARD.as_bytes())
            .map_err(StartupError::disk("write", &layout.guard))?,
        Some(false) => {
            return Err(StartupError::DataDir(format!(
                "{} was handed to stock etcd while this member was starting; nothing was modified",
                layout.data.display()
            )));
        }
    }
    Ok(lock)
}
