//! Keeps a copy between hosts below `max-copy-bytes-per-second`.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Shared by the concurrent requests of one copy.
#[derive(Debug)]
pub(super) struct Pace {
    rate: Option<u64>,
    /// When the bytes so far are within the limit.
    due: Mutex<Instant>,
}

impl Pace {
    pub(super) fn new(rate: Option<u64>) -> Self {
        Self { rate, due: Mutex::new(Instant::now()) }
    }

    /// Waits until these bytes are within the limit. Idle time is not saved up for later bytes.
    pub(super) async fn admit(&self, bytes: usize) {
        let Some(rate) = self.rate else { return };
        let due = {
            let (mut due, time) = (self.due.lock(), bytes as u64 * 1_000_000 / rate);
            *due = Instant::now().max(*due + Duration::from_micros(time));
            *due
        };
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_the_limit_also_after_a_pause() {
        let pace = Pace::new(Some(1000));
        tokio::time::sleep(Duration::from_secs(60)).await;
        let started = Instant::now();
        futures::future::join_all([2000; 4].map(|bytes| pace.admit(bytes))).await;
        assert_eq!(started.elapsed().as_secs(), 6);
    }
}
