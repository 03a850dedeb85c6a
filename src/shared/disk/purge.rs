//! Deletes an archive at an operator's request, which is the only way to delete a data directory
//! (R4). Never deletes a directory that is in use, and never follows links.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

use crate::{Disk, DiskLock, RealDisk, mounts::mount_points};

/// The suffix of an archive while it is being deleted, and so may be incomplete.
pub const PURGING: &str = ".purging";
/// The maximum directory depth.
const DEPTH_MAX: usize = 32;

/// Deletes the directory `name` in `archive_root`, while holding every lock that etcd or a node
/// would take in it.
///
/// # Errors
/// Deletes nothing and returns `InvalidInput` if `name` is not a plain name or either path is not a
/// real directory, `WouldBlock` if a process holds a lock inside, or `CrossesDevices` if a file
/// system is mounted inside. After a failure during deletion, the remainder is named
/// `NAME.purging`.
pub fn purge(archive_root: &Path, name: &str) -> io::Result<()> {
    if name.is_empty() || name == "." || name == ".." || name.contains('/') {
        return Err(ErrorKind::InvalidInput.into());
    }
    let dir = archive_root.join(name);
    for path in [archive_root, &dir] {
        if !fs::symlink_metadata(path)?.is_dir() {
            let text = format!("{} is a symbolic link or not a directory", path.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
    }
    // Device numbers are unreliable here: they differ within one overlayfs, and a bind mount shares
    // them.
    let real = dir.canonicalize()?;
    if let Some(mount) = mount_points()?.into_iter().find(|mount| mount.starts_with(&real)) {
        let text = format!("a file system is mounted on {}", mount.display());
        return Err(io::Error::new(ErrorKind::CrossesDevices, text));
    }
    let mut locks = Vec::new();
    hold(&dir, DEPTH_MAX, &mut locks)?;
    let doomed = if name.ends_with(PURGING) {
        dir
    } else {
        let doomed = archive_root.join(format!("{name}{PURGING}"));
        RealDisk.rename(&dir, &doomed)?;
        doomed
    };
    remove(&doomed)?;
    drop(locks);
    RealDisk.sync_dir(archive_root)
}

/// Returns the total size of the files below `dir`, without following links.
pub fn dir_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0_u64;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // This does not follow symbolic links.
        let attributes = entry.metadata()?;
        let more = if attributes.is_dir() { dir_bytes(&entry.path())? } else { attributes.len() };
        bytes = bytes.saturating_add(more);
    }
    Ok(bytes)
}

fn hold(dir: &Path, depth: usize, locks: &mut Vec<Box<dyn DiskLock>>) -> io::Result<()> {
    let depth = depth.checked_sub(1).ok_or(ErrorKind::InvalidInput)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, attributes) = (entry.path(), entry.metadata()?);
        if attributes.is_dir() {
            hold(&path, depth, locks)?;
        } else if attributes.is_file() && takes_a_lock(&path) {
            let held = |error: io::Error| match error.kind() {
                ErrorKind::WouldBlock => {
                    let text = format!("another process has locked {}", path.display());
                    io::Error::new(ErrorKind::WouldBlock, text)
                }
                _ => error,
            };
            locks.push(RealDisk.lock(&path).map_err(held)?);
        }
    }
    Ok(())
}

/// Files that etcd and our node lock while they use a data dir.
fn takes_a_lock(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
        || path.file_name().is_some_and(|name| name == "lock")
}

#[expect(clippy::disallowed_methods, reason = "an operator asked for the end of an archive (R4)")]
fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, path::PathBuf};

    use super::*;

    fn archived() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let archive = root.path().join("archive");
        fs::create_dir_all(archive.join("n1/member/wal")).unwrap();
        fs::File::create(archive.join("n1/member/wal/0.wal")).unwrap();
        (root, archive)
    }

    /// Covers safety rule R4 (docs/internals/invariants.md).
    #[test]
    fn purging_does_not_follow_links() {
        let (root, archive) = archived();
        fs::create_dir_all(root.path().join("live")).unwrap();
        fs::File::create(root.path().join("live/kept")).unwrap();
        symlink(root.path().join("live"), archive.join("n1/link")).unwrap();
        purge(&archive, "n1").unwrap();
        assert_eq!(fs::read_dir(&archive).unwrap().count(), 0);
        assert!(root.path().join("live/kept").exists());
    }

    /// Covers safety rule R4 (docs/internals/invariants.md).
    #[test]
    fn links_and_other_paths_are_refused() {
        let (root, archive) = archived();
        fs::create_dir_all(root.path().join("live")).unwrap();
        symlink(root.path().join("live"), archive.join("alias")).unwrap();
        symlink(&archive, root.path().join("elsewhere")).unwrap();
        for (path, name) in [
            (archive.clone(), "alias"),
            (archive.clone(), "../live"),
            (archive.clone(), ".."),
            (archive.clone(), ""),
            (root.path().join("elsewhere"), "n1"),
        ] {
            let refused = purge(&path, name).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::InvalidInput, "{name}");
        }
        assert!(root.path().join("live").exists() && archive.join("n1/member").exists());
    }

    /// Covers safety rule R4 (docs/internals/invariants.md).
    #[test]
    fn an_archive_with_a_locked_file_is_not_purged() {
        let (_root, archive) = archived();
        let lock = RealDisk.lock(&archive.join("n1/member/wal/0.wal")).unwrap();
        assert_eq!(purge(&archive, "n1").unwrap_err().kind(), ErrorKind::WouldBlock);
        assert!(archive.join("n1/member/wal/0.wal").exists());
        drop(lock);
        purge(&archive, "n1").unwrap();
    }
}
