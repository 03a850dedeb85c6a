//! Evaluates reads of the key space. Small reads run inline. Large reads run on blocking threads
//! in their client's turn, and are cancelled if the client disconnects. A read keeps only the
//! records that its [`Reservation`] covers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use port::admission::{Account, Reservation};
use state::{ApiError, KeepRecord, Kv, RangePage, RecordSize};
use wire::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use super::Server;
use crate::allocator;

/// Reads of up to this many keys run inline. They take a few milliseconds.
const KEYS_AT_ONCE: usize = 1000;
/// An inline read that exceeds this many bytes starts again on a blocking thread.
const BYTES_AT_ONCE: usize = 8 * 1024 * 1024;
/// After this many bytes, an inline read also starts again if it is likely to exceed that limit.
const BYTES_SAMPLED: usize = 1024 * 1024;
/// How often the end of a burst of large reads is checked for.
const TRIM_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a task is waiting to trim the process's heap.
static IS_TRIM_PENDING: AtomicBool = AtomicBool::new(false);

/// Cancels a read when its client disconnects.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Server {
    /// Reads a range from the locally applied state.
    ///
    /// # Errors
    /// `FutureRevision`, `Compacted`; `Other` if the backend fails.
    pub(crate) async fn range(
        &self,
        request: RangeRequest,
        memory: &mut Reservation,
    ) -> Result<RangeResponse, ApiError> {
        let (started, width) = (self.now(), self.kv.range_width(&request));
        let read = self.evaluate(width, memory, move |kv, canceled, keep| {
            kv.range_unless(canceled, &request, keep)
        });
        let response = read.await;
        self.latencies().range(response.is_ok(), self.since(started));
        response
    }

    /// Reads the first keys of a range inline. See [`Kv::range_page`].
    ///
    /// # Errors
    /// As [`Server::range`].
    pub(crate) fn range_page(
        &self,
        request: &RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePage, ApiError> {
        let started = self.now();
        let page = self.kv.range_page(request, keys_max.min(KEYS_AT_ONCE), bytes_max);
        self.latencies().range(page.is_ok(), self.since(started));
        page
    }

    /// Evaluates a transaction that only reads.
    ///
    /// # Errors
    /// As [`Server::range`].
    pub(crate) async fn txn_read_only(
        &self,
        request: TxnRequest,
        memory: &mut Reservation,
    ) -> Result<TxnResponse, ApiError> {
        let width = self.kv.txn_width(&request);
        self.evaluate(width, memory, move |kv, canceled, keep| {
            kv.txn_read_only(canceled, &request, keep)
        })
        .await
    }

    /// Reserves memory for the current contents of `ranges`.
    ///
    /// # Errors
    /// `Other` if the task panicked or was cancelled.
    pub(super) async fn reserve(
        &self,
        ranges: Vec<RangeRequest>,
        memory: &mut Reservation,
    ) -> Result<(), ApiError> {
        let width = ranges.iter().map(|range| self.kv.range_width(range)).sum();
        let measuring = self.evaluate(width, memory, move |kv, canceled, count| {
            for range in &ranges {
                // An invalid range returns no records, and may be in a branch that is not taken.
                drop(kv.measure_range(canceled, range, count));
            }
            Ok(())
        });
        measuring.await
    }

    /// Runs a read that visits about `width` keys, until `memory` covers all of its records.
    async fn evaluate<T, R>(
        &self,
        width: usize,
        memory: &mut Reservation,
        read: R,
    ) -> Result<T, ApiError>
    where
        T: Send + 'static,
        R: Fn(&Kv, &AtomicBool, &mut KeepRecord<'_>) -> Result<T, ApiError> + Send + Sync + 'static,
    {
        if width <= KEYS_AT_ONCE {
            let (abandoned, mut records, mut bytes) = (AtomicBool::new(false), 0, 0);
            let response = read(&self.kv, &abandoned, &mut |size: RecordSize| {
                (records, bytes) = (records + 1, bytes + size.read);
                let is_kept = stays_inline(bytes, records, width) && memory.add(size.kept);
                if !is_kept {
                    abandoned.store(true, Ordering::Relaxed);
                }
                is_kept
            });
            if !abandoned.into_inner() {
                trim_after_burst(memory);
                return response;
            }
        }
        memory.clear();
        Box::pin(self.evaluate_large(memory, Arc::new(read))).await
    }

    /// Runs a read on a blocking thread, until `memory` covers all of its records.
    pub(crate) async fn evaluate_large<T, R>(
        &self,
        memory: &mut Reservation,
        read: Arc<R>,
    ) -> Result<T, ApiError>
    where
        T: Send + 'static,
        R: Fn(&Kv, &AtomicBool, &mut KeepRecord<'_>) -> Result<T, ApiError> + Send + Sync + 'static,
    {
        let origin = memory.account().and_then(Account::origin);
        let cancel = CancelOnDrop(Arc::default());
        loop {
            let turn = self.large_reads.take(origin, 1).await;
            let (kv, read, canceled) =
                (Arc::clone(&self.kv), Arc::clone(&read), Arc::clone(&cancel.0));
            // The thread owns the reservation, because it may outlive this future.
            let mut held = std::mem::take(memory);
            let reading = tokio::task::spawn_blocking(move || {
                let _guard = turn;
                let response = (*read)(&kv, &canceled, &mut |size: RecordSize| held.add(size.kept));
                trim_after_burst(&held);
                (response.map(|response| (!held.is_short()).then_some(response)), held)
            });
            let (response, held) =
                reading.await.map_err(|error| ApiError::Other(error.to_string()))?;
            *memory = held;
            if let Some(response) = response? {
                return Ok(response);
            }
            memory.wait().await;
        }
    }
}

/// Whether a read of about `width` keys continues inline, after its first `records` had `bytes`. An
/// abandoned read is wasted, so this decides early.
fn stays_inline(bytes: usize, records: usize, width: usize) -> bool {
    bytes <= BYTES_SAMPLED || bytes.saturating_mul(width.max(records)) / records <= BYTES_AT_ONCE
}

/// If a read is part of a burst, returns the freed memory to the system once that is over.
fn trim_after_burst(memory: &Reservation) {
    let bursting = memory.account().filter(|it| memory.is_large() && it.is_pool_in_burst());
    let Some(account) = bursting.cloned() else { return };
    if IS_TRIM_PENDING.swap(true, Ordering::AcqRel) {
        return;
    }
    tokio::spawn(async move {
        tokio::time::sleep(TRIM_INTERVAL).await;
        while account.is_pool_in_burst() {
            tokio::time::sleep(TRIM_INTERVAL).await;
        }
        IS_TRIM_PENDING.store(false, Ordering::Release);
        drop(tokio::task::spawn_blocking(allocator::trim).await);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_will_be_too_large_leaves_the_worker_early() {
        let abandoned_at = |record_bytes: usize, count: usize, width: usize| {
            (1..=count).find(|records| !stays_inline(records * record_bytes, *records, width))
        };
        assert_eq!(abandoned_at(100 << 10, 100, 100), Some(11));
        assert_eq!(abandoned_at(100 << 10, 81, 81), None);
        assert_eq!(abandoned_at(100 << 10, 100, 1), Some(82), "the width is only an estimate");
        assert_eq!(abandoned_at(100 << 10, 1, 1000), None, "a filter may pass only a few keys");
    }
}
