//! Runs the work on this host's backup directories one piece at a time, and tells what is running.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::MutexGuard;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaneWork {
    Backup,
    Verification,
    /// A short change or listing of the directories.
    Upkeep,
    /// A compaction or a defragmentation, during which no backup may start.
    Maintenance,
}

#[derive(Debug, Default)]
pub(crate) struct Lane {
    lock: tokio::sync::Mutex<()>,
    /// The running work, and then the waiting work. The lock is granted in the same order.
    queue: Mutex<Vec<Weak<LaneWork>>>,
}

/// Holds the lane until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    _work: Arc<LaneWork>,
    _lock: MutexGuard<'a, ()>,
}

impl Lane {
    pub(crate) async fn enter(&self, work: LaneWork) -> Turn<'_> {
        Turn { _work: self.announce(work), _lock: self.lock.lock().await }
    }

    pub(crate) fn try_enter(&self, work: LaneWork) -> Option<Turn<'_>> {
        Some(Turn { _lock: self.lock.try_lock().ok()?, _work: self.announce(work) })
    }

    /// Waits for the work that is running or waiting now.
    pub(crate) async fn drained(&self) {
        drop(self.enter(LaneWork::Upkeep).await);
    }

    fn announce(&self, work: LaneWork) -> Arc<LaneWork> {
        let (work, mut queue) = (Arc::new(work), self.queue.lock());
        queue.retain(|it| it.strong_count() > 0);
        queue.push(Arc::downgrade(&work));
        work
    }

    /// The running work, and then the waiting work.
    pub(crate) fn queue(&self) -> Vec<LaneWork> {
        self.queue.lock().iter().filter_map(|it| Some(*it.upgrade()?)).collect()
    }

    /// The work that is running, or that waits only for upkeep.
    pub(crate) fn current(&self) -> Option<LaneWork> {
        self.queue().into_iter().find(|work| *work != LaneWork::Upkeep)
    }

    /// Whether a backup is being taken or verified.
    pub(crate) fn is_backing_up(&self) -> bool {
        self.current().is_some_and(|work| work != LaneWork::Maintenance)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_waiting_backup_counts_behind_upkeep_but_not_behind_maintenance() {
        for (first, counts) in [(LaneWork::Upkeep, true), (LaneWork::Maintenance, false)] {
            let lane = Lane::default();
            let turn = lane.try_enter(first).unwrap();
            assert!(!lane.is_backing_up());
            let mut backup = Box::pin(lane.enter(LaneWork::Backup));
            assert!(backup.as_mut().now_or_never().is_none());
            assert_eq!(lane.is_backing_up(), counts, "{first:?}");
            drop(turn);
            assert!(lane.is_backing_up());
            drop(backup);
            assert_eq!(lane.queue(), [], "cancelled work is forgotten");
        }
    }
}
