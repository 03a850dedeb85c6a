//! Builds a store from a bbolt file: a leader's snapshot, a backup, or the database of a Go etcd.

use std::{io, ops::ControlFlow, path::Path, sync::Arc};

use backend::{Backend, Bucket, Inspection, Loader, Options, Visit, WriteBatch};
use base::ErrorChain;
use disk::{Disk, Open};
use state::StateError;

/// The key of the meta row that holds the index of the last applied entry.
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The start of a redb file. A bbolt file starts with zeroes.
const STORE_MAGIC: [u8; 4] = *b"redb";

/// Builds a store at `store` from a bbolt file that belongs to the snapshot at `index`. Replaces
/// any partial store from an earlier attempt. The file may also be a store that was received as rows.
///
/// The store's consistent index is raised to at least `index`. An etcd 3.4 leader advances it only
/// when the key space changes, and a lower value would look as if entries were missing.
///
/// # Errors
/// If the file is damaged or the disk fails.
pub fn import_snapshot_db(
    disk: &Arc<dyn Disk>,
    bolt_file: &Path,
    index: u64,
    store: &Path,
    options: Options,
) -> Result<(), StateError> {
    import(disk, bolt_file, store, options, |_, _| Ok(true))?.finish(index)
}

/// Like [`import_snapshot_db`], but also validates every row of the key space as a start would.
/// Returns the revision of the last row, or 0 if there is none.
///
/// # Errors
/// If the file is damaged or the disk fails.
pub fn import_checked(
    disk: &Arc<dyn Disk>,
    bolt_file: &Path,
    store: &Path,
    options: Options,
) -> Result<i64, StateError> {
    let mut last = 0;
    let check = |key: &[u8], row: &[u8]| {
        state::check_key_row(key, row).map(|it| {
            last = it;
            true
        })
    };
    import(disk, bolt_file, store, options, check)?.finish(0)?;
    Ok(last)
}

/// Like [`import_checked`], but stores only the last row of the key space, which determines its
/// revision. [`crate::export::to_file_with_keys_of`] adds the others.
///
/// # Errors
/// If the file is damaged or the disk fails.
pub fn import_without_keys(
    disk: &Arc<dyn Disk>,
    bolt_file: &Path,
    store: &Path,
    options: Options,
) -> Result<i64, StateError> {
    let (mut last, mut last_key, mut last_row) = (None, Vec::new(), Vec::new());
    let check = |key: &[u8], row: &[u8]| {
        last = Some(state::check_key_row(key, row)?);
        key.clone_into(&mut last_key);
        row.clone_into(&mut last_row);
        Ok(false)
    };
    import(disk, bolt_file, store, options.clone(), check)?.finish(0)?;
    let Some(last) = last else { return Ok(0) };
    let (backend, mut batch) =
        (Backend::open(Arc::clone(disk), store, options)?, WriteBatch::default());
    batch.put(Bucket::Key, last_key, last_row);
    backend.write(batch)?;
    backend.close()?;
    Ok(last)
}

