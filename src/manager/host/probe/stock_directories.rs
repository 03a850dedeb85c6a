//! Checks what stock etcd needs in order to create a member with a separate WAL directory.
//!
//! Stock etcd builds its first WAL in the sibling `WAL-DIR.tmp`. It then deletes `WAL-DIR`, renames
//! the sibling into its place and syncs the parent. `etcd-node` writes only inside the directory.

use std::{
    fs,
    path::{Path, PathBuf},
};

use disk::{Directory, GUARD, is_of_others};
use supervise::{child::Account, dirs::may_create_in};

/// Why stock etcd must not be started on a WAL directory that has no log yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WalDirProblem {
    #[error(
        "the WAL directory {0} is a symbolic link, which stock etcd would replace with a directory. Set `wal-dir` to a real path"
    )]
    Link(PathBuf),
    #[error(
        "stock etcd creates the WAL directory in {parent}, which {user} cannot both read and write. Create {parent} with that owner, or set `wal-dir` to a subdirectory of a directory that the user owns"
    )]
    Parent { parent: PathBuf, user: String },
    #[error(
        "the WAL directory {0} is a mount point; stock etcd would delete its content, including archives, and then fail to start. Set `wal-dir` to a subdirectory of it"
    )]
    MountPoint(PathBuf),
    /// R4
    #[error(
        "stock etcd would delete {0} when it creates its WAL. Move that away, or choose another `wal-dir`"
    )]
    WouldDelete(PathBuf),
}

/// Returns the first problem with `wal_dir` for a node that runs as `user`. The files of an earlier
/// member are no problem, because they are archived before the start.
pub(crate) fn check(data_dir: &Path, wal_dir: &Path, user: Option<&str>) -> Option<WalDirProblem> {
    if wal_dir.is_symlink() {
        return Some(WalDirProblem::Link(wal_dir.to_owned()));
    }
    let parent = wal_dir.parent().unwrap_or(wal_dir);
    // A missing user is reported when the binary is run.
    let account = user.map(Account::find).transpose().ok()?;
    let is_immovable = Directory::find(wal_dir).is_ok_and(|dir| dir.is_immovable());
    if is_immovable && may_create_in(parent, None) {
        return Some(WalDirProblem::MountPoint(wal_dir.to_owned()));
    }
    // The data directory is given to the user at the start.
    if parent != data_dir && !may_create_in(parent, account.as_ref()) {
        let user = user.map_or_else(|| "the agent's user".to_owned(), |it| format!("user {it}"));
        return Some(WalDirProblem::Parent { parent: parent.to_owned(), user });
    }
    let mut sibling = wal_dir.file_name()?.to_owned();
    sibling.push(".tmp");
    let sibling = parent.join(sibling);
    if sibling.is_file() {
        return Some(WalDirProblem::WouldDelete(sibling));
    }
    // An interrupted first start leaves WAL files in the sibling.
    let is_of_wal = |name: &str| name.ends_with(".wal") || name.ends_with(".tmp");
    first_entry(wal_dir, |name| is_of_others(name) && name != GUARD)
        .or_else(|| first_entry(&sibling, |name| !is_of_wal(name) && name != ".touch"))
        .map(WalDirProblem::WouldDelete)
}

fn first_entry(dir: &Path, is_desired: impl Fn(&str) -> bool) -> Option<PathBuf> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    entries.filter(|it| is_desired(&it.file_name().to_string_lossy())).map(|it| it.path()).min()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn r4_nothing_that_stock_etcd_would_delete_or_replace_is_accepted() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for file in ["old/0.wal", "old.tmp/0.wal", "kept/.snapshot/x", "beside.tmp/notes"] {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            drop(fs::File::create(at(file)).unwrap());
        }
        symlink(at("old"), at("link")).unwrap();
        for (dir, expected) in [
            ("new/wal", None),
            ("old", None),
            ("link", Some(WalDirProblem::Link(at("link")))),
            ("kept", Some(WalDirProblem::WouldDelete(at("kept/.snapshot")))),
            ("beside", Some(WalDirProblem::WouldDelete(at("beside.tmp/notes")))),
        ] {
            assert_eq!(check(&at("data"), &at(dir), None), expected, "{dir}");
        }
    }

    #[test]
    fn the_nodes_user_must_be_able_to_write_next_to_the_wal_directory() {
        let root = tempfile::tempdir().unwrap();
        let problem = |mode, dir: &str| {
            fs::set_permissions(root.path(), fs::Permissions::from_mode(mode)).unwrap();
            check(Path::new("/data"), &root.path().join(dir), Some("nobody"))
        };
        for (mode, dir) in [(0o755, "wal"), (0o733, "wal"), (0o777, "new/wal")] {
            let parent = root.path().join(dir).parent().unwrap().to_owned();
            let user = "user nobody".to_owned();
            assert_eq!(problem(mode, dir), Some(WalDirProblem::Parent { parent, user }));
        }
        assert_eq!(problem(0o777, "wal"), None);
    }
}
