//! Verifies the store's page checksums in the background. A member whose store fails stops; its next start finds the damage
//! again and takes the key space from the log or from another member.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use backend::{InspectError, ScrubError, Throttle};
use base::ErrorChain;

use super::{Server, StopReason};

/// Delay of the first scrub, which finds damage that occurred while the member was stopped.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// Delay after a scrub that did not finish.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// This many unfinished scrubs in a row are reported. A single one may have met a defragmentation.
const FAILURES_REPORTED: u32 = 3;
/// The scrub pauses after each burst, which limits it to 32 MiB/s.
const BURST_BYTES: usize = 1 << 20;
const BURST_PAUSE: Duration = Duration::from_micros(31_250);

impl Server {
    /// Why the store's checksums are not being verified, for the `errors` of a status response.
    pub(crate) fn scrub_failure(&self) -> Option<String> {
        self.scrub_failure.lock().clone()
    }
}

pub(super) async fn run(server: Arc<Server>) {
    let interval = server.settings.housekeeping.scrub;
    if interval.is_zero() {
        return;
    }
    let (mut delay, mut failures) = (interval.min(FIRST_DELAY), 0);
    while tokio::time::timeout(delay, server.stopping()).await.is_err() {
        let (backend, throttle) = (server.backend.load_full(), throttle(&server));
        let scrub = tokio::task::spawn_blocking(move || backend.view()?.scrub(throttle));
        delay = match scrub.await.unwrap_or(Err(ScrubError::Interrupted)) {
            Ok(()) => {
                tracing::info!("scrub passed: all page checksums of the store match");
                failures = 0;
                *server.scrub_failure.lock() = None;
                interval
            }
            Err(ScrubError::Inspect(InspectError::Corrupt(what))) => {
                let reason = format!(
                    "the store failed its checksums ({what}); the next start replaces the key space"
                );
                return StopReason::failed(&server.stop, reason);
            }
            Err(_) if server.stop.borrow().is_some() => return,
            Err(error) => {
                tracing::warn!(error = %ErrorChain(&error), "the scrub did not finish and will be retried");
                failures += 1;
                *server.scrub_failure.lock() = (failures >= FAILURES_REPORTED).then(|| {
                    format!(
                        "the last {failures} checksum scrubs did not finish: {}",
                        ErrorChain(&error)
                    )
                });
                interval.min(RETRY_DELAY)
            }
        };
    }
}

fn throttle(server: &Server) -> Throttle {
    let (clock, stop) = (Arc::clone(&server.clock), server.stop.subscribe());
    let total = AtomicUsize::new(0);
    Box::new(move |bytes| {
        let before = total.fetch_add(bytes, Ordering::Relaxed) % BURST_BYTES;
        for _ in 0..(before + bytes) / BURST_BYTES {
            clock.sleep(BURST_PAUSE);
        }
        if stop.borrow().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
}
