//! Folders of nodes: made private below parents that other users may pass through, and given to the user that a node runs
//! as. Nodes of another user live beside the agent's own state.

use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{ffi::OsStringExt, fs::PermissionsExt},
    },
    path::{Component, Path, PathBuf},
};

use disk::{Disk, is_of_others};
use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, chownat, fstat, openat, readlinkat},
    process::{Gid, Uid},
};

use crate::child::Account;

/// Folders within folders.
const DEPTH_MAX: usize = 32;
/// Links on the way to a folder, as the kernel counts them.
const LINKS_MAX: usize = 40;

/// Parents that had to be made.
const PARENT_MODE: u32 = 0o755;

/// Makes `folder` (mode 0700) durably, and its missing parents passable. One that exists is left
/// as it is.
///
/// # Errors
/// The system's.
pub fn make_private(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    let missing: Vec<PathBuf> = folder
        .ancestors()
        .skip(1)
        .take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists())
        .map(Path::to_owned)
        .collect();
    disk.create_dir_all(folder)?;
    for parent in missing {
        fs::set_permissions(parent, fs::Permissions::from_mode(PARENT_MODE))?;
    }
    Ok(())
}

/// Gives a folder and all in it to an account, save the files that others have in it. Nothing outside of it changes hands,
/// whatever its last user has put there: links in it are not followed, and a file with a second name is refused. Returns
/// whether it was done: not behind a link on the way that another than root may have made.
///
/// # Errors
/// `InvalidInput` for such a file; else the system's.
pub fn give(folder: &Path, account: &Account) -> io::Result<bool> {
    let given = open_trusted(folder).and_then(|opened| match opened {
        Some(opened) => give_open(opened.as_fd(), account, DEPTH_MAX, &is_of_others).map(|()| true),
        None => Ok(false),
    });
    given.map_err(|error| {
        let text = format!("give {} to uid {}: {error}", folder.display(), account.uid);
        io::Error::new(error.kind(), text)
    })
}

/// What lies at a path, nothing if a link on the way is, or lies in a folder, of another than root.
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

/// The parts of a path, the last one first.
fn names(path: &Path) -> Vec<OsString> {
    let named = |part: Component<'_>| match part {
        Component::Normal(_) | Component::ParentDir => Some(part.as_os_str().to_owned()),
        _ => None,
    };
    path.components().rev().filter_map(named).collect()
}

fn give_open(
    place: BorrowedFd<'_>,
    account: &Account,
    depth: usize,
    is_left_out: &dyn Fn(&str) -> bool,
) -> io::Result<()> {
    let found = fstat(place)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if kind.is_dir() {
        let depth = depth.checked_sub(1).ok_or(io::ErrorKind::InvalidInput)?;
        let listed = openat(place, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        for entry in Dir::read_from(&listed)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." || is_left_out(&name.to_string_lossy()) {
                continue;
            }
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let inside = openat(place, name, flags, Mode::empty())?;
            give_open(inside.as_fd(), account, depth, &|_| false)?;
        }
    } else if kind.is_file() && found.st_nlink > 1 && found.st_uid != account.uid.as_raw() {
        let text = "a file in it has another name elsewhere (a hard link): give it by hand";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    if found.st_uid == account.uid.as_raw() {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(account.uid.as_raw()), Gid::from_raw(account.gid.as_raw()));
    Ok(chownat(place, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use disk::RealDisk;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_parents_can_be_passed_and_the_folder_is_private() {
        let root = tempfile::tempdir().unwrap();
        let before = mode(root.path());
        let folder = root.path().join("a/b/c");
        make_private(&RealDisk, &folder).unwrap();
        assert_eq!(mode(&folder), 0o700);
        assert_eq!(mode(&root.path().join("a/b")), 0o755);
        assert_eq!(mode(&root.path().join("a")), 0o755);
        assert_eq!(mode(root.path()), before, "what was there is left alone");
        make_private(&RealDisk, &folder).unwrap();
        assert_eq!(mode(&folder), 0o700);
    }

    #[test]
    fn a_folder_changes_hands_with_all_of_a_node_and_nothing_else() {
        if !nix::unistd::Uid::effective().is_root() {
            return; // Only root gives files away.
        }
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
        // A node that may write above its data dir could put a link there.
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
