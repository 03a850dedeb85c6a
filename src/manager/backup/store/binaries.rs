//! The copies of stock etcd in a store. They are not encrypted, so they outlast any change of keys.
//!
//! Any writer of the store can add one. Only a digest from elsewhere makes a copy fit to be run.

use std::{
    io::{self, ErrorKind, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use bolt::checksum::Sha256;
use bucket::Refusal;

use super::{Store, if_found};
use crate::snapshot::damaged;

/// Earlier builds ignore subdirectories.
const DIR: &str = "binaries";
/// An empty file with this infix and a time in seconds marks a copy that no host runs.
const UNUSED: &str = ".unused-";
/// How long such a copy stays, for a rollback or a rebuild with an outdated `binaries.sum`.
const UNUSED_KEPT_S: u64 = 90 * 24 * 60 * 60;
/// The largest binary that is stored or read.
pub const BINARY_BYTES_MAX: u64 = 512 << 20;

/// The SHA-256 of a binary, in hexadecimal.
#[must_use]
pub fn binary_digest(content: &[u8]) -> String {
    let mut hash = Sha256::default();
    hash.update(content);
    base::hex(&hash.digest())
}

/// The ending of the files for one `binary` of the spec.
fn ending(path: &Path) -> String {
    let digest = binary_digest(path.as_os_str().as_bytes());
    format!("-{}", digest.chars().take(8).collect::<String>())
}

fn name(path: &Path, sha256: &str) -> String {
    format!("{DIR}/{sha256}{}", ending(path))
}

fn is_copy(name: &str) -> bool {
    let parts = name.strip_prefix(DIR).and_then(|it| it.strip_prefix('/')?.split_once('-'));
    parts.is_some_and(|(sha256, path)| (sha256.len(), path.len()) == (64, 8))
}

impl Store {
    /// The digests that the copies of the hosts' `path` claim to have.
    pub fn binaries(&self, path: &Path) -> io::Result<Vec<String>> {
        let (files, ending) = (self.names_below(DIR)?, ending(path));
        Ok(files.iter().filter_map(|it| it.strip_suffix(&ending)).map(str::to_owned).collect())
    }

    /// Whether the copy has this length and is not in an archive tier. Reads at most one byte.
    pub fn has_binary(&self, path: &Path, sha256: &str, bytes: u64) -> io::Result<bool> {
        let name = name(path, sha256);
        if self.file_size(&name)? != Some(bytes) {
            return Ok(false);
        }
        let Some(bucket) = self.bucket() else { return Ok(true) };
        match bucket.objects().get(&bucket.key(&name), Some(0..1)) {
            Err(error) if Refusal::of(&error) == Some(Refusal::Archived) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Reads the copy with this digest.
    ///
    /// # Errors
    /// `NotFound` if there is none, and `InvalidData` if its content has another digest.
    pub fn read_binary(&self, path: &Path, sha256: &str) -> io::Result<Vec<u8>> {
        let (name, mut content) = (name(path, sha256), Vec::new());
        let Some(reader) = if_found(self.direct_reader(&name))? else {
            return Err(io::Error::new(ErrorKind::NotFound, format!("{name} is missing")));
        };
        reader.take(BINARY_BYTES_MAX).read_to_end(&mut content)?;
        if binary_digest(&content) != sha256 {
            return Err(damaged(format!("{name} does not match its digest")));
        }
        Ok(content)
    }

    /// Stores a copy, and reads it back. `writer` distinguishes the hosts that share a directory.
    pub(crate) fn write_binary(
        &self,
        path: &Path,
        content: Vec<u8>,
        writer: &str,
    ) -> io::Result<()> {
        let sha256 = binary_digest(&content);
        let name = name(path, &sha256);
        self.put_file(&name, content, &format!("binary.{writer}.new"))?;
        match self.read_binary(path, &sha256) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                self.invalidate_file(&name).and(Err(error))
            }
            read => read.map(drop),
        }
    }

    /// Marks the copies other than `in_use`, and deletes those that were marked 90 days ago. Returns
    /// their names. Does nothing unless it finds every copy in `in_use`.
    pub(crate) fn prune_binaries(
        &self,
        in_use: &[(PathBuf, String)],
        now_s: u64,
        writer: &str,
    ) -> io::Result<Vec<String>> {
        let files = self.names_below(DIR)?.into_iter().map(|file| format!("{DIR}/{file}"));
        let (markers, copies): (Vec<_>, Vec<_>) = files.partition(|it| it.contains(UNUSED));
        let in_use = Vec::from_iter(in_use.iter().map(|(path, sha256)| name(path, sha256)));
        if in_use.is_empty() || !in_use.iter().all(|it| copies.contains(it)) {
            return Ok(Vec::new());
        }
        let (mut kept, mut deleted) = (Vec::new(), Vec::new());
        for copy in copies.into_iter().filter(|it| is_copy(it) && !in_use.contains(it)) {
            let since = |it: &String| it.strip_prefix(&copy)?.strip_prefix(UNUSED)?.parse().ok();
            match markers.iter().filter_map(since).max() {
                None => {
                    let marker = format!("{copy}{UNUSED}{now_s}");
                    self.put_file(&marker, Vec::new(), &format!("binary.{writer}.new"))?;
                }
                Some(since) if now_s.saturating_sub(since) < UNUSED_KEPT_S => kept.push(copy),
                Some(_) => {
                    self.remove_file(&copy)?;
                    deleted.push(copy);
                }
            }
        }
        let mut outdated =
            markers.iter().filter(|it| !kept.iter().any(|copy| it.starts_with(copy)));
        outdated.try_for_each(|marker| self.remove_file(marker))?;
        Ok(deleted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{Disk, RealDisk};

    use super::*;

    #[test]
    fn a_binary_is_deleted_after_ninety_days_without_use() {
        let (root, path) = (tempfile::tempdir().unwrap(), Path::new("/opt/etcd"));
        let store = Store::new(Arc::new(RealDisk), root.path(), "c", "01234567");
        RealDisk.create_dir_all(store.dir()).unwrap();
        for content in ["old", "new"] {
            store.write_binary(path, content.into(), "h").unwrap();
        }
        disk::replace(&RealDisk, &store.dir().join("binaries/notes"), b"").unwrap();
        let prune = |running: &str, day: u64| {
            let in_use = [(path.to_owned(), binary_digest(running.as_bytes()))];
            store.prune_binaries(&in_use, day * 86_400, "h").unwrap()
        };
        // A rollback restarts the time, and a binary that is not stored yet stops all pruning.
        for (running, day) in [("new", 0), ("old", 80), ("new", 85), ("new", 174), ("next", 175)] {
            assert_eq!(prune(running, day), [""; 0], "{running} on day {day}");
        }
        assert_eq!(prune("new", 175), [name(path, &binary_digest(b"old"))]);
        assert_eq!(store.binaries(path).unwrap(), [binary_digest(b"new")]);
        assert_eq!(store.names_below(DIR).unwrap().len(), 2, "no marker remains");
    }

    #[test]
    fn a_binary_is_read_only_with_its_own_digest() {
        let (root, path) = (tempfile::tempdir().unwrap(), Path::new("/opt/etcd"));
        let store = Store::new(Arc::new(RealDisk), root.path(), "c", "01234567");
        let (write, sum) = (|| store.write_binary(path, b"one".into(), "h"), binary_digest(b"one"));
        assert!(write().is_err(), "only a backup creates the directory");
        RealDisk.create_dir_all(store.dir()).unwrap();
        assert_eq!(store.read_binary(path, &sum).unwrap_err().kind(), ErrorKind::NotFound);
        write().unwrap();
        assert_eq!(store.read_binary(path, &sum).unwrap(), b"one");
        assert_eq!(store.binaries(path).unwrap(), std::slice::from_ref(&sum));
        assert!(store.binaries(Path::new("/opt/other")).unwrap().is_empty());
        assert_eq!([3, 4].map(|it| store.has_binary(path, &sum, it).unwrap()), [true, false]);
        disk::replace(&RealDisk, &store.dir().join(name(path, &sum)), b"two").unwrap();
        assert_eq!(store.read_binary(path, &sum).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
