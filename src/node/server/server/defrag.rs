//! `Maintenance.Defragment`: copies the store to a new file without free pages. Reads continue, and
//! so do writes until the store's write buffer is full.

use std::sync::Arc;

use backend::BackendError;
use futures::{Stream, stream};
use state::ApiError;
use tokio::sync::watch;

use super::{Server, StopReason};

impl Server {
    /// Defragments the store and waits for it to finish.
    ///
    /// # Errors
    /// `Other` if the copy failed, usually for lack of disk space. The store is then unchanged.
    /// If it fails its checksums, the member stops, as after a scrub.
    pub async fn defragment(&self) -> Result<(), ApiError> {
        let mut replaced = self.snapshot_taken.subscribe();
        let (backend, clock) = (self.backend(), Arc::clone(&self.clock));
        let duration = Arc::clone(&self.metrics.defrag);
        let in_progress = InProgress::begin(&self.defragmenting);
        tracing::info!(before = ?backend.sizes(), "starting defragment");
        let copied = tokio::task::spawn_blocking(move || {
            // Defragmentation continues if the client disconnects.
            let _in_progress = in_progress;
            let started = clock.now();
            let copied = backend.defragment();
            if copied.is_ok() {
                duration.observe(clock.now().saturating_duration_since(started));
            }
            copied
        });
        let copied = copied.await.map_err(|error| ApiError::Other(error.to_string()))?;
        // A leader's snapshot is replacing the store with a file that has no free pages.
        if matches!(copied, Err(BackendError::Closed))
            && tokio::time::timeout(self.settings.request_timeout(), replaced.changed())
                .await
                .is_ok()
        {
            return Ok(());
        }
        copied.map_err(|error| {
            let text = base::ErrorChain(&error).to_string();
            tracing::warn!(error = text, "failed to defragment");
            // Without scrubs, the next start would not check the store.
            if matches!(error, BackendError::Damaged(_))
                && !self.settings.housekeeping.scrub.is_zero()
            {
                StopReason::failed(
                    &self.stop,
                    format!("{text}; the next start replaces the key space"),
                );
            }
            ApiError::Other(text)
        })?;
        tracing::info!(after = ?self.backend().sizes(), "finished defragment");
        Ok(())
    }

    /// The `grpc.health.v1` serving status: the current value, then each change.
    pub fn serving(&self) -> impl Stream<Item = bool> + use<> {
        let never = !self.settings.housekeeping.not_serving_on_defrag;
        let serving = move |count: usize| never || count == 0;
        stream::unfold(
            (self.defragmenting.subscribe(), None),
            move |(mut counts, last)| async move {
                let count = *counts.wait_for(|count| last != Some(serving(*count))).await.ok()?;
                let now = serving(count);
                Some((now, (counts, Some(now))))
            },
        )
    }

    /// The current `grpc.health.v1` serving status.
    pub fn is_serving(&self) -> bool {
        !self.settings.housekeeping.not_serving_on_defrag || *self.defragmenting.borrow() == 0
    }
}

/// Counts a defragmentation as in progress until dropped.
struct InProgress(watch::Sender<usize>);

impl InProgress {
    fn begin(counts: &watch::Sender<usize>) -> Self {
        counts.send_modify(|count| *count += 1);
        Self(counts.clone())
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
