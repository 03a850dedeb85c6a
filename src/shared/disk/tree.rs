//! Copies a stopped process's directory to another file system, durably and with verification.
//! Works only on the real disk, and preserves owners and modes.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs, io,
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
};

use crate::{Disk, Open, RealDisk, is_of_others, replace};

/// The maximum directory depth.
const DEPTH_MAX: usize = 32;
const CHUNK_BYTES: usize = 256 * 1024;

/// Copies `from` to `to`, skipping top-level entries for which [`is_of_others`] holds. Files left
/// by an earlier attempt are overwritten or removed. Each file is synced, read back and compared by
/// length and CRC-32C.
///
/// # Errors
/// `InvalidInput` for special files such as links and pipes, `InvalidData` if verification fails,
/// or another I/O error. A partial copy may remain.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    copy_dir(from, to, DEPTH_MAX, &is_of_others)?;
    RealDisk.sync_dir(to.parent().ok_or(io::ErrorKind::InvalidInput)?)
}

fn copy_dir(
    from: &Path,
    to: &Path,
    depth: usize,
    is_left_out: &dyn Fn(&str) -> bool,
) -> io::Result<()> {
    let depth = depth.checked_sub(1).ok_or(io::ErrorKind::InvalidInput)?;
    RealDisk.create_dir_all(to)?;
    like(from, to)?;
    let mut names: BTreeSet<OsString> = BTreeSet::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if is_left_out(&entry.file_name().to_string_lossy()) {
            continue;
        }
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.metadata()?;
        names.insert(entry.file_name());
        if kind.is_dir() {
            copy_dir(&source, &target, depth, &|_| false)?;
        } else if kind.is_file() {
            replace::copy(&RealDisk, &source, &target)?;
            like(&source, &target)?;
            if sum(&source)? != sum(&target)? {
                let text = format!(
                    "verification of the copy failed: {} differs from its source",
                    target.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        } else {
            let text = format!("{} is neither a regular file nor a directory", source.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
    }
    // Remove files left by an earlier attempt that the source no longer has.
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if !names.contains(&entry.file_name()) && !entry.metadata()?.is_dir() {
            RealDisk.remove_file(&entry.path())?;
        }
    }
    RealDisk.sync_dir(to)
}

/// Copies the owner, group and mode.
fn like(from: &Path, to: &Path) -> io::Result<()> {
    let (desired, found) = (fs::metadata(from)?, fs::metadata(to)?);
    if (desired.uid(), desired.gid()) != (found.uid(), found.gid()) {
        lchown(to, Some(desired.uid()), Some(desired.gid()))?;
    }
    fs::set_permissions(to, desired.permissions())
}

/// Returns the file's length and CRC-32C.
fn sum(path: &Path) -> io::Result<(u64, u32)> {
    let file = RealDisk.open(path, Open::Read)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut offset, mut crc) = (0, 0);
    loop {
        let count = file.read_at(&mut chunk, offset)?;
        if count == 0 {
            return Ok((offset, crc));
        }
        crc = crc32c::crc32c_append(crc, &chunk[..count]);
        offset += u64::try_from(count).map_err(io::Error::other)?;
    }
}

/// Whether two existing paths are on the same file system, so that a rename between them can work.
pub fn is_one_file_system(dir: &Path, near: &Path) -> io::Result<bool> {
    Ok(fs::metadata(dir)?.dev() == fs::metadata(near)?.dev())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        replace(&RealDisk, path, text.as_bytes()).unwrap();
    }

    #[test]
    fn an_interrupted_copy_is_completed_without_leftovers() {
        let root = tempfile::tempdir().unwrap();
        let (from, to) = (root.path().join("n1"), root.path().join("new/n1.moving"));
        write(&from.join("member/wal/0.wal"), "now");
        write(&from.join("member/snap/db"), "store");
        fs::set_permissions(from.join("member/snap/db"), fs::Permissions::from_mode(0o640))
            .unwrap();
        write(&to.join("member/wal/0.wal"), "much longer than it is now");
        write(&to.join("member/wal/9.wal"), "gone since");
        copy_tree(&from, &to).unwrap();
        let read = |path: &str| crate::read(&RealDisk, &to.join(path));
        assert_eq!(read("member/wal/0.wal").unwrap(), b"now");
        assert_eq!(read("member/snap/db").unwrap(), b"store");
        assert!(read("member/wal/9.wal").is_err());
        let mode = fs::metadata(to.join("member/snap/db")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
    }

    #[test]
    fn links_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let (from, to) = (root.path().join("n1"), root.path().join("n2"));
        write(&from.join("member/wal/0.wal"), "log");
        symlink("/etc/hostname", from.join("member/link")).unwrap();
        let refused = copy_tree(&from, &to).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
    }
}
