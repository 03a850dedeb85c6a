//! Sets the owner of a restored data directory, because root often restores for a member that runs
//! as another user.

use std::{
    io,
    path::{Path, PathBuf},
};

use datadir::Layout;
use disk::Disk;

/// The owner of the data directory or, if it does not exist yet, of its nearest existing ancestor.
#[derive(Debug)]
pub(super) struct Owner {
    like: PathBuf,
    /// The parent directories that the restore will create.
    missing: Vec<PathBuf>,
}

impl Owner {
    /// Must be called before the restore creates anything.
    pub(super) fn find(disk: &dyn Disk, layout: &Layout) -> io::Result<Self> {
        let (like, mut missing) = nearest(disk, &layout.data)?;
        if let Some(above) = layout.wal.parent() {
            missing.extend(nearest(disk, above)?.1);
        }
        missing.retain(|directory| !directory.starts_with(&layout.member));
        Ok(Self { like, missing })
    }

    /// Changes the owner of the trees in `made` and of the parent directories created for them.
    pub(super) fn give(&self, disk: &dyn Disk, made: &[&Path]) -> io::Result<()> {
        for directory in &self.missing {
            if disk.exists(directory)? {
                disk.chown_like(directory, &self.like)?;
            }
        }
        made.iter().try_for_each(|directory| self.give_tree(disk, directory))
    }

    fn give_tree(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        disk.chown_like(directory, &self.like)?;
        for item in disk.list(directory)? {
            if item.is_dir {
                self.give_tree(disk, &item.path)?;
            } else {
                disk.chown_like(&item.path, &self.like)?;
            }
        }
        Ok(())
    }
}

/// Returns the nearest existing ancestor of a path, and the missing directories below it.
fn nearest(disk: &dyn Disk, directory: &Path) -> io::Result<(PathBuf, Vec<PathBuf>)> {
    let mut missing = Vec::new();
    for path in directory.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if disk.exists(path)? {
            return Ok((path.to_owned(), missing));
        }
        missing.push(path.to_owned());
    }
    Ok((PathBuf::from("."), missing))
}
