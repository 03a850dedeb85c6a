//! Creates private directories for nodes and transfers them to the node's user. New parent
//! directories stay traversable, because a node of another user may live next to the agent's own
//! state.

use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{
            ffi::OsStringExt,
            fs::{MetadataExt, PermissionsExt},
        },
    },
    path::{Component, Path, PathBuf},
};

use disk::{Disk, is_of_others};
use nix::unistd::{AccessFlags, eaccess};
use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, chownat, fstat, openat, readlinkat},
    process::{Gid, Uid},
};

use crate::child::Account;

/// Limit on the nesting of directories.
const DEPTH_MAX: usize = 32;
/// Limit on the symlinks in one path, as in the kernel.
const LINKS_MAX: usize = 40;

/// Mode of parent directories that had to be created.
const PARENT_MODE: u32 = 0o755;

/// Durably creates `dir` with mode 0700, and any missing parents with 0755. Existing directories
/// are left as they are.
pub fn make_private(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    make_parents(disk, dir)?;
    disk.create_dir_all(dir)
}

/// Durably creates the missing parents of `dir` with mode 0755.
pub fn make_parents(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let missing: Vec<PathBuf> = dir
        .ancestors()
        .skip(1)
        .take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists())
        .map(Path::to_owned)
        .collect();
    for parent in missing.iter().rev() {
        disk.create_dir_all(parent)?;
        fs::set_permissions(parent, fs::Permissions::from_mode(PARENT_MODE))?;
    }
    Ok(())
}

/// Whether `account`, or else this process, will be able to list `dir` and create entries in
/// it. A missing directory is created for this process's user. An ACL is assumed to grant access.
#[must_use]
pub fn may_create_in(dir: &Path, account: Option<&Account>) -> bool {
    let Some(account) = account.filter(|account| !account.is_own()) else {
        let mut needed = AccessFlags::W_OK | AccessFlags::X_OK;
        needed.set(AccessFlags::R_OK, dir.exists());
        let nearest = dir.ancestors().find(|it| it.exists());
        return nearest.is_some_and(|nearest| eaccess(nearest, needed).is_ok());
    };
    let Ok(found) = fs::metadata(dir) else { return false };
    let shift = if found.uid() == account.uid.as_raw() {
        6
    } else if account.groups.iter().any(|group| group.as_raw() == found.gid()) {
        3
    } else {
        0
    };
    let has_list = rustix::fs::getxattr(dir, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
    let may_write = account.uid.is_root() || has_list || (found.mode() >> shift) & 0o3 == 0o3;
    may_write && account.may_read(dir).unwrap_or(false)
}

/// Recursively transfers a directory to `account`, except for top-level entries that are not the
/// node's, such as `lost+found`.
///
/// Nothing outside the directory can change owner, whatever its previous user put there: symlinks
/// are not followed, and hard-linked files are refused. Returns false without any change if the
/// path crosses a symlink that a non-root user could have created.
///
/// # Errors
/// `InvalidInput` for a hard-linked file, or an I/O error.
pub fn give(dir: &Path, account: &Account) -> io::Result<bool> {
    let given = open_trusted(dir).and_then(|opened| match opened {
        Some(opened) => give_open(opened.as_fd(), account, DEPTH_MAX, &is_of_others).map(|()| true),
        None => Ok(false),
    });
    given.map_err(|error| {
        let text =
            format!("cannot change the owner of {} to uid {}: {error}", dir.display(), account.uid);
        io::Error::new(error.kind(), text)
    })
}

/// Opens `path`. Returns `None` if it crosses a symlink that root does not own, or whose directory
/// root does not own.
fn open_trusted(path: &Path) -> io::Result<Option<OwnedFd>> {
    let open = |at: BorrowedFd<'_>, name: &OsStr| {
        openat(at, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    };
    let root = OsStr::new("/");
    let mut at = open(CWD, root)?;
    let mut names = names(path);
    let mut links = 0;
    while let Some(name) = names.pop() {
        let next = open(at.as_fd(), &name)?;
        let found = fstat(&next)?;
        if !FileType::from_raw_mode(found.st_mode).is_symlink() {
            at = next;
            continue;
        }
        links += 1;
        if links > LINKS_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        if found.st_uid != 0 || fstat(&at)?.st_uid != 0 {
            return Ok(None);
        }
        let target = PathBuf::from(OsString::from_vec(readlinkat(&next, "", [])?.into_bytes()));
        if target.is_absolute() {
            at = open(CWD, root)?;
        }
        names.extend(self::names(&target));
    }
    Ok(Some(at))
}

/// The components of a path, in reverse order.
fn names(path: &Path) -> Vec<OsString> {
    let named = |part: Component<'_>| match part {
        Component::Normal(_) | Component::ParentDir => Some(part.as_os_str().to_owned()),
        _ => None,
    };
    path.components().rev().filter_map(named).collect()
}

