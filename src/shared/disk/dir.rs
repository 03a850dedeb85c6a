//! Archives data directories without deleting anything (R4), and moves replacements into place.
//!
//! Usually the directory itself is renamed. That is not possible if it is a mount point or a
//! symbolic link, if its parent is not writable, or if it contains unrelated files. In these cases
//! the directory stays and only its content moves.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    unistd::{AccessFlags, eaccess},
};

use crate::{Disk, RealDisk, dir_bytes, is_one_file_system, mounts::mount_points};

/// The name of the directory that holds archives.
pub const ARCHIVE: &str = "archive";
/// The name of the regular file that keeps etcd from starting in a data directory. Every release
/// takes it for the directory of a v2 proxy, and exits before it opens or creates anything.
pub const GUARD: &str = "proxy";
/// More archives with one label than this indicate a runaway loop.
const SAME_LABEL_MAX: u32 = 10_000;
/// The subdirectory that collects the content of a directory while it is archived in place.
const LEAVING: &str = ".leaving";
/// The suffix of a directory whose content is being moved into another.
const FILLING: &str = ".filling";

/// Renames a directory or file to `archive_root/label` and returns the new path. If the name is
/// taken, uses `label.1`, `label.2` and so on. Nothing is deleted or overwritten (R4).
///
/// # Errors
/// `InvalidInput` if `label` is not a plain name, `CrossesDevices` if the archive is on another
/// file system, `AlreadyExists` if no name is free, or another I/O error.
pub fn archive(
    disk: &dyn Disk,
    dir: &Path,
    archive_root: &Path,
    label: &str,
) -> io::Result<PathBuf> {
    let mut components = Path::new(label).components();
    let plain = matches!(components.next(), Some(Component::Normal(_)));
    if !plain || components.next().is_some() || label.contains('/') {
        return Err(ErrorKind::InvalidInput.into());
    }
    disk.create_dir_all(archive_root)?;
    for attempt in 0..SAME_LABEL_MAX {
        let target = match attempt {
            0 => archive_root.join(label),
            _ => archive_root.join(format!("{label}.{attempt}")),
        };
        if disk.exists(&target)? {
            continue;
        }
        disk.rename(dir, &target)?;
        return Ok(target);
    }
    Err(ErrorKind::AlreadyExists.into())
}

/// Whether an entry of a data directory must be left in place: `lost+found`, the archive, the
/// [`GUARD`], or a dot file such as a filer's snapshots. `.touch` is an exception, because etcd
/// creates it to test write access.
#[must_use]
pub fn is_of_others(name: &str) -> bool {
    matches!(name, "lost+found" | ARCHIVE | GUARD) || (name.starts_with('.') && name != ".touch")
}

/// A data directory, which need not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    /// The path, with a final symbolic link resolved.
    path: PathBuf,
    /// Whether the directory must stay, so that only its content can move.
    stays: bool,
    /// Whether the directory is a mount point or its parent is not writable.
    is_immovable: bool,
}

impl Directory {
    /// Inspects `path` to determine how it can be moved.
    ///
    /// # Errors
    /// `NotADirectory` for a file, or another I/O error.
    pub fn find(path: &Path) -> io::Result<Self> {
        let plain = Self { path: path.to_owned(), stays: false, is_immovable: false };
        let is_link = match fs::symlink_metadata(path) {
            Ok(found) => found.is_symlink(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(plain),
            Err(error) => return Err(error),
        };
        let real = match path.canonicalize() {
            Ok(real) => real,
            // A dangling link, probably to an unmounted disk. Nothing may be created in its place.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self { stays: true, ..plain });
            }
            Err(error) => return Err(error),
        };
        let above = real.parent().unwrap_or(&real);
        let is_immovable = mount_points()?.contains(&real) || refusal(above).is_some();
        let has_others = RealDisk.list(&real)?.iter().any(|item| is_of_others(&item.name));
        let path = if is_link { real } else { plain.path };
        Ok(Self { path, stays: is_link || is_immovable || has_others, is_immovable })
    }