/// `check_key` decides whether a row of the key space is stored.
fn import<'a>(
    disk: &'a Arc<dyn Disk>,
    file: &Path,
    store: &'a Path,
    options: Options,
    mut check_key: impl FnMut(&[u8], &[u8]) -> Result<bool, StateError>,
) -> Result<NewStore<'a>, StateError> {
    let source = Source::open(&**disk, file)?;
    let mut new = NewStore::create(disk, store, options)?;
    for bucket in Bucket::ALL {
        let mut result = Ok(());
        source.scan(bucket, &mut |key, value| {
            let checked = if bucket == Bucket::Key { check_key(key, value) } else { Ok(true) };
            result =
                checked.and_then(|keeps| if keeps { new.put(bucket, key, value) } else { Ok(()) });
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result?;
    }
    Ok(new)
}

enum Source {
    Bolt(bolt::Reader),
    Store(Box<Inspection>),
}

impl Source {
    fn open(disk: &dyn Disk, file: &Path) -> Result<Self, StateError> {
        if is_store(disk, file) {
            return Inspection::open(disk, file)
                .map(Box::new)
                .map(Self::Store)
                .map_err(|it| damaged(&it));
        }
        bolt::Reader::open(disk, file).map(Self::Bolt).map_err(|it| damaged(&it))
    }

    fn scan(&self, bucket: Bucket, visit: &mut Visit<'_>) -> Result<(), StateError> {
        match self {
            Self::Bolt(file) => {
                file.scan(bucket.name().as_bytes(), visit).map(drop).map_err(|it| damaged(&it))
            }
            Self::Store(file) => file.scan(bucket, visit).map_err(|it| damaged(&it)),
        }
    }
}

fn damaged(error: &(impl std::error::Error + 'static)) -> StateError {
    StateError::Damaged(ErrorChain(error).to_string())
}

/// A store that is being built from the rows of a snapshot.
pub(crate) struct NewStore<'a> {
    disk: &'a Arc<dyn Disk>,
    path: &'a Path,
    options: Options,
    loader: Loader,
    consistent: u64,
}

impl<'a> NewStore<'a> {
    /// Replaces any file at `path`.
    pub(crate) fn create(
        disk: &'a Arc<dyn Disk>,
        path: &'a Path,
        options: Options,
    ) -> Result<Self, StateError> {
        if disk.exists(path).map_err(|error| replace_failed(&error))? {
            disk.remove_file(path).map_err(|error| replace_failed(&error))?;
        }
        let loader = Loader::create(&**disk, path, &options)?;
        Ok(Self { disk, path, options, loader, consistent: 0 })
    }

    pub(crate) fn put(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StateError> {
        if bucket == Bucket::Meta && key == CONSISTENT_INDEX {
            self.consistent = index_of(Some(value));
        }
        Ok(self.loader.put(bucket, key, value)?)
    }

    /// Closes the store, with a consistent index of at least `index`.
    pub(crate) fn finish(self, index: u64) -> Result<(), StateError> {
        self.loader.finish()?;
        if self.consistent < index {
            let backend = Backend::open(Arc::clone(self.disk), self.path, self.options)?;
            let mut batch = WriteBatch::default();
            batch.put(Bucket::Meta, CONSISTENT_INDEX, index.to_be_bytes().to_vec());
            backend.write(batch)?;
            backend.close()?;
        }
        Ok(())
    }
}

/// Whether a received snapshot is a store already, because it arrived as rows. An unreadable file
/// is not, so that its import reports the cause.
pub fn is_store(disk: &dyn Disk, received: &Path) -> bool {
    let mut start = [0; STORE_MAGIC.len()];
    let read = disk.open(received, Open::Read).and_then(|file| file.read_at(&mut start, 0));
    read.is_ok() && start == STORE_MAGIC
}

/// Replaces `store` with the durable store `new`. A crash leaves one of the two in place.
///
/// # Errors
/// If the disk fails.
pub fn install_store(disk: &dyn Disk, new: &Path, store: &Path) -> io::Result<()> {
    match disk.rename(new, store) {
        // `member/snap` may be a volume of its own.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let incoming = store.with_extension("incoming");
            disk::copy(disk, new, &incoming)?;
            disk.rename(&incoming, store)
        }
        renamed => renamed,
    }
}

/// Decodes the row [`CONSISTENT_INDEX`]. A missing row means 0.
pub(crate) fn index_of(row: Option<&[u8]>) -> u64 {
    row.and_then(|bytes| bytes.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The error for a file operation that failed while the store was being replaced.
pub fn replace_failed(error: &io::Error) -> StateError {
    StateError::Damaged(format!("cannot replace the store with the snapshot: {error}"))
}

/// Parses the index from the file name of a received snapshot, `%016x.snap.db`.
pub fn received_index(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(".snap.db")?, 16).ok()
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;

    #[test]
    fn a_checked_import_refuses_a_row_that_a_start_could_not_load() {
        let checked = |key: &[u8], row: &[u8]| {
            let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
            let file = Path::new("/snapshot.db");
            let mut writer = bolt::Writer::create(&*disk, file).unwrap();
            writer.bucket(b"key").unwrap();
            writer.put(key, row).unwrap();
            writer.finish().unwrap();
            import_checked(&disk, file, Path::new("/state.redb"), Options::default()).ok()
        };
        let revision = [&5_u64.to_be_bytes()[..], b"_", &[0; 8]].concat();
        assert_eq!(checked(&revision, b"\x0a\x01k"), Some(5));
        assert_eq!(checked(&revision, b"\x0a\x09k"), None);
        assert_eq!(checked(b"short", b"\x0a\x01k"), None);
    }
}
