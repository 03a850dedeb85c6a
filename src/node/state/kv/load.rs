//! Rebuilds the store from the backend at startup: the index, the current and compacted revisions,
//! and the keys attached to leases. See docs/internals/etcd-behaviour.md, "The store's buckets".
//!
//! Rows are stored in revision order, and the index is in key order. The calling thread reads and
//! sorts batches of rows, while a second thread merges them. The result does not depend on timing.

mod batch;
mod merge;

use std::{
    mem,
    ops::{Bound, ControlFlow},
    panic::resume_unwind,
    sync::{atomic::AtomicI64, mpsc},
    thread,
};

use backend::{Backend, Bucket, Visit};
use parking_lot::{Mutex, RwLock};

use self::{batch::Batch, merge::Keys};
use super::{
    NEVER_COMPACTED, Store,
    compact::{Compaction, FINISHED_COMPACTION},
    index::Index,
    record::Outline,
    revision::{Rev, RowKey},
    write::SCHEDULED_COMPACTION,
};
use crate::{
    error::StateError,
    lease::{Bindings, Lessor},
};

/// The smallest batch. Tests use a tiny one, so that their stores need several merges.
const BATCH_ROWS_MIN: usize = if cfg!(test) { 4 } else { 16_384 };
/// A batch grows to this fraction of the rows before it. A merge may move every key, so batches of
/// a fixed size would take quadratic time. Larger batches would need more memory.
const BATCH_DIVISOR: usize = 6;
/// A batch ends early if its keys need more than this many bytes for each row that it may hold.
const KEY_BYTES_PER_ROW: usize = 256;

impl Store {
    /// Reads all rows, unless `keys` has them. Leases must be loaded already; keys are attached to
    /// those that exist.
    pub(crate) fn load(
        backend: Backend,
        lessor: &Lessor,
        keys: Option<LoadedKeys>,
    ) -> Result<Self, StateError> {
        let finished = stored_revision(&backend, FINISHED_COMPACTION)?.unwrap_or(NEVER_COMPACTED);
        let scheduled = stored_revision(&backend, SCHEDULED_COMPACTION)?.unwrap_or(finished);
        let LoadedKeys { index, bindings, strays, revision } = match keys {
            Some(keys) => keys,
            None => LoadedKeys::read(|visit| {
                Ok(backend.scan(Bucket::Key, Bound::Unbounded, Bound::Unbounded, visit)?)
            })?,
        };
        lessor.bind_all(bindings);
        // All rows may be older than the compacted revision, if the last write was a deletion that
        // was compacted.
        let current = revision.max(finished).max(scheduled).max(1);
        Ok(Self {
            backend,
            index: RwLock::new(index),
            published: AtomicI64::new(current),
            // An interrupted compaction is resumed by the next step.
            compacted: AtomicI64::new(scheduled.max(finished)),
            removing: AtomicI64::new(scheduled.max(finished)),
            compaction: Mutex::new(Compaction::new(finished, strays)),
        })
    }
}

/// Reads a revision from the meta row `name`, if it exists.
pub(crate) fn stored_revision(backend: &Backend, name: &[u8]) -> Result<Option<i64>, StateError> {
    let Some(bytes) = backend.get(Bucket::Meta, name)? else { return Ok(None) };
    match Rev::decode(&bytes) {
        Some((rev, _)) => Ok(Some(rev.main)),
        None => Err(StateError::Damaged(format!("meta row {}", String::from_utf8_lossy(name)))),
    }
}

/// The index of a store, and the leases of its keys.
#[derive(Debug)]
pub struct LoadedKeys {
    index: Index,
    bindings: Bindings,
    strays: Vec<RowKey>,
    /// The revision of the last row.
    revision: i64,
}

/// Validates a row of the key bucket as loading does, and returns its revision.
///
/// # Errors
/// `Damaged`.
pub fn check_key_row(key: &[u8], row: &[u8]) -> Result<i64, StateError> {
    let decoded = Rev::decode(key).filter(|_| Outline::read(row).is_some());
    decoded
        .map(|(rev, _)| rev.main)
        .ok_or_else(|| StateError::Damaged(format!("key row {key:02x?}")))
}

impl LoadedKeys {
    /// Reads the keys from `scan`, which must visit all rows of the `key` bucket in order.
    ///
    /// # Errors
    /// The error of `scan`, or `Damaged`.
    pub fn read(
        scan: impl FnOnce(&mut Visit<'_>) -> Result<(), StateError>,
    ) -> Result<Self, StateError> {
        // Two batches take turns: one is filled while the other is merged.
        let (full, to_merge) = mpsc::sync_channel::<Batch>(0);
        let (merged, to_fill) = mpsc::sync_channel(2);
        let merger = thread::Builder::new().name("key-merge".to_owned()).spawn(move || {
            let mut keys = Keys::default();
            for batch in to_merge {
                keys.merge(&batch);
                drop(merged.try_send(batch));
            }
            keys
        });
        let Ok(merger) = merger else {
            let mut keys = Keys::default();
            let revision = read_batches(scan, &mut |batch| keys.merge(batch))?;
            return Ok(Self::new(keys, revision));
        };
        let revision = read_batches(scan, &mut |batch| {
            // Sending fails only after a panic of the merger, which `join` reports.
            drop(full.send(mem::take(batch)));
            *batch = to_fill.try_recv().unwrap_or_default();
        });
        drop((full, to_fill));
        let keys = merger.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok(Self::new(keys, revision?))
    }

    fn new(mut keys: Keys, revision: i64) -> Self {
        let strays = mem::take(&mut keys.strays);
        let (index, bindings) = keys.finish();
        Self { index, bindings, strays, revision }
    }
}

/// Passes all rows to `merge` in sorted batches, oldest first. `merge` may exchange the batch for
/// another, whose memory is then reused. Returns the revision of the last row.
fn read_batches(
    scan: impl FnOnce(&mut Visit<'_>) -> Result<(), StateError>,
    merge: &mut dyn FnMut(&mut Batch),
) -> Result<i64, StateError> {
    let (mut batch, mut merged_rows) = (Batch::default(), 0);
    let (mut revision, mut damaged) = (0, None);
    scan(&mut |key, row| {
        let (Some((rev, is_tombstone)), Some(outline)) = (Rev::decode(key), Outline::read(row))
        else {
            damaged = Some(format!("key row {key:02x?}"));
            return ControlFlow::Break(());
        };
        revision = rev.main;
        batch.push(rev, is_tombstone, outline);
        let rows_max = BATCH_ROWS_MIN.max(merged_rows / BATCH_DIVISOR);
        if batch.len() >= rows_max || batch.key_bytes() / KEY_BYTES_PER_ROW >= rows_max {
            merged_rows += batch.len();
            batch.sort();
            merge(&mut batch);
            batch.clear();
        }
        ControlFlow::Continue(())
    })?;
    if let Some(what) = damaged {
        return Err(StateError::Damaged(what));
    }
    batch.sort();
    merge(&mut batch);
    Ok(revision)
}
