//! Tracks a node's database size over the last day and forecasts when it will reach its quota. No
//! I/O.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Minimum interval between retained samples.
const POLL_INTERVAL: Duration = Duration::from_secs(5 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Minimum span of samples for a forecast.
const LEAST: Duration = Duration::from_secs(60 * 60);
/// Forecasts beyond this are not reported.
const FURTHEST: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Database metrics at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Database bytes in use, excluding free pages.
    pub(crate) in_use: u64,
    pub(crate) revision: u64,
    /// The revision of the last compaction; 0 before the first.
    pub(crate) compacted: u64,
}

/// The samples of the last day, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Growth(VecDeque<(Instant, Sample)>);

impl Growth {
    pub(crate) fn note(&mut self, at: Instant, sample: Sample) {
        // The revision went back, as after a restore, so the earlier samples no longer apply.
        if self.0.back().is_some_and(|(_, last)| sample.revision < last.revision) {
            self.0.clear();
        }
        if self.0.back().is_none_or(|(last, _)| at.duration_since(*last) >= POLL_INTERVAL) {
            self.0.push_back((at, sample));
        }
        // Keep one sample that is at least a day old, so that a full day is covered.
        while self.0.get(1).is_some_and(|(second, _)| at.duration_since(*second) >= DAY) {
            self.0.pop_front();
        }
    }

    /// The time until `quota` bytes are in use, by a least-squares fit.
    pub(crate) fn reaches(&self, quota: u64) -> Option<Duration> {
        let ((first, _), (last, newest)) = self.0.front().zip(self.0.back())?;
        if last.duration_since(*first) < LEAST {
            return None;
        }
        let points: Vec<(f64, f64)> = self
            .0
            .iter()
            .map(|(at, sample)| (at.duration_since(*first).as_secs_f64(), sample.in_use as f64))
            .collect();
        let count = points.len() as f64;
        let (sum_x, sum_y) = points.iter().fold((0.0, 0.0), |(x, y), it| (x + it.0, y + it.1));
        let (mean_x, mean_y) = (sum_x / count, sum_y / count);
        let (mut covariance, mut variance) = (0.0, 0.0);
        for (x, y) in points {
            covariance += (x - mean_x) * (y - mean_y);
            variance += (x - mean_x) * (x - mean_x);
        }
        let seconds = quota.saturating_sub(newest.in_use) as f64 / (covariance / variance);
        let left = Duration::try_from_secs_f64(seconds).ok()?;
        (left <= FURTHEST).then_some(left)
    }

    /// The number of retained revisions, if there have been writes but no compaction for a day.
    pub(crate) fn uncompacted(&self) -> Option<u64> {
        let ((first, oldest), (last, newest)) = self.0.front().zip(self.0.back())?;
        let is_idle = last.duration_since(*first) >= DAY - POLL_INTERVAL
            && oldest.compacted == newest.compacted
            && oldest.revision < newest.revision;
        is_idle.then(|| newest.revision.saturating_sub(newest.compacted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Takes a sample every five minutes for `hours` hours.
    fn grown(hours: u32, sample: impl Fn(u32) -> Sample) -> Growth {
        let (started, mut growth) = (Instant::now(), Growth::default());
        for observe in 0..=hours * 12 {
            growth.note(started + POLL_INTERVAL * observe, sample(observe));
        }
        growth
    }

    #[test]
    fn steady_growth_yields_a_forecast() {
        // 12 MB an hour.
        let growing = |observe: u32| Sample {
            in_use: u64::from(observe) * 1_000_000,
            revision: u64::from(observe),
            compacted: 0,
        };
        assert_eq!(grown(0, growing).reaches(1 << 30), None, "one sample shows no growth");
        let left = grown(10, growing).reaches(240_000_000).unwrap();
        assert!(left.abs_diff(HOUR * 10) < Duration::from_secs(1), "{left:?}");
        assert_eq!(grown(10, growing).reaches(1 << 40), None, "too far ahead");
        let full = grown(10, growing).reaches(1_000_000);
        assert_eq!(full, Some(Duration::ZERO), "it is full already");
        let steady = |observe: u32| Sample { in_use: 5_000_000, ..growing(observe) };
        assert_eq!(grown(10, steady).reaches(6_000_000), None);
        // A compaction every other hour.
        let sawtooth = |observe: u32| Sample {
            in_use: 9_000_000 + u64::from(observe % 24) * 10_000,
            ..steady(observe)
        };
        assert_eq!(grown(24, sawtooth).reaches(100_000_000), None);
    }

    #[test]
    fn a_day_without_compaction_is_noticed() {
        let kept =
            |observe: u32| Sample { in_use: 1, revision: 100 + u64::from(observe), compacted: 40 };
        assert_eq!(grown(20, kept).uncompacted(), None);
        assert_eq!(grown(30, kept).uncompacted(), Some(100 + 360 - 40));
        let compacted =
            |observe: u32| Sample { compacted: u64::from(observe / 144), ..kept(observe) };
        assert_eq!(grown(30, compacted).uncompacted(), None, "twice a day is enough");
        let idle = |observe: u32| Sample { revision: 100, ..kept(observe) };
        assert_eq!(grown(30, idle).uncompacted(), None, "nothing is written either");
        let mut restored = grown(30, kept);
        restored.note(Instant::now() + HOUR * 40, Sample { in_use: 1, revision: 2, compacted: 0 });
        assert_eq!(restored.uncompacted(), None);
    }
}
