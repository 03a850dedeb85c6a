//! Temporary files for decrypted keys and values. Each file is created with mode 0600 and unlinked while it is still empty, so its content
//! disappears with the process, even after SIGKILL.

use std::{
    cmp::Reverse,
    fmt,
    io::{self, ErrorKind},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::Arc,
};

use disk::{Cursor, Disk, DiskFile, Open};
use prost::Message;
use spec::BackupSpec;
use wire::mvccpb::KeyValue;

use crate::free_space::WatchedDisk;

/// With a single level, the index of a file would be held in memory as a whole.
pub(crate) const INDEX_LEVELS: u8 = 2;
/// Names that are tried. A name is only taken while another process creates its own file.
const NAMES_MAX: u32 = 100;

/// A directory for unlinked temporary files.
#[derive(Debug, Clone)]
pub struct Scratch {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl Scratch {
    /// Uses an existing directory.
    ///
    /// # Errors
    /// No file can be created there.
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> io::Result<Self> {
        let scratch = Self { disk, directory };
        scratch.file()?;
        Ok(scratch)
    }

    /// The directories that `[backup]` provides, in order of preference: its `scratch`, or else one
    /// in each usable directory of `to`. A caller that must work without them adds its own one last.
    pub fn candidates(backup: &BackupSpec, is_usable: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
        let usable = backup.to.iter().filter(|to| is_usable(to));
        let defaults = || usable.map(|to| to.join("scratch")).collect();
        backup.scratch.clone().map_or_else(defaults, |directory| vec![directory])
    }

    /// Takes the first writable directory with space for the most `bytes` that may be needed, or else
    /// the largest with space for the fewest. A missing one is created if the caller `may_create` it.
    ///
    /// # Errors
    /// There is none. The error has the cause for each.
    pub fn choose(
        disk: &WatchedDisk,
        candidates: impl IntoIterator<Item = PathBuf>,
        bytes: RangeInclusive<u64>,
        may_create: bool,
    ) -> io::Result<Self> {
        let ((fewest, most), mut small, mut causes) = (bytes.into_inner(), Vec::new(), Vec::new());
        for directory in candidates {
            let directory = std::path::absolute(directory)?;
            let created = if may_create { disk.create_dir_all(&directory) } else { Ok(()) };
            let opened =
                created.and_then(|()| Self::new(Arc::new(disk.clone()), directory.clone()));
            match opened.map(|scratch| (disk.left_after(&directory, fewest), scratch)) {
                Ok((Ok(left), scratch)) if fewest + left >= most => return Ok(scratch),
                Ok((Ok(left), scratch)) => small.push((left, scratch)),
                Ok((Err(error), _)) => causes.push(error.to_string()),
                Err(error) => causes.push(format!("{}: {error}", directory.display())),
            }
        }
        let largest = small.into_iter().min_by_key(|it| Reverse(it.0));
        largest.map(|it| it.1).ok_or_else(|| io::Error::other(causes.join("; ")))
    }

    /// The directory whose file system holds the files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn file(&self) -> io::Result<Box<dyn DiskFile>> {
        unlinked_file(&*self.disk, &self.directory)
    }
}

pub(crate) fn unlinked_file(disk: &dyn Disk, directory: &Path) -> io::Result<Box<dyn DiskFile>> {
    for number in 0..NAMES_MAX {
        let path = directory.join(format!(".unlinked-{}-{number}", std::process::id()));
        match disk.open(&path, Open::CreateNew) {
            Ok(file) => return disk.remove_file(&path).map(|()| file),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}

impl grenad::ChunkCreator for Scratch {
    type Chunk = Cursor;
    type Error = io::Error;

    fn create(&self) -> io::Result<Cursor> {
        self.file().map(Cursor::new)
    }
}

/// Key-value pairs that are written to disk in ascending key order and then read once.
pub struct Spool(grenad::Writer<Cursor>);

impl Spool {
    /// Creates an empty spool.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn new(scratch: &Scratch) -> io::Result<Self> {
        let file = grenad::ChunkCreator::create(scratch)?;
        Ok(Self(grenad::Writer::builder().index_levels(INDEX_LEVELS).build(file)))
    }

    /// Appends a pair. Its key must be greater than the previous one.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn push(&mut self, mut pair: KeyValue) -> io::Result<()> {
        let key = std::mem::take(&mut pair.key);
        self.0.insert(key, pair.encode_to_vec())
    }

    /// Finishes writing.
    ///
    /// # Errors
    /// The file cannot be written or read.
    pub fn into_reader(self) -> io::Result<SpoolReader> {
        let reader = grenad::Reader::new(self.0.into_inner()?);
        Ok(SpoolReader(reader.and_then(grenad::Reader::into_cursor).map_err(io::Error::other)?))
    }
}

/// The pairs of a [`Spool`], in key order.
pub struct SpoolReader(grenad::ReaderCursor<Cursor>);

impl SpoolReader {
    /// Returns the next pair. Must not be called again after it has returned `None`.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn next_pair(&mut self) -> io::Result<Option<KeyValue>> {
        let next = self.0.move_on_next().map_err(io::Error::other)?;
        next.map(|(key, rest)| decode_pair(key, rest)).transpose()
    }
}

/// Joins a key and the encoded remainder of its pair.
pub(crate) fn decode_pair(key: &[u8], rest: &[u8]) -> io::Result<KeyValue> {
    Ok(KeyValue { key: key.to_vec().into(), ..KeyValue::decode(rest)? })
}

impl fmt::Debug for Spool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spool").finish_non_exhaustive()
    }
}

impl fmt::Debug for SpoolReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpoolReader").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    #[test]
    fn the_first_writable_directory_with_room_is_chosen() {
        let root = tempfile::tempdir().unwrap();
        let [file, free] = ["file", "free"].map(|it| root.path().join(it));
        disk::replace(&RealDisk, &file, b"").unwrap();
        let (disk, all) = (WatchedDisk::new(Arc::new(RealDisk), 0), [file.join("s"), free.clone()]);
        assert!(Scratch::choose(&disk, all.clone(), 1..=1, false).is_err() && !free.exists());
        for bytes in [1..=1, 0..=u64::MAX] {
            assert_eq!(Scratch::choose(&disk, all.clone(), bytes, true).unwrap().directory(), free);
        }
        let error =
            Scratch::choose(&disk, all.clone(), u64::MAX..=u64::MAX, true).unwrap_err().to_string();
        assert!(all.iter().all(|it| error.contains(it.to_str().unwrap())), "{error}");
    }

    #[test]
    fn a_spool_returns_its_pairs_and_has_no_name_on_disk() {
        let directory = tempfile::tempdir().unwrap();
        let scratch = Scratch::new(Arc::new(RealDisk), directory.path().to_owned()).unwrap();
        for count in [0, 1, 30_000] {
            let pair = |number: i64| KeyValue {
                key: format!("{number:0200}").into(),
                value: vec![7; 100].into(),
                mod_revision: number,
                ..KeyValue::default()
            };
            let mut spool = Spool::new(&scratch).unwrap();
            (0..count).for_each(|number| spool.push(pair(number)).unwrap());
            assert_eq!(RealDisk.list(directory.path()).unwrap(), []);
            let mut reader = spool.into_reader().unwrap();
            assert!(std::iter::from_fn(|| reader.next_pair().unwrap()).eq((0..count).map(pair)));
        }
    }
}
