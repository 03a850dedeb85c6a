//! The MVCC key-value store, which holds all revisions since the last compaction. See
//! docs/internals/etcd-behaviour.md, "Keys and transactions" and "The store's buckets".
//!
//! One applier writes (see [`mod@write`]) while any number of readers read. A write updates the
//! in-memory index at once, under a revision that readers cannot see yet. The revision is published
//! only after its rows have gone to the backend. Readers therefore see only whole transactions, and
//! find a row for every index entry that they see.

mod chunk;
mod compact;
mod compare;
mod events;
mod hash;
mod history;
mod index;
mod keys;
mod load;
mod page;
mod range;
mod record;
mod revision;
mod tally;
mod txn;
pub(crate) mod write;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, Ordering},
};

use backend::Backend;
use base::versions::Release;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use wire::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

pub use self::{
    compact::CompactStep,
    compare::satisfies,
    events::{EventPage, EventsError},
    hash::HashKv,
    load::{LoadedKeys, check_key_row},
    page::RangePage,
    range::{KeepRecord, RecordSize},
    tally::Counts,
};
use self::{compact::Compaction, index::Index, tally::Tally};
pub(crate) use self::{
    compact::FINISHED_COMPACTION, load::stored_revision, revision::Rev, txn::CheckOrder,
    write::SCHEDULED_COMPACTION,
};
use crate::{
    error::{ApiError, StateError},
    lease::Lessor,
};

/// The compacted revision of a store that has never been compacted.
pub(crate) const NEVER_COMPACTED: i64 = -1;
/// The cancellation flag for reads that cannot be canceled.
static NEVER_CANCELED: AtomicBool = AtomicBool::new(false);
/// The maximum number of attempts for a read whose rows a compaction or snapshot removes
/// concurrently.
const READ_ATTEMPTS: usize = 32;

/// The shared handle to the store. It stays valid when a snapshot replaces the backend.
#[derive(Debug)]
pub struct Kv {
    store: RwLock<Arc<Store>>,
    pub(crate) tally: Tally,
}

/// The store over one backend.
#[derive(Debug)]
pub(crate) struct Store {
    backend: Backend,
    index: RwLock<Index>,
    /// Newest revision that readers may see.
    published: AtomicI64,
    /// Revisions below this can no longer be read.
    compacted: AtomicI64,
    /// Rows below this may have been deleted. It catches up with `compacted` once watchers have
    /// received their events.
    removing: AtomicI64,
    /// Held while rows are deleted, and while a hash takes its view.
    compaction: Mutex<Compaction>,
}

/// The reason why a read failed.
#[derive(Debug)]
pub(crate) enum ReadError {
    Api(ApiError),
    State(StateError),
    /// A concurrent compaction removed the revision being read. Retry.
    Overtaken,
}

impl From<ApiError> for ReadError {
    fn from(error: ApiError) -> Self {
        Self::Api(error)
    }
}

impl From<backend::BackendError> for ReadError {
    fn from(error: backend::BackendError) -> Self {
        Self::State(StateError::Backend(error))
    }
}

/// A consistent view of the store, against which ranges and compares are evaluated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct View<'a> {
    store: &'a Store,
    /// Rows of the applier's batch that the backend does not have yet, in revision order.
    pending: &'a [(Rev, Bytes)],
    /// The view's current revision.
    revision: i64,
    compacted: i64,
    /// Set when the caller has canceled the request.
    canceled: &'a AtomicBool,
}

impl Store {
    fn view(&self) -> View<'_> {
        // Load `compacted` first. A later compaction is detected during the read.
        let compacted = self.compacted.load(Ordering::Acquire);
        let revision = self.published.load(Ordering::Acquire);
        View { store: self, pending: &[], revision, compacted, canceled: &NEVER_CANCELED }
    }
}

impl View<'_> {
    /// Returns the row of `rev`, which the index gave for a read at revision `at`.
    fn row(&self, rev: Rev, at: i64) -> Result<Bytes, ReadError> {
        if let Ok(position) = self.pending.binary_search_by_key(&rev, |(rev, _)| *rev) {
            return Ok(self.pending[position].1.clone());
        }
        if let Some(row) = self.store.backend.get(backend::Bucket::Key, &rev.encode())? {
            return Ok(row);
        }
        self.check_not_overtaken(at)?;
        let text = format!("the row of revision {}.{} is missing", rev.main, rev.sub);
        Err(ReadError::State(StateError::Damaged(text)))
    }

    fn check_not_canceled(&self) -> Result<(), ReadError> {
        let canceled = self.canceled.load(Ordering::Relaxed);
        if canceled { Err(ApiError::RequestCanceled.into()) } else { Ok(()) }
    }

    fn check_not_overtaken(&self, at: i64) -> Result<(), ReadError> {
        if self.store.compacted.load(Ordering::Acquire) > at {
            return Err(ReadError::Overtaken);
        }
        Ok(())
    }
}

