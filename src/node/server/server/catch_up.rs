//! Delays compaction of the in-memory log while a follower receives a snapshot. The follower needs
//! the entries after the snapshot next. Under load they would otherwise be gone by then, and it
//! would never catch up.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base::Clock;
use parking_lot::Mutex;

/// The shortest time that entries are retained after a snapshot is sent, as in etcd.
const AFTER_SENDING: Duration = Duration::from_secs(30);
/// The follower must still import and index the snapshot, which may take this many times as long as
/// the transfer.
const INSTALL_FACTOR: u32 = 4;

/// Snapshots being sent to followers.
#[derive(Debug, Default)]
pub(super) struct CatchUps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    sending: usize,
    /// When the last finished transfer is expected to be installed.
    installed: Option<Instant>,
}

/// Guard for one snapshot transfer.
#[derive(Debug)]
pub(super) struct CatchUp {
    all: Arc<CatchUps>,
    clock: Arc<dyn Clock>,
    started: Instant,
}

impl CatchUps {
    /// Registers a transfer. Call this before taking the view of the state.
    pub(super) fn begin(self: &Arc<Self>, clock: &Arc<dyn Clock>) -> CatchUp {
        self.0.lock().sending += 1;
        CatchUp { all: Arc::clone(self), clock: Arc::clone(clock), started: clock.now() }
    }

    /// Whether the in-memory log may be compacted now.
    pub(super) fn permit_compaction(&self, now: Instant) -> bool {
        let state = self.0.lock();
        state.sending == 0 && state.installed.is_none_or(|at| at <= now)
    }
}

impl Drop for CatchUp {
    fn drop(&mut self) {
        let mut state = self.all.0.lock();
        state.sending -= 1;
        let now = self.clock.now();
        let install = now.saturating_duration_since(self.started) * INSTALL_FACTOR;
        state.installed = state.installed.max(Some(now + install.max(AFTER_SENDING)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_retained_during_and_after_a_snapshot_transfer() {
        let clock: Arc<dyn Clock> = Arc::new(base::SystemClock);
        let all = Arc::new(CatchUps::default());
        let now = clock.now();
        assert!(all.permit_compaction(now));
        let (one, other) = (all.begin(&clock), all.begin(&clock));
        drop(one);
        assert!(!all.permit_compaction(now + 2 * AFTER_SENDING), "another is on its way");
        drop(other);
        assert!(!all.permit_compaction(clock.now()));
        assert!(all.permit_compaction(clock.now() + AFTER_SENDING));
    }

    #[test]
    fn entries_are_retained_longer_after_a_long_transfer() {
        let clock: Arc<dyn Clock> = Arc::new(base::SystemClock);
        let all = Arc::new(CatchUps::default());
        let mut long = all.begin(&clock);
        long.started -= AFTER_SENDING;
        drop(long);
        drop(all.begin(&clock));
        assert!(!all.permit_compaction(clock.now() + 3 * AFTER_SENDING));
        assert!(all.permit_compaction(clock.now() + 5 * AFTER_SENDING));
    }
}
