//! File system access with explicit durability.
//!
//! Durable state goes through the [`Disk`] trait. [`RealDisk`] is the operating system's file
//! system, and [`sim::SimDisk`] is an in-memory one that loses unsynced data in crash tests.
//! [`replace()`] and [`replace_checked`] update whole files atomically. [`Directory`] archives and
//! replaces data directories without deleting them, and [`purge()`] is the only way to delete one
//! (R4).
//!
//! All calls block, and the crate starts no threads.

mod changes;
mod cursor;
mod dir;
mod fact_cache;
mod keep;
mod mounts;
mod purge;
mod real;
mod replace;
pub mod sim;
mod small;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod unwritten;

use std::{
    fmt::Debug,
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

pub use changes::Changes;
pub use cursor::Cursor;
pub use dir::{ARCHIVE, Directory, GUARD, archive, is_of_others, not_writable};
pub use fact_cache::FactCache;
pub use keep::replace_keeping;
pub use mounts::mount_points;
pub use purge::{PURGING, dir_bytes, purge};
pub use real::RealDisk;
pub use replace::{
    CheckedError, copy, read, read_checked, replace, replace_checked, replace_with_spare,
    with_checksum, without_checksum,
};
pub use small::{SMALL_BYTES_MAX, read_limited, read_small, read_small_text};
pub use text::decoded;
pub use tree::{copy_tree, is_one_file_system};
pub use unwritten::open_unwritten;

/// A file system whose changes can be made durable. Relative paths start at the working directory.
/// Directories are created with mode 0700, and files with 0600.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` if it is missing and not to be created, `AlreadyExists` with [`Open::CreateNew`],
    /// or another I/O error.
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>>;
    /// Lists a directory, sorted bytewise by name.
    ///
    /// # Errors
    /// `NotFound` if the directory is missing, or another I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>>;
    /// Creates a directory and its parents durably.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Renames a file or directory atomically and syncs both parents. Replaces a file at `to`, but
    /// never a directory.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` is a directory. After other errors, a crash may leave either name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Swaps two files of one directory atomically, and syncs it.
    ///
    /// # Errors
    /// `NotFound`, `Unsupported` if the file system cannot do this, or another I/O error.
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        let _ = (one, other);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Gives the file `from` the second name `to`, and syncs its parent. A file system without hard
    /// links keeps this default, which fails.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists, `Unsupported`, or another I/O error.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _ = (from, to);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a file and syncs its parent.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory and syncs its parent.
    ///
    /// # Errors
    /// `DirectoryNotEmpty`, or another I/O error.
    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()>;
    /// Makes a directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Whether `path` exists.
    ///
    /// # Errors
    /// Every failure other than `NotFound` is an error, never `false`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Examines a file or directory. Follows symbolic links.
    ///
    /// # Errors
    /// `NotFound`, `Unsupported`, or another I/O error.
    fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns a foreseeable reason why `dir` cannot be created or written to.
    fn not_writable(&self, dir: &Path) -> Option<String> {
        let _ = dir;
        None
    }
    /// Locks a file exclusively until the guard is dropped, creating it if needed. This is the kind
    /// of lock that etcd takes on WAL files: an open file description lock on Linux.
    ///
    /// # Errors
    /// `WouldBlock` if the file is already locked, or another I/O error.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Takes a shared lock on an existing file until the guard is dropped. Opens the file
    /// read-only, so that inspecting a directory does not change it.
    ///
    /// # Errors
    /// `NotFound`, `WouldBlock` if the file is locked exclusively, or another I/O error.
    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Returns the bytes available to this process on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns how many more files fit on the file system of `path`, if it is running out of inodes.
    fn scarce_inodes(&self, path: &Path) -> Option<u64> {
        let _ = path;
        None
    }
    /// Gives `path` the owner and group of `like`. Does nothing unless the process is root and the
    /// file system has owners.
    fn chown_like(&self, path: &Path, like: &Path) -> io::Result<()> {
        let _ = (path, like);
        Ok(())
    }
}

/// An open file. Reads and writes take an offset, so threads can share it.
pub trait DiskFile: Debug + Send + Sync {
    /// Fills `buffer` from `offset`. Returns fewer bytes only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, growing the file if needed.
    ///
    /// # Errors
    /// After an error, any part of `bytes` may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns the allocated size, which is less than the length for a sparse file.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file to `bytes`, or extends it with zeroes.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Extends the file to `bytes` and allocates the added space, which reads as zeroes.
    ///
    /// # Errors
    /// After an error, part of the space may be allocated.
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }
    /// Makes the content and length durable (fdatasync).
    ///
    /// # Errors
    /// After an error, unsynced data may be lost and the handle must not be used again.
    fn sync(&self) -> io::Result<()>;
    /// Asks the kernel to drop the file's synced pages from its cache. This is only a hint.
    fn uncache(&self) {}
}

/// A held lock; dropping it releases the file.
pub trait DiskLock: Debug + Send + Sync {
    /// The locked file.
    fn path(&self) -> &Path;
}

/// How to open a file. Every mode allows reading, and all but `Read` allow writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// An existing file, for reading only.
    Read,
    /// An existing file.
    Write,
    /// An existing file, or a new one.
    Create,
    /// A new file; it must not exist.
    CreateNew,
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirItem {
    /// Full path.
    pub path: PathBuf,
    /// Last component.
    pub name: String,
    pub is_dir: bool,
    /// Whether it is a symbolic link. The other fields then describe the link itself.
    pub is_link: bool,
    /// The length in bytes; 0 for a directory.
    pub len: u64,
    pub modified: Option<SystemTime>,
}

/// The result of [`Disk::attributes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    /// Identifies the file system.
    pub device: u64,
    pub is_dir: bool,
    pub len: u64,
    pub modified: Option<SystemTime>,
}