    /// Like [`Directory::find`], for a destination: an existing directory is never renamed.
    ///
    /// # Errors
    /// As [`Directory::find`].
    pub fn find_target(path: &Path) -> io::Result<Self> {
        let found = Self::find(path)?;
        Ok(Self { stays: found.stays || found.path.try_exists()?, ..found })
    }

    /// Treats `path` as a mount point without inspecting it.
    #[must_use]
    pub fn mounted(path: &Path) -> Self {
        Self { path: path.to_owned(), stays: true, is_immovable: true }
    }

    /// Returns the path, with a final symbolic link resolved.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the directory must stay, so that only its content can move.
    #[must_use]
    pub const fn stays(&self) -> bool {
        self.stays
    }

    /// Whether the directory is a mount point or its parent is not writable.
    #[must_use]
    pub const fn is_immovable(&self) -> bool {
        self.is_immovable
    }

    /// Returns a path for related data on the same file system: the sibling `NAME.ENDING`, or the
    /// child `.ENDING` if the directory is immovable.
    #[must_use]
    pub fn alongside(&self, ending: &str) -> PathBuf {
        if self.is_immovable {
            return self.path.join(format!(".{ending}"));
        }
        let mut name = self.path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{ending}"));
        self.path.with_file_name(name)
    }

    /// Returns the archive directory: a sibling, or a child if the directory is immovable.
    #[must_use]
    pub fn archive_root(&self) -> PathBuf {
        if self.is_immovable { self.path.join(ARCHIVE) } else { self.path.with_file_name(ARCHIVE) }
    }

