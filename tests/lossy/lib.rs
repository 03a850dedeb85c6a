//! Simulates power loss for whole processes. While they run, their unsynced changes are recorded in
//! an undo log. After they are killed, [`cut`] undoes all or a random part of those changes.
//!
//! `lossy-preload` calls [`UndoLog`] by intercepting C library functions, so the tests run the
//! real, unmodified programs.
//!
//! The disk gives the same guarantees as `disk::sim`, and no more:
//!
//! - Synced content and synced names survive.
//! - Any subset of the unsynced 512-byte sectors may survive.
//! - A new length may survive without its bytes, which then read as zero.
//! - An unsynced directory change is atomic, and never survives without the earlier changes to the
//!   same name.
//! - A synced file may lose its name.
//!
//! The undo log is a directory outside the watched tree. It must be on the same file system,
//! because removed files are kept as hard links. It needs no syncs, because the kernel keeps
//! running.
#![expect(
    clippy::unwrap_in_result,
    reason = "a failure to record a change aborts the process; an error would reach the program under test"
)]

mod content;
mod cut;
mod names;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

pub use cut::{Loss, cut};

/// Environment variable: the directory tree to watch.
pub const ROOT: &str = "LOSSY_ROOT";
/// Environment variable: the directory of the undo log.
pub const NOTES: &str = "LOSSY_NOTES";

/// Environment variable: a number N. The process is killed just before its Nth change or sync in
/// the tree.
pub const KILL_AT: &str = "LOSSY_KILL_AT";

/// Environment variable: the path of a file. While that file contains a number N, the process is
/// killed just before its Nth change or sync in the tree, counting from the first one that sees the
/// file.
pub const KILL_ORDER: &str = "LOSSY_KILL_ORDER";

/// Environment variable: an offset for the process's wall clock in seconds, which may be negative.
pub const CLOCK_AHEAD: &str = "LOSSY_CLOCK_AHEAD";

/// Environment variable: the path of a file. While that file exists, each sync takes 200 ms longer.
pub const SLOW_SYNCS: &str = "LOSSY_SLOW_SYNCS";

/// The undo log of one tree. Any number of processes and threads may share it.
#[derive(Debug)]
pub struct UndoLog {
    root: PathBuf,
    notes: PathBuf,
}

impl UndoLog {
    /// Creates a handle for the tree `root` with its undo log in `notes`. See [`UndoLog::prepare`].
    #[must_use]
    pub fn new(root: PathBuf, notes: PathBuf) -> Self {
        Self { root, notes }
    }

    /// Creates the directories of the undo log.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn prepare(&self) -> io::Result<()> {
        for dir in [self.files(), self.names(), self.saved()] {
            fs::create_dir_all(dir)?;
        }
        Ok(())
    }

    /// Resolves `path` without symlinks, if it is inside the tree. The root itself does not count.
    #[must_use]
    pub fn watched(&self, path: &Path) -> Option<PathBuf> {
        let parent = match path.parent()? {
            parent if parent.as_os_str().is_empty() => Path::new("."),
            parent => parent,
        };
        let parent = fs::canonicalize(parent).ok()?;
        self.holds(&parent).then_some(parent.join(path.file_name()?))
    }

    /// Whether an open file's path lies in the tree.
    #[must_use]
    pub fn holds(&self, path: &Path) -> bool {
        path.starts_with(&self.root)
    }

    /// Logs a write of `bytes` at `offset` (`None` to append), then runs `act`.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// If the undo log cannot be written, because the test would then prove nothing.
    pub fn write<T>(
        &self,
        file: &File,
        offset: Option<u64>,
        bytes: u64,
        act: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let _guard = self.turn();
        let attributes = file.metadata().expect("attributes of the file");
        if attributes.nlink() > 0 {
            let offset = offset.unwrap_or(attributes.len());
            content::note_write(&self.note_of(attributes.ino()), file, offset, bytes)
                .expect("note a write");
        }
        act()
    }

    /// Logs a length change, then runs `act`.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn set_len<T>(
        &self,
        file: &File,
        bytes: u64,
        act: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let _guard = self.turn();
        let attributes = file.metadata().expect("attributes of the file");
        if attributes.nlink() > 0 {
            content::note_len(&self.note_of(attributes.ino()), file, bytes).expect("note a length");
        }
        act()
    }

    /// Syncs a file, which makes the changes before this call durable.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn sync_file<T>(&self, file: &File, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let note = self.note_of(file.metadata().expect("attributes of the file").ino());
        let before = {
            let _guard = self.turn();
            content::end(&note).expect("read a note")
        };
        let done = act()?;
        let _guard = self.turn();
        content::settle(&note, before).expect("settle a file");
        Ok(done)
    }

    /// Runs `act`, which may create a file at `path`.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn create<T>(&self, path: &Path, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _guard = self.turn();
        if fs::symlink_metadata(path).is_err() {
            self.note_change(&names::Change::Create(path.to_owned()));
        }
        act()
    }

    /// Creates a directory.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn make_dir<T>(&self, path: &Path, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _guard = self.turn();
        if fs::symlink_metadata(path).is_err() {
            self.note_change(&names::Change::Directory(path.to_owned()));
        }
        act()
    }

    /// Renames a file or directory within the tree.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn rename<T>(
        &self,
        from: &Path,
        to: &Path,
        act: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let _guard = self.turn();
        if let Ok(moved) = fs::symlink_metadata(from) {
            if moved.is_dir() {
                // The log refers to paths, so treat the changes inside as durable. That is one
                // valid outcome.
                self.settle_below(from);
            }
            let (from, to) = (from.to_owned(), to.to_owned());
            self.note_change(&names::Change::Rename { from, to, inode: moved.ino() });
        }
        act()
    }

    /// Removes a file.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn remove<T>(&self, path: &Path, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _guard = self.turn();
        if fs::symlink_metadata(path).is_ok_and(|there| !there.is_dir()) {
            self.note_change(&names::Change::Remove(path.to_owned()));
        }
        act()
    }

    /// Syncs a directory, which makes its changes before this call durable.
    ///
    /// # Errors
    /// Those of `act`.
    ///
    /// # Panics
    /// As [`UndoLog::write`].
    pub fn sync_dir<T>(&self, dir: &Path, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let before = {
            let _guard = self.turn();
            self.next_number().expect("read the counter")
        };
        let done = act()?;
        let _guard = self.turn();
        self.settle_dir(dir, before);
        Ok(done)
    }

    /// Takes the lock that all processes share. Dropping the file releases it.
    fn turn(&self) -> File {
        let lock = File::create(self.notes.join("lock")).expect("the lock of the notes");
        lock.lock().expect("a turn");
        lock
    }

    fn files(&self) -> PathBuf {
        self.notes.join("files")
    }

    fn names(&self) -> PathBuf {
        self.notes.join("names")
    }

    fn saved(&self) -> PathBuf {
        self.notes.join("saved")
    }

    fn note_of(&self, inode: u64) -> PathBuf {
        self.files().join(inode.to_string())
    }
}
