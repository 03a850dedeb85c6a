//! Reads and atomically replaces whole files, optionally with a checksum.

use std::{
    ffi::OsString,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use crate::{Disk, Open};

/// First word of the header line of a checked file; the number is the format's version.
const CHECKED_MAGIC: &str = "checked-1";
/// The maximum length of the header line.
const HEADER_BYTES_MAX: usize = 64;
const COPY_CHUNK_BYTES: usize = 256 * 1024;

/// A checksummed file may exist but cannot be trusted. Never treat this as a missing file (R13).
#[derive(Debug, thiserror::Error)]
pub enum CheckedError {
    /// An I/O error, which may be transient.
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The content is corrupt. An operator must intervene.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        path: PathBuf,
        /// The check that failed.
        what: &'static str,
    },
}

/// Reads a whole file.
///
/// # Errors
/// `NotFound` if it is missing, or another I/O error.
pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, Open::Read)?;
    let mut content = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let count = file.read_at(&mut content, 0)?;
    content.truncate(count);
    Ok(content)
}

/// Copies a file durably, overwriting `to`.
///
/// # Errors
/// After an error, a partial copy may remain.
pub fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, Open::Read)?;
    let target = disk.open(to, Open::Create)?;
    target.set_len(0)?;
    let mut chunk = vec![0; COPY_CHUNK_BYTES];
    let mut offset = 0;
    loop {
        let count = source.read_at(&mut chunk, offset)?;
        if count == 0 {
            break;
        }
        target.write_at(&chunk[..count], offset)?;
        offset += u64::try_from(count).map_err(io::Error::other)?;
    }
    target.sync()?;
    disk.sync_dir(dir_of(to)?)
}

/// Replaces a file durably by writing, syncing and renaming `NAME.tmp`. A crash or error leaves
/// either the old or the new content (R13). Callers must not replace one file concurrently.
///
/// # Errors
/// Returns any I/O error.
pub fn replace(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = draft_of(path)?;
    let file = disk.open(&draft, Open::Create)?;
    file.set_len(0)?;
    file.write_at(content, 0)?;
    file.sync()?;
    drop(file);
    disk.rename(&draft, path)
}

/// As [`replace`], but the old file becomes the next `NAME.tmp`, so that later calls need no free
/// inode. A read that lasts through two calls may see a mixture of contents.
///
/// # Errors
/// As [`replace`].
pub fn replace_with_spare(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let spare = draft_of(path)?;
    // A process that was killed may have left its exchange unsynced. After a power failure, the
    // spare would then be the file itself.
    disk.sync_dir(dir_of(path)?)?;
    let file = disk.open(&spare, Open::Create)?;
    file.write_at(content, 0)?;
    file.set_len(content.len() as u64)?;
    file.sync()?;
    drop(file);
    match disk.exchange(&spare, path) {
        Err(error) if error.kind() == ErrorKind::Unsupported => disk.rename(&spare, path),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            disk.rename(&spare, path)?;
            disk.open(&spare, Open::Create).map(drop)
        }
        outcome => outcome,
    }
}

fn draft_of(path: &Path) -> io::Result<PathBuf> {
    let mut name = OsString::from(path.file_name().ok_or(ErrorKind::InvalidInput)?);
    name.push(".tmp");
    Ok(path.with_file_name(name))
}

/// As [`replace`], with a header line that carries length and CRC-32C of the content.
///
/// # Errors
/// As [`replace`].
pub fn replace_checked(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    replace(disk, path, &with_checksum(content))
}

/// Prepends the header that [`replace_checked`] writes.
#[must_use]
pub fn with_checksum(content: &[u8]) -> Vec<u8> {
    [header(content).as_bytes(), content].concat()
}

/// Reads a file written by [`replace_checked`]. Returns `None` only if the file does not exist
/// (R13).
///
/// # Errors
/// [`CheckedError`] if the file is unreadable or corrupt.
pub fn read_checked(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, CheckedError> {
    match read(disk, path) {
        Ok(framed) => without_checksum(framed, path).map(Some),
        Err(source) if source.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CheckedError::Read { path: path.to_owned(), source }),
    }
}

/// Verifies and strips the header added by [`with_checksum`]. `path` is used only in errors.
///
/// # Errors
/// [`CheckedError::Damaged`] if the content is corrupt.
pub fn without_checksum(mut framed: Vec<u8>, path: &Path) -> Result<Vec<u8>, CheckedError> {
    let damaged = |what| CheckedError::Damaged { path: path.to_owned(), what };
    let end = framed
        .iter()
        .take(HEADER_BYTES_MAX)
        .position(|&byte| byte == b'\n')
        .ok_or_else(|| damaged("it has no header line"))?;
    let content = framed.split_off(end + 1);
    if !framed.starts_with(CHECKED_MAGIC.as_bytes()) {
        return Err(damaged("its header line has an unknown format"));
    }
    if framed != header(&content).as_bytes() {
        return Err(damaged("its content does not match its checksum"));
    }
    Ok(content)
}

fn header(content: &[u8]) -> String {
    format!("{CHECKED_MAGIC} crc32c={:08x} bytes={}\n", crc32c::crc32c(content), content.len())
}

fn dir_of(path: &Path) -> io::Result<&Path> {
    let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
    Ok(if dir.as_os_str().is_empty() { Path::new(".") } else { dir })
}
