//! Builds a store from a bbolt file: a leader's snapshot, a backup, or the database of a Go etcd.

use std::{io, ops::ControlFlow, path::Path, sync::Arc};

use backend::{Backend, Bucket, Options, WriteBatch};
use base::ErrorChain;
use bytes::Bytes;
use disk::Disk;
use state::StateError;

/// The key of the meta row that holds the index of the last applied entry.
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// A batch of imported rows ends at this size.
const BATCH_BYTES: usize = 1 << 20;

/// Builds a store at `store` from a bbolt file that belongs to the snapshot at `index`. Replaces
/// any partial store from an earlier attempt.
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
    if disk.exists(store).map_err(|error| replace_failed(&error))? {
        disk.remove_file(store).map_err(|error| replace_failed(&error))?;
    }
    let damaged = |error: bolt::BoltError| StateError::Damaged(ErrorChain(&error).to_string());
    let reader = bolt::Reader::open(disk.as_ref(), bolt_file).map_err(damaged)?;
    let backend = Backend::open(Arc::clone(disk), store, options)?;
    for bucket in Bucket::ALL {
        let (mut batch, mut batch_bytes) = (WriteBatch::default(), 0);
        let mut failure = None;
        reader
            .scan(bucket.name().as_bytes(), &mut |key, value| {
                batch.put(bucket, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                batch_bytes += key.len() + value.len();
                if batch_bytes >= BATCH_BYTES {
                    batch_bytes = 0;
                    failure = backend.write(std::mem::take(&mut batch)).err();
                }
                if failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })
            .map_err(damaged)?;
        if let Some(error) = failure {
            return Err(error.into());
        }
        backend.write(batch)?;
    }
    let consistent = backend.get(Bucket::Meta, CONSISTENT_INDEX)?;
    if index_of(consistent.as_deref()) < index {
        let mut batch = WriteBatch::default();
        batch.put(Bucket::Meta, CONSISTENT_INDEX, index.to_be_bytes().to_vec());
        backend.write(batch)?;
    }
    backend.close()?;
    Ok(())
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    use disk::sim::SimDisk;

    use super::*;

    #[test]
    fn a_few_large_values_are_not_held_in_memory_together() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let (file, store) = (Path::new("snapshot.db"), Path::new("state.redb"));
        let mut writer = bolt::Writer::create(&*disk, file).unwrap();
        writer.bucket(b"key").unwrap();
        for key in 0..4 {
            writer.put(&[key], &vec![key; BATCH_BYTES]).unwrap();
        }
        writer.finish().unwrap();
        let commits = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&commits);
        let options = Options {
            flush_bytes: BATCH_BYTES,
            buffer_bytes_max: BATCH_BYTES,
            on_commit: Some(Arc::new(move |_| {
                counter.fetch_add(1, Ordering::Relaxed);
            })),
            ..Options::default()
        };
        import_snapshot_db(&disk, file, 0, store, options).unwrap();
        assert_eq!(commits.load(Ordering::Relaxed), 4);
        let backend = Backend::open(disk, store, Options::default()).unwrap();
        for key in 0..4 {
            assert!(backend.get(Bucket::Key, &[key]).unwrap().unwrap() == vec![key; BATCH_BYTES]);
        }
    }
}
