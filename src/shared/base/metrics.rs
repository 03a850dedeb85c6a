//! Lock-free counters, gauges and histograms, and a writer for Prometheus' text format.

mod page;

use std::{
    sync::atomic::{AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

pub use self::page::Page;

/// A monotonic count that any thread may increase and read.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Increments the gauge until the returned guard is dropped.
    #[must_use]
    pub fn hold(&self) -> GaugeHold<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        GaugeHold(self)
    }

    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Decrements a [`Gauge`] when dropped.
#[derive(Debug)]
pub struct GaugeHold<'a>(&'a Gauge);

impl Drop for GaugeHold<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A histogram of durations. It has `N` buckets, each with twice the previous upper bound, and an
/// overflow bucket.
#[derive(Debug)]
pub struct Histogram<const N: usize> {
    first_bound: Duration,
    buckets: [AtomicU64; N],
    above: AtomicU64,
    sum_micros: AtomicU64,
}

/// A histogram's values at one moment, in Prometheus' cumulative form.
#[derive(Debug, Clone, PartialEq)]
pub struct HistogramReading {
    /// Upper bounds in seconds with the count of observations at or below each.
    pub buckets: Vec<(f64, u64)>,
    /// The total number of observations.
    pub count: u64,
    /// The sum of all observations.
    pub sum_seconds: f64,
}

impl<const N: usize> Histogram<N> {
    /// Creates an empty histogram whose lowest bucket ends at `first_bound`.
    #[must_use]
    pub fn new(first_bound: Duration) -> Self {
        Self {
            first_bound,
            buckets: [const { AtomicU64::new(0) }; N],
            above: AtomicU64::new(0),
            sum_micros: AtomicU64::new(0),
        }
    }

    pub fn observe(&self, duration: Duration) {
        let mut bound = self.first_bound;
        let mut slot = &self.above;
        for bucket in &self.buckets {
            if duration <= bound {
                slot = bucket;
                break;
            }
            bound = bound.saturating_mul(2);
        }
        slot.fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    #[must_use]
    pub fn read(&self) -> HistogramReading {
        let mut bound = self.first_bound;
        let mut below = 0;
        let mut buckets = Vec::with_capacity(N);
        for bucket in &self.buckets {
            below += bucket.load(Ordering::Relaxed);
            buckets.push((seconds(bound), below));
            bound = bound.saturating_mul(2);
        }
        let sum = Duration::from_micros(self.sum_micros.load(Ordering::Relaxed));
        let count = below + self.above.load(Ordering::Relaxed);
        HistogramReading { buckets, count, sum_seconds: sum.as_secs_f64() }
    }
}

/// Converts a bound to seconds so that it prints as 1.6384 rather than 1.6383999999999999.
fn seconds(bound: Duration) -> f64 {
    let micros = u32::try_from(bound.as_micros());
    micros.map_or_else(|_| bound.as_secs_f64(), |micros| f64::from(micros) / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_counts_each_duration_at_or_below_its_bounds() {
        let histogram = Histogram::<16>::new(Duration::from_micros(100));
        for micros in [50, 100, 101, 3_276_800, 9_000_000] {
            histogram.observe(Duration::from_micros(micros));
        }
        let reading = histogram.read();
        assert_eq!(reading.count, 5);
        assert_eq!(reading.buckets[0], (0.0001, 2));
        assert_eq!(reading.buckets[1], (0.0002, 3));
        assert_eq!(reading.buckets[15], (3.2768, 4));
        assert!((reading.sum_seconds - 12.277_051).abs() < 1e-9);
    }

    #[test]
    fn a_held_gauge_falls_back_when_released() {
        let gauge = Gauge::default();
        let hold = gauge.hold();
        assert_eq!(gauge.get(), 1);
        drop(hold);
        assert_eq!(gauge.get(), 0);
    }
}
