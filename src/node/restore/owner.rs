//! Whose the new data dir is: root restores, and the member runs as somebody else.

use std::{
    io,
    path::{Path, PathBuf},
};

use datadir::Layout;
use disk::Disk;

/// The owner of the data dir or, where there is none yet, of the folder that it will be in.
#[derive(Debug)]
pub(super) struct Owner {
    like: PathBuf,
    /// Folders that a restore makes above what it renames.
    missing: Vec<PathBuf>,
}

impl Owner {
    /// Has to be called before anything is made.
    pub(super) fn find(disk: &dyn Disk, layout: &Layout) -> io::Result<Self> {
        let (like, mut missing) = nearest(disk, &layout.data)?;
        if let Some(above) = layout.wal.parent() {
            missing.extend(nearest(disk, above)?.1);
        }
        missing.retain(|folder| !folder.starts_with(&layout.member));
        Ok(Self { like, missing })
    }

    /// Gives all of `made`, and the folders above that were made for it.
    pub(super) fn give(&self, disk: &dyn Disk, made: &[&Path]) -> io::Result<()> {
        for folder in &self.missing {
            if disk.exists(folder)? {
                disk.chown_like(folder, &self.like)?;
            }
        }
        made.iter().try_for_each(|folder| self.give_tree(disk, folder))
    }

    fn give_tree(&self, disk: &dyn Disk, folder: &Path) -> io::Result<()> {
        disk.chown_like(folder, &self.like)?;
        for item in disk.list(folder)? {
            if item.is_dir {
                self.give_tree(disk, &item.path)?;
            } else {
                disk.chown_like(&item.path, &self.like)?;
            }
        }
        Ok(())
    }
}

/// The nearest folder that exists, and those below it that do not.
fn nearest(disk: &dyn Disk, folder: &Path) -> io::Result<(PathBuf, Vec<PathBuf>)> {
    let mut missing = Vec::new();
    for path in folder.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if disk.exists(path)? {
            return Ok((path.to_owned(), missing));
        }
        missing.push(path.to_owned());
    }
    Ok((PathBuf::from("."), missing))
}
