//! Removes compacted rows in the background, a batch at a time.

use std::{
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use crossbeam_channel::Receiver;
use state::{ApiError, CompactStep};

use super::{Server, stop::StopReason};

/// How often the worker checks for shutdown.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Server {
    /// Returns once the compaction of `revision` is complete and on disk.
    ///
    /// # Errors
    /// `Stopped`, `Timeout` after an hour.
    pub async fn compaction_finished(&self, revision: i64) -> Result<(), ApiError> {
        let mut finished = self.compaction_finished.subscribe();
        let waited = finished.wait_for(|finished| *finished >= revision);
        match tokio::time::timeout(Duration::from_secs(3600), waited).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ApiError::Stopped),
            Err(_) => Err(ApiError::Timeout),
        }
    }
}

/// The worker thread.
pub(super) fn run(server: &Arc<Server>, desired: &Receiver<()>) {
    let housekeeping = server.settings.housekeeping;
    // Start by resuming any compaction that a restart interrupted.
    let mut work = true;
    let mut start = server.clock.now();
    while server.stop.borrow().is_none() {
        if !work {
            work = desired.recv_timeout(CHECK_INTERVAL).is_ok();
            start = server.clock.now();
            continue;
        }
        let started = server.clock.now();
        // Watchers read these rows, so deliver pending events before removing any.
        let step = server.watches().deliver().and_then(|delivered| {
            server.kv.compact_step(housekeeping.compaction_batch_rows, delivered)
        });
        if !matches!(step, Ok(CompactStep::Idle)) {
            let took = server.clock.now().saturating_duration_since(started);
            server.metrics.compaction_step.observe(took);
        }
        match step {
            // Yield to client requests.
            Ok(CompactStep::More) => server.clock.sleep(housekeeping.compaction_pause),
            Ok(_) => {
                work = false;
                announce(server, start);
            }
            Err(error) => {
                let text = base::ErrorChain(&error).to_string();
                StopReason::failed(&server.stop, format!("cannot compact: {text}"));
            }
        }
    }
}

/// Flushes a finished compaction, then notifies its waiters.
fn announce(server: &Server, started: Instant) {
    let finished = server.kv.compaction_finished();
    if finished <= *server.compaction_finished.borrow() {
        return;
    }
    match server.backend.load().flush() {
        Ok(()) => {
            server.compaction_finished.send_replace(finished);
            let took = server.clock.now().saturating_duration_since(started);
            server.metrics.compaction.observe(took);
            let wall = server.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
            let seconds = i64::try_from(wall.as_secs()).unwrap_or(i64::MAX);
            server.metrics.compaction_last.set(seconds);
            tracing::info!(revision = finished, ?took, "finished scheduled compaction");
        }
        Err(error) => tracing::error!(%error, "failed to flush the compaction"),
    }
}
