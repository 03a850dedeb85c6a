//! Incrementally deletes compacted revisions, first from the index and then from the backend. The
//! index names the rows to delete, so the others are never read. The node runs the steps between
//! other work.

use std::sync::atomic::Ordering;

use backend::{Bucket, WriteBatch};
use bytes::Bytes;

use super::{
    Kv, Store,
    revision::{Rev, RowKey},
    tally::Tally,
};
use crate::error::StateError;

/// The meta row that holds the revision of the last completed compaction.
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
/// Histories pruned under one lock of the index.
const PRUNE_STEPS: usize = 2048;

/// The result of one compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactStep {
    /// There is nothing to compact.
    Idle,
    /// More work remains. Call again after a pause.
    More,
    /// The compaction of this revision is complete; `Backend::flush` makes that durable.
    Finished(i64),
}

/// The progress of compaction.
#[derive(Debug)]
pub(crate) struct Compaction {
    /// The revision of the last completed compaction.
    finished: i64,
    /// Rows that the index does not name. Faults in stock etcd can leave a second tombstone.
    strays: Vec<RowKey>,
    run: Option<Run>,
}

#[derive(Debug)]
struct Run {
    target: i64,
    /// The rows to delete. They are sorted once the index is pruned, because a tombstone must
    /// outlast the rows before it in case of a crash.
    removed: Vec<RowKey>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// Histories after this key are still to be pruned.
    Index(Option<Box<[u8]>>),
    /// This many rows have been deleted.
    Rows(usize),
}

impl Compaction {
    pub(crate) fn new(finished: i64, strays: Vec<RowKey>) -> Self {
        Self { finished, strays, run: None }
    }
}

impl Kv {
    /// The newest revision whose compaction is complete; -1 if there was none.
    #[must_use]
    pub fn compaction_finished(&self) -> i64 {
        self.store().compaction.lock().finished
    }

    /// Runs one step of the pending compaction, deleting up to `rows` rows without blocking readers
    /// or the applier for long.
    ///
    /// `delivered` is the revision up to which all watchers have received their events. Events are
    /// read from the rows, so a compaction beyond it is delayed.
    ///
    /// # Errors
    /// Returns backend errors. A step interrupted by a snapshot returns [`CompactStep::More`]
    /// instead.
    pub fn compact_step(&self, rows: usize, delivered: i64) -> Result<CompactStep, StateError> {
        let store = self.store();
        match store.compact_step(rows.max(1), delivered, &self.tally) {
            // A snapshot is replacing the store, or has replaced it.
            Err(StateError::Backend(backend::BackendError::Closed)) => Ok(CompactStep::More),
            Err(_) if !std::sync::Arc::ptr_eq(&store, &self.store()) => Ok(CompactStep::More),
            result => result,
        }
    }
}

impl Store {
    fn compact_step(
        &self,
        rows: usize,
        delivered: i64,
        tally: &Tally,
    ) -> Result<CompactStep, StateError> {
        let mut compaction = self.compaction.lock();
        let Compaction { finished, strays, run } = &mut *compaction;
        let ordered = self.compacted.load(Ordering::Acquire);
        if run.is_none() {
            if ordered <= *finished {
                return Ok(CompactStep::Idle);
            }
            if ordered > delivered {
                return Ok(CompactStep::More);
            }
            self.removing.store(ordered, Ordering::Release);
            let removed = strays.extract_if(.., |row| row.rev.main <= ordered).collect();
            *run = Some(Run { target: ordered, removed, phase: Phase::Index(None) });
        }
        let Some(running) = run else { return Ok(CompactStep::Idle) };
        let next = match &running.phase {
            Phase::Index(after) => {
                let last = self.index.write().compact(
                    running.target,
                    after.as_deref(),
                    PRUNE_STEPS,
                    &mut running.removed,
                );
                if let Some(last) = last {
                    Phase::Index(Some(last))
                } else {
                    running.removed.sort_unstable();
                    Phase::Rows(0)
                }
            }
            Phase::Rows(from) => {
                let Some(next) = self.remove_rows(running, *from, rows, tally)? else {
                    *finished = running.target;
                    *run = None;
                    return Ok(CompactStep::Finished(*finished));
                };
                Phase::Rows(next)
            }
        };
        running.phase = next;
        Ok(CompactStep::More)
    }

    /// Deletes up to `rows` rows. Returns where to continue, or `None` at the end. Completion is
    /// recorded in the same batch as the last deletions.
    fn remove_rows(
        &self,
        run: &Run,
        from: usize,
        rows: usize,
        tally: &Tally,
    ) -> Result<Option<usize>, StateError> {
        let mut batch = WriteBatch::default();
        for row in run.removed[from..].iter().take(rows) {
            batch.delete(Bucket::Key, row.encode());
        }
        let removed = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let next = Some(from + batch.len()).filter(|next| *next < run.removed.len());
        if next.is_none() {
            let finished = Bytes::copy_from_slice(&Rev::new(run.target, 0).encode());
            batch.put(Bucket::Meta, Bytes::from_static(FINISHED_COMPACTION), finished);
        }
        self.backend.write(batch)?;
        tally.compacted_rows(removed);
        Ok(next)
    }
}