impl Kv {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store: RwLock::new(store), tally: Tally::default() }
    }

    pub(crate) fn replace(&self, store: Arc<Store>) {
        *self.store.write() = store;
    }

    fn store(&self) -> Arc<Store> {
        Arc::clone(&self.store.read())
    }

    /// The current revision. An empty store is at 1.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.store.read().published.load(Ordering::Acquire)
    }

    /// Returns the compacted revision, which is still readable, or -1 if there has been no
    /// compaction.
    #[must_use]
    pub fn compacted(&self) -> i64 {
        self.store.read().compacted.load(Ordering::Acquire)
    }

    /// Reads a range at the current or a past revision. The header carries the current revision only.
    ///
    /// # Errors
    /// `FutureRevision`, `Compacted`; `Other` if the backend fails.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ApiError> {
        self.range_unless(&NEVER_CANCELED, request, &mut |_| true)
    }

    /// Like [`Kv::range`], but stops early once `canceled` is set. A read of which `keep` refuses a
    /// record is not counted, because the caller repeats it.
    ///
    /// # Errors
    /// As [`Kv::range`], or `RequestCanceled`.
    pub fn range_unless(
        &self,
        canceled: &AtomicBool,
        request: &RangeRequest,
        keep: &mut KeepRecord<'_>,
    ) -> Result<RangeResponse, ApiError> {
        let mut is_complete = true;
        let mut keep = |size: RecordSize| {
            is_complete &= keep(size);
            is_complete
        };
        let response =
            self.read(&mut |view| View { canceled, ..*view }.range_keeping(request, &mut keep));
        if is_complete {
            self.tally.range();
        }
        response
    }

    /// Passes the sizes of a range's records to `count`, and keeps none of them.
    ///
    /// # Errors
    /// As [`Kv::range_unless`].
    pub fn measure_range(
        &self,
        canceled: &AtomicBool,
        request: &RangeRequest,
        count: &mut KeepRecord<'_>,
    ) -> Result<(), ApiError> {
        let mut keep = |size: RecordSize| {
            count(size);
            false
        };
        self.read(&mut |view| {
            View { canceled, ..*view }.range_keeping(request, &mut keep).map(drop)
        })
    }

    /// Evaluates a transaction that satisfies [`crate::validate::txn_is_read_only`]. Stops early
    /// once `canceled` is set.
    ///
    /// # Errors
    /// As [`Kv::range_unless`], or `Other` if the transaction contains a write.
    pub fn txn_read_only(
        &self,
        canceled: &AtomicBool,
        request: &TxnRequest,
        keep: &mut KeepRecord<'_>,
    ) -> Result<TxnResponse, ApiError> {
        let mut is_complete = true;
        let mut keep = |size: RecordSize| {
            is_complete &= keep(size);
            is_complete
        };
        let response = self.read(&mut |view| View { canceled, ..*view }.txn(request, &mut keep))?;
        if is_complete {
            self.tally.txn(&response);
        }
        Ok(response)
    }

    /// Checks whether a transaction could be applied now, at this cluster version.
    ///
    /// # Errors
    /// The error that applying it would give.
    pub fn check_txn(
        &self,
        request: &TxnRequest,
        lessor: &Lessor,
        cluster: Option<Release>,
    ) -> Result<(), ApiError> {
        self.read(&mut |view| {
            Ok(view.check(request, &view.path(request)?, lessor, CheckOrder::of(cluster))?)
        })
    }

    /// Cheaply estimates how many keys a range will visit.
    #[must_use]
    pub fn range_width(&self, request: &RangeRequest) -> usize {
        self.store().view().range_width(request)
    }

    /// Cheaply estimates how many keys a transaction's ranges and compares will visit.
    #[must_use]
    pub fn txn_width(&self, request: &TxnRequest) -> usize {
        self.store().view().txn_width(request)
    }

    /// Returns the operation counts since the process started.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.tally.counts(self.store().index.read().living())
    }

    fn read<T>(
        &self,
        evaluate: &mut dyn FnMut(&View<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ApiError> {
        for _ in 0..READ_ATTEMPTS {
            let store = self.store();
            match evaluate(&store.view()) {
                Ok(answer) => return Ok(answer),
                Err(ReadError::Api(error)) => return Err(error),
                Err(ReadError::Overtaken) => {}
                // A snapshot replaced the backend during the read, so retry.
                Err(ReadError::State(_)) if !Arc::ptr_eq(&store, &self.store()) => {}
                Err(ReadError::State(error)) => {
                    return Err(ApiError::Other(base::ErrorChain(&error).to_string()));
                }
            }
        }
        Err(ApiError::Compacted)
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
