//! Exponential back-off.

use std::time::Duration;

/// Delays that start at a minimum and double up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    min: Duration,
    max: Duration,
}

impl Backoff {
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }

    /// The delay that follows `previous`, or the first one.
    #[must_use]
    pub fn after(self, previous: Option<Duration>) -> Duration {
        previous.map_or(self.min, |delay| delay.saturating_mul(2)).min(self.max)
    }

    /// The delay that follows `count` earlier ones.
    #[must_use]
    pub fn nth(self, count: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(count)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let mut previous = None;
        for (count, seconds) in [(0, 1), (1, 2), (2, 4), (3, 5), (u32::MAX, 5)] {
            let delay = backoff.after(previous);
            assert_eq!([delay, backoff.nth(count)], [Duration::from_secs(seconds); 2]);
            previous = Some(delay);
        }
    }
}
