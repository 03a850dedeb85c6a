//! Checks that a member may start in a data directory, and locks it.

use std::{io, path::Path};

use datadir::{GUARD, Layout, UNFINISHED};
use disk::{Disk, DiskLock};

use super::StartupError;

/// The state of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// No log: the member never ran here.
    Nothing,
    /// A log written by `etcd-node`.
    Formed,
}

/// Determines the directory's state without modifying it.
pub(super) fn examine(layout: &Layout, disk: &dyn Disk) -> Result<Found, StartupError> {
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
    let guarded = is_guarded(layout, disk)?;
    let formed = wal::exists(disk, &layout.wal)
        .map_err(StartupError::disk("look for a log in", &layout.wal))?;
    if formed && !guarded {
        return Err(StartupError::DataDir(format!(
            "there is a log in {} but no {}: this data directory was not created by etcd-node; nothing was modified",
            layout.wal.display(),
            layout.guard.display()
        )));
    }
    Ok(if formed { Found::Formed } else { Found::Nothing })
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

/// Whether the guard file exists. A Go etcd's database at its path is an error.
fn is_guarded(layout: &Layout, disk: &dyn Disk) -> Result<bool, StartupError> {
    match layout.guard(disk).map_err(StartupError::disk("read", &layout.guard))? {
        None => Ok(false),
        Some(true) => Ok(true),
        Some(false) => Err(StartupError::DataDir(format!(
            "{} is the database of a Go etcd: use `etcd-node restore` to create an etcd-node data directory from this one; nothing was modified",
            layout.guard.display()
        ))),
    }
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
    if !is_guarded(layout, disk)? {
        disk::replace(disk, &layout.guard, GUARD.as_bytes())
            .map_err(StartupError::disk("write", &layout.guard))?;
    }
    Ok(lock)
}