fn give_open(
    path: BorrowedFd<'_>,
    account: &Account,
    depth: usize,
    is_left_out: &dyn Fn(&str) -> bool,
) -> io::Result<()> {
    let found = fstat(path)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if kind.is_dir() {
        let depth = depth.checked_sub(1).ok_or(io::ErrorKind::InvalidInput)?;
        let listed = openat(path, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        for entry in Dir::read_from(&listed)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." || is_left_out(&name.to_string_lossy()) {
                continue;
            }
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let inside = openat(path, name, flags, Mode::empty())?;
            give_open(inside.as_fd(), account, depth, &|_| false)?;
        }
    } else if kind.is_file() && found.st_nlink > 1 && found.st_uid != account.uid.as_raw() {
        let text = "it contains a file with a hard link; change that file's owner manually";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    if found.st_uid == account.uid.as_raw() {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(account.uid.as_raw()), Gid::from_raw(account.gid.as_raw()));
    Ok(chownat(path, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use disk::RealDisk;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_parents_are_traversable_and_the_directory_is_private() {
        let root = tempfile::tempdir().unwrap();
        let before = mode(root.path());
        let dir = root.path().join("a/b/c");
        make_private(&RealDisk, &dir).unwrap();
        assert_eq!(mode(&dir), 0o700);
        assert_eq!(mode(&root.path().join("a/b")), 0o755);
        assert_eq!(mode(&root.path().join("a")), 0o755);
        assert_eq!(mode(root.path()), before, "an existing directory is unchanged");
        make_private(&RealDisk, &dir).unwrap();
        assert_eq!(mode(&dir), 0o700);
    }

    #[test]
    fn as_root_ownership_changes_for_the_nodes_files_only() {
        oracle::require_root().unwrap();
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let owner = |path: &str| fs::symlink_metadata(at(path)).unwrap().uid();
        for path in ["n1/member/wal/0.wal", "n1/.ssh/keys", "outside"] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            drop(fs::File::create(at(path)).unwrap());
        }
        symlink(at("outside"), at("n1/member/link")).unwrap();
        symlink(at("n1"), at("alias")).unwrap();
        let nobody = Account::find("nobody").unwrap();
        assert!(give(&at("alias"), &nobody).unwrap());
        let uid = nobody.uid.as_raw();
        for given in ["n1", "n1/member/wal/0.wal", "n1/member/link"] {
            assert_eq!(owner(given), uid, "{given}");
        }
        for kept in ["n1/.ssh", "n1/.ssh/keys", "outside", "alias"] {
            assert_eq!(owner(kept), 0, "{kept}");
        }
        // A node with write access above its data directory could put a symlink there.
        fs::create_dir_all(at("roots/conf")).unwrap();
        symlink(at("roots"), at("n1/member/deep")).unwrap();
        assert!(!give(&at("n1/member/deep"), &nobody).unwrap());
        assert!(!give(&at("n1/member/deep/conf"), &nobody).unwrap());
        assert_eq!((owner("roots"), owner("roots/conf")), (0, 0));
        fs::hard_link(at("outside"), at("n1/member/second")).unwrap();
        assert!(give(&at("n1"), &nobody).unwrap_err().to_string().contains("hard link"));
        assert_eq!(owner("outside"), 0);
    }
}
