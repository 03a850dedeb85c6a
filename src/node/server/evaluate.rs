//! Evaluates reads of the key space. Small reads run inline. Large reads run on blocking threads
//! with limited concurrency, and are cancelled if the client disconnects.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use state::{ApiError, Kv, RangePage};
use wire::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use super::Server;

/// Reads of up to this many keys run inline. They take a few milliseconds.
const KEYS_AT_ONCE: usize = 1000;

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
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, ApiError> {
        let (started, width) = (self.now(), self.kv.range_width(&request));
        let read = self.evaluate(width, move |kv, canceled| kv.range_unless(canceled, &request));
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
    pub(crate) async fn txn_read_only(&self, request: TxnRequest) -> Result<TxnResponse, ApiError> {
        let width = self.kv.txn_width(&request);
        self.evaluate(width, move |kv, canceled| kv.txn_read_only(canceled, &request)).await
    }

    /// Runs a read that visits about `width` keys.
    async fn evaluate<T: Send + 'static>(
        &self,
        width: usize,
        read: impl FnOnce(&Kv, &AtomicBool) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        if width <= KEYS_AT_ONCE {
            return read(&self.kv, &AtomicBool::new(false));
        }
        let turn = Arc::clone(&self.large_reads).acquire_owned().await;
        let turn = turn.map_err(|_closed| ApiError::Stopped)?;
        let canceled = Arc::new(AtomicBool::new(false));
        let _cancel = CancelOnDrop(Arc::clone(&canceled));
        let kv = Arc::clone(&self.kv);
        let reading = tokio::task::spawn_blocking(move || {
            let _guard = turn;
            read(&kv, &canceled)
        });
        reading.await.map_err(|error| ApiError::Other(error.to_string()))?
    }
}

/// Maximum number of concurrent large reads: one per core.
pub(super) fn turns() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}
