//! An ordered set of lease deadlines.

use std::{
    collections::{BTreeSet, HashMap},
    time::Instant,
};

/// Holds at most one deadline per lease.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    times: HashMap<i64, Instant>,
    order: BTreeSet<(Instant, i64)>,
}

impl Schedule {
    /// Sets or replaces a lease's deadline.
    pub(super) fn set(&mut self, id: i64, time: Instant) {
        if let Some(before) = self.times.insert(id, time) {
            self.order.remove(&(before, id));
        }
        self.order.insert((time, id));
    }

    pub(super) fn remove(&mut self, id: i64) {
        if let Some(time) = self.times.remove(&id) {
            self.order.remove(&(time, id));
        }
    }

    pub(super) fn time_of(&self, id: i64) -> Option<Instant> {
        self.times.get(&id).copied()
    }

    /// Leases whose deadline has passed, earliest first.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = i64> {
        self.order.iter().take_while(move |(time, _)| *time <= now).map(|(_, id)| *id)
    }
}
