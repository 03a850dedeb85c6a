//! etcd's `.snap` files: the metadata of a snapshot and the v2 store as JSON, with a checksum.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use disk::Disk;
use prost::Message;
use wire::{raftpb, snappb, walpb};

use crate::{
    error::{WalError, io_error},
    name::parse_pair,
};

const SUFFIX: &str = ".snap";

/// A directory of `.snap` files, named `TERM-INDEX.snap`.
#[derive(Debug, Clone)]
pub struct SnapDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// A `.snap` file as [`SnapDir::examine`] finds it.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapReport {
    pub path: PathBuf,
    /// The term in the file's name.
    pub term: u64,
    /// The index in the file's name.
    pub index: u64,
    /// The file's length; 0 if it cannot be read.
    pub bytes: u64,
    pub content: Result<raftpb::Snapshot, SnapFault>,
}

/// The reason why a `.snap` file is unusable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapFault {
    /// The content is invalid.
    Corrupt(String),
    /// An I/O error.
    Unreadable(String),
}

impl SnapDir {
    /// Does no I/O. The directory must exist before the first save.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, dir: dir.to_owned() }
    }

    /// Writes a snapshot file atomically and durably. Write its marker to the log afterwards.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn save(&self, snapshot: &raftpb::Snapshot) -> Result<(), WalError> {
        let content = Bytes::from(snapshot.encode_to_vec());
        let crc = crc32c::crc32c(&content);
        let file = snappb::Snapshot { crc, data: Some(content) }.encode_to_vec();
        let path = self.path(snapshot.metadata.term, snapshot.metadata.index);
        disk::replace(&*self.disk, &path, &file).map_err(io_error("write", &path))
    }

    /// Returns the newest valid snapshot that has a marker in `marks`. Corrupt files are renamed to
    /// `.broken`, and files without a marker are skipped.
    ///
    /// # Errors
    /// Fails on an I/O error, because a newer snapshot might then be missed.
    pub fn newest(&self, marks: &[walpb::Snapshot]) -> Result<Option<raftpb::Snapshot>, WalError> {
        for (term, index) in self.list()?.into_iter().rev() {
            if !marks.iter().any(|mark| (mark.term, mark.index) == (term, index)) {
                tracing::info!(term, index, "skipped a .snap file that is not recorded in the WAL");
                continue;
            }
            let path = self.path(term, index);
            let content = disk::read(&*self.disk, &path).map_err(io_error("read", &path))?;
            match decode(content, term, index) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(what) => self.set_aside(&path, &what)?,
            }
        }
        Ok(None)
    }

    /// Reports the content or fault of every file, oldest first, without modifying any.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn examine(&self) -> Result<Vec<SnapReport>, WalError> {
        let report = |(term, index)| {
            let path = self.path(term, index);
            let read = disk::read(&*self.disk, &path);
            let bytes = read.as_ref().map_or(0, |content| crate::encode::widen(content.len()));
            let content = match read {
                Ok(content) => decode(content, term, index).map_err(SnapFault::Corrupt),
                Err(error) => Err(SnapFault::Unreadable(error.to_string())),
            };
            SnapReport { path, term, index, bytes, content }
        };
        Ok(self.list()?.into_iter().map(report).collect())
    }

    /// Removes the oldest files until `keep` remain; 0 means no limit. Returns the number removed.
    /// Safe to run concurrently with a save.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn purge(&self, keep: usize) -> Result<usize, WalError> {
        let snapshots = self.list()?;
        let surplus = if keep == 0 { 0 } else { snapshots.len().saturating_sub(keep) };
        for (term, index) in snapshots.into_iter().take(surplus) {
            let path = self.path(term, index);
            self.disk.remove_file(&path).map_err(io_error("remove", &path))?;
        }
        Ok(surplus)
    }

    /// Term and index of all files, oldest first.
    fn list(&self) -> Result<Vec<(u64, u64)>, WalError> {
        let items = match self.disk.list(&self.dir) {
            Ok(items) => items,
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(io_error("list", &self.dir)(error)),
        };
        let mut snapshots: Vec<_> =
            items.iter().filter_map(|item| parse_pair(&item.name, SUFFIX)).collect();
        snapshots.sort_unstable();
        Ok(snapshots)
    }

    fn path(&self, term: u64, index: u64) -> PathBuf {
        self.dir.join(format!("{term:016x}-{index:016x}{SUFFIX}"))
    }

    fn set_aside(&self, path: &Path, what: &str) -> Result<(), WalError> {
        let mut broken = path.as_os_str().to_owned();
        broken.push(".broken");
        tracing::error!(path = %path.display(), what, "renaming a damaged .snap file to .broken");
        self.disk.rename(path, Path::new(&broken)).map_err(io_error("rename", path))
    }
}

/// Decodes a file, checking its CRC and that it matches `term` and `index`.
fn decode(content: Vec<u8>, term: u64, index: u64) -> Result<raftpb::Snapshot, String> {
    let not_decoded = |error: prost::DecodeError| format!("it cannot be decoded: {error}");
    let file = snappb::Snapshot::decode(Bytes::from(content)).map_err(not_decoded)?;
    let content = file.data.unwrap_or_default();
    if content.is_empty() || file.crc == 0 {
        return Err("it is empty".to_owned());
    }
    if crc32c::crc32c(&content) != file.crc {
        return Err("its checksum does not match".to_owned());
    }
    let snapshot = raftpb::Snapshot::decode(content).map_err(not_decoded)?;
    let found = (snapshot.metadata.term, snapshot.metadata.index);
    if found != (term, index) {
        return Err(format!(
            "it holds the snapshot at index {}, term {}, which does not match its name",
            found.1, found.0
        ));
    }
    Ok(snapshot)
}

#[cfg(test)]
mod tests;
