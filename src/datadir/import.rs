//! Builds a store from a bbolt file: a leader's snapshot, a backup, or the database of a Go etcd.

use std::{io, ops::ControlFlow, path::Path, sync::Arc};

use backend::{Backend, Bucket, Options, WriteBatch};
use base::ErrorChain;
use bytes::Bytes;
use disk::Disk;
use state::StateError;

/// The key of the meta row that holds the index of the last applied entry.
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// Rows imported in one batch.
const IMPORT_ROWS: usize = 10_000;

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
        let mut batch = WriteBatch::default();
        let mut failure = None;
        reader
            .scan(bucket.name().as_bytes(), &mut |key, value| {
                batch.put(bucket, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                if batch.len() >= IMPORT_ROWS
                    && let Err(error) = backend.write(std::mem::take(&mut batch))
                {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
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