    /// Lists the entries that archiving would move.
    fn content(&self, disk: &dyn Disk) -> io::Result<Vec<crate::DirItem>> {
        match disk.list(&self.path) {
            Ok(items) => Ok(items.into_iter().filter(|item| !is_of_others(&item.name)).collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Whether the directory exists. One that must stay counts only if it has content to archive.
    pub fn is_used(&self, disk: &dyn Disk) -> io::Result<bool> {
        if self.stays { Ok(!self.content(disk)?.is_empty()) } else { disk.exists(&self.path) }
    }

    /// Whether archiving in place has started and not finished, so that the remaining content is
    /// incomplete.
    pub fn is_leaving(&self, disk: &dyn Disk) -> io::Result<bool> {
        disk.exists(&self.path.join(LEAVING))
    }

    /// Returns the size of the content that archiving would move.
    pub fn bytes(&self, disk: &dyn Disk) -> io::Result<u64> {
        let content = self.content(disk)?.into_iter();
        content.map(|it| if it.is_dir { dir_bytes(&it.path) } else { Ok(it.len) }).sum()
    }

    /// Returns a mount point inside the directory, if any. A rename would move it too.
    pub fn mounted_inside(&self) -> io::Result<Option<PathBuf>> {
        if !self.path.try_exists()? {
            return Ok(None);
        }
        let real = self.path.canonicalize()?;
        let archives = real.join(ARCHIVE);
        let is_inside =
            |it: &PathBuf| *it != real && it.starts_with(&real) && !it.starts_with(&archives);
        Ok(mount_points()?.into_iter().find(is_inside))
    }

    /// Returns a foreseeable reason why a missing directory cannot be created.
    pub fn obstacle(&self) -> io::Result<Option<String>> {
        if self.path.try_exists()? {
            return Ok(None);
        }
        if self.stays {
            return Ok(Some(format!("{} is a broken symbolic link", self.path.display())));
        }
        let above = self.path.ancestors().find(|above| above.exists());
        Ok(above.and_then(|above| refusal(above).map(|error| not_written(above, error))))
    }

    /// Returns a foreseeable reason why the directory cannot be archived.
    pub fn blocker(&self) -> io::Result<Option<String>> {
        if !self.path.try_exists()? {
            return Ok(None);
        }
        let root = self.archive_root();
        let above = root.parent().unwrap_or(&self.path);
        let has_root = root.try_exists()?;
        if has_root && !fs::symlink_metadata(&root)?.is_dir() {
            return Ok(Some(format!("{} is not a directory", root.display())));
        }
        for dir in [above, &self.path].into_iter().chain(has_root.then_some(root.as_path())) {
            if let Some(error) = refusal(dir) {
                return Ok(Some(not_written(dir, error)));
            }
        }
        if has_root && !is_one_file_system(&self.path, &root)? {
            return Ok(Some(format!("{} is on another file system", root.display())));
        }
        Ok(None)
    }

    /// Archives the directory under `label`. Returns the archive's path, or `None` if there was
    /// nothing to archive. If interrupted, calling it again completes the work.
    ///
    /// # Errors
    /// As [`archive`].
    pub fn archive(&self, disk: &dyn Disk, label: &str) -> io::Result<Option<PathBuf>> {
        let root = self.archive_root();
        if !self.stays {
            let is_there = disk.exists(&self.path)?;
            return is_there.then(|| archive(disk, &self.path, &root, label)).transpose();
        }
        let leaving = self.path.join(LEAVING);
        let content = self.content(disk)?;
        let mut is_started = disk.exists(&leaving)?;
        if is_started {
            let before = disk.list(&leaving)?;
            let is_again = |name: &str| before.iter().any(|item| item.name == name);
            if content.iter().any(|item| is_again(&item.name)) {
                // The directory was reused after the interruption, so archive the two parts
                // separately.
                archive(disk, &leaving, &root, label)?;
                is_started = false;
            }
        }
        if content.is_empty() && !is_started {
            return Ok(None);
        }
        disk.create_dir_all(&leaving)?;
        for item in content {
            disk.rename(&item.path, &leaving.join(&item.name))?;
        }
        archive(disk, &leaving, &root, label).map(Some)
    }

    /// Moves `from`, a directory created [beside](Self::alongside) this one, into its place. This
    /// directory must already be archived. If interrupted, calling it again completes the work.
    pub fn fill(&self, disk: &dyn Disk, from: &Path) -> io::Result<()> {
        if !self.stays {
            return disk.rename(from, &self.path);
        }
        let filling = filling(from);
        if disk.exists(from)? {
            disk.rename(from, &filling)?;
        }
        for item in disk.list(&filling)? {
            disk.rename(&item.path, &self.path.join(&item.name))?;
        }
        disk.remove_empty_dir(&filling)
    }

    /// Whether [`Directory::fill`] from `from` was interrupted, so that only part of the content may
    /// be in place.
    pub fn is_filling(&self, disk: &dyn Disk, from: &Path) -> io::Result<bool> {
        Ok(self.stays && disk.exists(&filling(from))?)
    }
}

/// Returns a foreseeable reason why `dir` cannot be created or written to.
#[must_use]
pub fn not_writable(dir: &Path) -> Option<String> {
    let there = dir.ancestors().find(|above| above.exists())?;
    if !there.is_dir() {
        return Some(format!("{} is not a directory", there.display()));
    }
    refusal(there).map(|error| not_written(there, error))
}

/// Returns the error that prevents this process from creating or renaming entries in `dir`.
fn refusal(dir: &Path) -> Option<Errno> {
    eaccess(dir, AccessFlags::W_OK | AccessFlags::X_OK).err()
}

fn not_written(dir: &Path, error: Errno) -> String {
    format!("cannot write to {}: {}", dir.display(), error.desc())
}

fn filling(from: &Path) -> PathBuf {
    let mut name = from.file_name().unwrap_or_default().to_owned();
    name.push(FILLING);
    from.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::{read, replace, sim::SimDisk};

    fn put(disk: &dyn Disk, path: &Path, content: &str) {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        replace(disk, path, content.as_bytes()).unwrap();
    }

    fn names(dir: &Path) -> Vec<String> {
        RealDisk.list(dir).unwrap().into_iter().map(|item| item.name).collect()
    }

    #[test]
    fn a_symbolic_link_keeps_its_target() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let (link, real) = (root.join("n1"), root.join("disk/etcd"));
        put(&RealDisk, &real.join("member/wal/0.wal"), "log");
        symlink(&real, &link).unwrap();
        let dir = Directory::find(&link).unwrap();
        assert_eq!(dir.blocker().unwrap(), None);
        let path = dir.archive(&RealDisk, "n1-a").unwrap().unwrap();
        assert_eq!(path, root.join("disk/archive/n1-a"));
        assert_eq!(read(&RealDisk, &path.join("member/wal/0.wal")).unwrap(), b"log");
        assert!(link.is_dir() && names(&link).is_empty());
        assert_eq!(dir.archive(&RealDisk, "n1-a").unwrap(), None, "there is nothing more");
        assert_eq!(Directory::find(&link).unwrap(), dir);
    }

    #[test]
    fn unrelated_files_stay_in_place() {
        let root = tempfile::tempdir().unwrap();
        let home = root.path().join("etcd");
        for name in [".bashrc", ".snapshot/hourly.0/x", "lost+found/1", "member/snap/db", ".touch"]
        {
            put(&RealDisk, &home.join(name), name);
        }
        let dir = Directory::find(&home).unwrap();
        let path = dir.archive(&RealDisk, "n1-a").unwrap().unwrap();
        assert_eq!(names(&home), [".bashrc", ".snapshot", "lost+found"]);
        assert_eq!(names(&path), [".touch", "member"]);
        assert!(!dir.is_used(&RealDisk).unwrap());
    }

    #[test]
    fn obstacles_to_archiving_are_detected_in_advance() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("n1");
        put(&RealDisk, &dir.join("member/snap/db"), "store");
        let blocker = || Directory::find(&dir).unwrap().blocker().unwrap();
        assert_eq!(blocker(), None);
        put(&RealDisk, &root.path().join(ARCHIVE), "a file");
        assert!(blocker().unwrap().contains("is not a directory"));
        assert_eq!(Directory::find(&root.path().join("absent")).unwrap().blocker().unwrap(), None);
        let link = root.path().join("link");
        symlink(root.path().join("not-mounted/etcd"), &link).unwrap();
        let obstacle = |path: &Path| Directory::find(path).unwrap().obstacle().unwrap();
        assert!(obstacle(&link).unwrap().contains("broken symbolic link"));
        assert!(obstacle(Path::new("/proc/sys/etcd")).unwrap().contains("cannot write to"));
        assert_eq!(obstacle(&root.path().join("a/b")), None);
    }

    /// R4: a crash at any step loses nothing, and repeating the call completes it.
    #[test]
    fn a_mount_point_is_emptied_and_filled_wherever_power_goes() {
        let home = Path::new("/disk");
        let dir = Directory::mounted(home);
        let from = dir.alongside("new");
        assert_eq!(from, home.join(".new"));
        let mut step = 0;
        loop {
            step += 1;
            let disk = SimDisk::new();
            for name in ["0.wal", "1.wal", "lost+found/x", ".new/0.wal", ".new/1.wal"] {
                put(&disk, &home.join(name), name);
            }
            let work = |disk: &SimDisk| {
                if disk.exists(&from)? {
                    dir.archive(disk, "n1-a")?;
                }
                if disk.exists(&from)? || dir.is_filling(disk, &from)? {
                    dir.fill(disk, &from)?;
                }
                Ok::<_, io::Error>(())
            };
            disk.power_off_after(step);
            let is_cut = work(&disk).is_err();
            disk.crash(step);
            work(&disk).unwrap();
            let content = |name: &str| read(&disk, &home.join(name)).unwrap();
            for name in ["0.wal", "1.wal"] {
                assert_eq!(content(name), format!(".new/{name}").as_bytes(), "step {step}");
                assert_eq!(
                    content(&format!("archive/n1-a/{name}")),
                    name.as_bytes(),
                    "step {step}"
                );
            }
            let left: Vec<String> =
                disk.list(home).unwrap().into_iter().map(|item| item.name).collect();
            assert_eq!(left, ["0.wal", "1.wal", "archive", "lost+found"], "step {step}");
            if !is_cut {
                break;
            }
        }
        assert!(step > 10, "no step was ever cut off: {step}");
    }
}
