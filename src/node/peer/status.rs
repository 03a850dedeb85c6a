//! Tracks whether a peer is active, and since when. Every channel to the peer updates it;
//! membership changes and leader transfer read it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base::{Clock, MemberId};
use parking_lot::Mutex;

use crate::metrics::PeerCounters;

/// A peer's liveness as its channels see it.
#[derive(Debug)]
pub(crate) struct PeerStatus {
    id: MemberId,
    clock: Arc<dyn Clock>,
    counters: Arc<PeerCounters>,
    since: Mutex<Option<Instant>>,
}

impl PeerStatus {
    pub(crate) fn new(id: MemberId, clock: Arc<dyn Clock>, counters: Arc<PeerCounters>) -> Self {
        Self { id, clock, counters, since: Mutex::new(None) }
    }

    /// Records that a channel to the peer works.
    pub(crate) fn activate(&self) {
        let mut since = self.since.lock();
        if since.is_none() {
            *since = Some(self.clock.now());
            self.counters.active.set(1);
            tracing::info!(peer = %self.id, "peer became active");
        }
    }

    /// Records that the channel named `action` failed.
    pub(crate) fn deactivate(&self, action: &str, error: &dyn std::fmt::Display) {
        if self.since.lock().take().is_some() {
            self.counters.active.set(0);
            self.counters.disconnected.add(1);
            tracing::warn!(peer = %self.id, action, %error, "peer became inactive");
        } else {
            tracing::debug!(peer = %self.id, action, %error, "peer is still inactive");
        }
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.since.lock()
    }

    pub(crate) fn active_for(&self) -> Option<Duration> {
        self.active_since().map(|since| self.clock.now().saturating_duration_since(since))
    }
}
