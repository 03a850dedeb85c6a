//! Schedules the comparisons of the members' data, and detects when one is overdue. Pure.

use tokio::time::{Duration, Instant};

/// Comparisons take at most this share of the time: one in 500.
const IDLE_FACTOR: u32 = 500;
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// The first pause after an attempt that missed a running voter. It doubles up to the interval.
const RETRY_MIN: Duration = Duration::from_secs(2);
/// Added to the interval before the lack of a complete comparison becomes a warning.
const GRACE: Duration = Duration::from_secs(10 * 60);

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    /// Every voter was compared, or is known to be divergent.
    Complete,
    /// Only voters that do not run are missing. Their start triggers the next comparison.
    AllRunning,
    Partial,
}

#[derive(Debug)]
pub(super) struct Schedule {
    due: Instant,
    retry: Duration,
    overdue: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { due: now, retry: RETRY_MIN, overdue: now + GRACE }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.overdue
    }

    /// Notes an attempt that ended `now`.
    pub(super) fn attempted(&mut self, coverage: Coverage, took: Duration, now: Instant) {
        let interval = took.saturating_mul(IDLE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
        if coverage == Coverage::Partial {
            self.due = now + self.retry.min(interval);
            self.retry = base::Backoff::new(RETRY_MIN, GRACE).after(Some(self.retry));
            return;
        }
        (self.due, self.retry) = (now + interval, RETRY_MIN);
        if coverage == Coverage::Complete {
            self.overdue = self.due + GRACE;
        }
    }

    /// Makes the next comparison due now, to confirm a result.
    pub(super) fn repeat(&mut self, now: Instant) {
        self.due = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_comparison_is_repeated_less_often() {
        for (took_ms, seconds) in [(5, 60), (2000, 1000), (100_000, 6 * 3600)] {
            let now = Instant::now();
            let mut schedule = Schedule::new(now);
            schedule.attempted(Coverage::Complete, Duration::from_millis(took_ms), now);
            let due = now + Duration::from_secs(seconds);
            assert!(schedule.is_due(due) && !schedule.is_due(due - Duration::from_secs(1)));
            assert!(!schedule.is_overdue(due));
        }
    }

    #[test]
    fn incomplete_comparisons_end_in_a_warning_and_a_complete_one_clears_it() {
        for coverage in [Coverage::Partial, Coverage::AllRunning] {
            let start = Instant::now();
            let mut schedule = Schedule::new(start);
            let mut attempts = 0;
            while !schedule.is_overdue(schedule.due) {
                schedule.attempted(coverage, Duration::ZERO, schedule.due);
                attempts += 1;
                assert!(attempts < 20, "retries back off");
            }
            let now = schedule.due;
            schedule.attempted(Coverage::Complete, Duration::ZERO, now);
            assert!(!schedule.is_overdue(now));
        }
    }
}
