//! Tells a lasting shortage of disk space from a brief one.

use std::{collections::VecDeque, time::Duration};

/// Space that other files take counts only after this long.
const LASTING: Duration = Duration::from_secs(120);

/// The recent sizes of the space that other files leave to the backups, with their times.
#[derive(Debug, Default)]
pub struct LastingSpace(VecDeque<(Duration, u64)>);

impl LastingSpace {
    /// Returns the space that would be free if recent files of others disappeared again. Growth of
    /// the backups, which take `own` bytes, counts at once. `desired` is assumed to have been free
    /// until the first observation. `now` is a monotonic time.
    pub fn observe(&mut self, now: Duration, free: u64, own: u64, desired: u64) -> u64 {
        if self.0.is_empty() {
            self.0.push_back((now, desired.saturating_add(own)));
        }
        self.0.push_back((now, free.saturating_add(own)));
        // Each observation may have held until the next one.
        while self.0.get(1).is_some_and(|(at, _)| *at + LASTING <= now) {
            self.0.pop_front();
        }
        self.0.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0).saturating_sub(own)
    }
}
