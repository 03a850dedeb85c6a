//! The [`Disk`] implementation for the operating system's file system.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, lchown},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, PosixFadviseAdvice, fcntl, posix_fadvise, posix_fallocate},
    libc,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::{Attributes, DirItem, Disk, DiskFile, DiskLock, Open};

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// This many free inodes are enough, even if they are less than a tenth of all.
const INODES_PLENTY: u64 = 100_000;

/// The operating system's file system. Stateless, so instances are interchangeable.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile(open_file(path, how)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirItem>> {
        let mut items = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let attributes = match entry.metadata() {
                Ok(attributes) => attributes,
                // The entry was removed during the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            let is_dir = attributes.is_dir();
            items.push(DirItem {
                path: entry.path(),
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir,
                is_link: attributes.is_symlink(),
                len: if is_dir { 0 } else { attributes.len() },
                modified: attributes.modified().ok(),
            });
        }
        items.sort_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
        Ok(items)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = dir
            .ancestors()
            .take_while(|path| !path.as_os_str().is_empty() && !path.is_dir())
            .collect();
        for path in missing.into_iter().rev() {
            match DirBuilder::new().mode(DIR_MODE).create(path) {
                Ok(()) => {}
                // Another thread or process created it concurrently.
                Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
                Err(error) => return Err(error),
            }
            sync_parent(path)?;
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the one permitted caller")]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match fs::symlink_metadata(to) {
            Ok(there) if there.is_dir() => return Err(ErrorKind::AlreadyExists.into()),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        fs::rename(from, to)?;
        sync_parent(to)?;
        if parent(from) != parent(to) {
            sync_parent(from)?;
        }
        Ok(())
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        match renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
            Ok(()) => sync_parent(other),
            // A seccomp filter may report EPERM.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::PERM) => {
                Err(ErrorKind::Unsupported.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)?;
        sync_parent(to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)?;
        sync_parent(path)
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)?;
        sync_parent(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        let found = fs::metadata(path)?;
        let (device, modified) = (found.dev(), found.modified().ok());
        Ok(Attributes { device, is_dir: found.is_dir(), len: found.len(), modified })
    }

    fn not_writable(&self, dir: &Path) -> Option<String> {
        crate::dir::not_writable(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        lock_file(path, open_file(path, Open::Create)?, libc::F_WRLCK)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        lock_file(path, open_file(path, Open::Read)?, libc::F_RDLCK)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = nix::sys::statvfs::statvfs(path)?;
        Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
    }

    fn scarce_inodes(&self, path: &Path) -> Option<u64> {
        let stat = nix::sys::statvfs::statvfs(path).ok()?;
        // A file system without a fixed number of inodes reports a total of zero.
        let low = stat.files().div_ceil(10).min(INODES_PLENTY);
        Some(stat.files_available()).filter(|free| *free < low)
    }

    fn chown_like(&self, path: &Path, like: &Path) -> io::Result<()> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(());
        }
        let owner = fs::metadata(like)?;
        lchown(path, Some(owner.uid()), Some(owner.gid()))
    }
}

fn open_file(path: &Path, how: Open) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).mode(FILE_MODE);
    match how {
        Open::Read => &mut options,
        Open::Write => options.write(true),
        Open::Create => options.write(true).create(true).truncate(false),
        Open::CreateNew => options.write(true).create_new(true),
    };
    options.open(path)
}

fn lock_file(path: &Path, file: File, kind: libc::c_int) -> io::Result<Box<dyn DiskLock>> {
    let whole_file = libc::flock {
        l_type: short(kind)?,
        l_whence: short(libc::SEEK_SET)?,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    match fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file)) {
        Ok(_) => Ok(Box::new(RealLock { path: path.to_owned(), _file: file })),
        Err(Errno::EAGAIN | Errno::EACCES) => Err(ErrorKind::WouldBlock.into()),
        Err(error) => Err(error.into()),
    }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    RealDisk.sync_dir(parent(path))
}

fn short(constant: libc::c_int) -> io::Result<libc::c_short> {
    constant.try_into().map_err(io::Error::other)
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            let position = offset.saturating_add(u64::try_from(filled).map_err(io::Error::other)?);
            match self.0.read_at(&mut buffer[filled..], position) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        // stat counts 512-byte blocks, regardless of the file system's block size.
        Ok(self.0.metadata()?.blocks().saturating_mul(512))
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        // Without support from the file system, glibc writes to each block of the range.
        let start = self.len()?;
        if bytes <= start {
            return Ok(());
        }
        let signed = |count: u64| count.try_into().map_err(io::Error::other);
        Ok(posix_fallocate(&self.0, signed(start)?, signed(bytes - start)?)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn uncache(&self) {
        posix_fadvise(&self.0, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap_or_default();
    }
}

#[derive(Debug)]
struct RealLock {
    path: PathBuf,
    /// Closing it releases the lock.
    _file: File,
}

impl DiskLock for RealLock {
    fn path(&self) -> &Path {
        &self.path
    }
}
