//! Estimates the clock skew between hosts from the timestamps of calls between agents. Safety never
//! depends on a clock (R15), but certificates, maintenance windows, deadlines and event times do.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Skew above this causes a warning, as it does in etcd.
const APART_MAX_MS: i64 = 1000;
/// Older readings are ignored.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The timing of one call. Timestamps are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    /// When the request was sent, by the local clock.
    pub(crate) requested_ms: u64,
    /// The round-trip time. It is monotonic, so a clock step during the call does not affect it.
    pub(crate) took: Duration,
    /// When the request arrived, by the remote clock.
    pub(crate) received_ms: u64,
    /// When the response was sent, by the remote clock.
    pub(crate) answered_ms: u64,
}

impl Reading {
    /// How far the remote clock is ahead of the local one; negative if it is behind. This is the
    /// smallest skew that fits the timestamps for any network delay. `None` if they are
    /// inconsistent.
    pub(crate) fn ahead_ms(&self) -> Option<i64> {
        let signed = |ms: u64| i64::try_from(ms).ok();
        let [requested, received, answered] =
            [self.requested_ms, self.received_ms, self.answered_ms].map(signed);
        let (requested, received, answered) = (requested?, received?, answered?);
        let ended = requested.checked_add(i64::try_from(self.took.as_millis()).ok()?)?;
        // The request arrived after it was sent, and the response was sent before it arrived.
        let (most, least) = (received.checked_sub(requested)?, answered.checked_sub(ended)?);
        // The bounds cross if the remote clock was stepped during the call.
        (least <= most).then(|| if least > 0 { least } else { most.min(0) })
    }
}

/// The newest reading of each host.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    observed: Mutex<BTreeMap<String, (Instant, i64)>>,
}

impl Clocks {
    /// Stores a host's skew. `None` removes the previous value.
    pub(crate) fn note(&self, host: &str, now: Instant, ahead_ms: Option<i64>) {
        let mut observed = self.observed.lock();
        let was_apart = observed.get(host).is_some_and(|(_, ahead)| ahead.abs() > APART_MAX_MS);
        let Some(ahead) = ahead_ms else {
            observed.remove(host);
            return;
        };
        if ahead.abs() > APART_MAX_MS && !was_apart {
            tracing::warn!(host, ahead_ms = ahead, "clock skew between this host and another");
        }
        observed.insert(host.to_owned(), (now, ahead));
    }

    /// How far that host's clock is ahead of this one's, in milliseconds.
    pub(crate) fn ahead_ms(&self, host: &str, now: Instant) -> Option<i64> {
        self.fresh(now).get(host).copied()
    }

    /// One warning for each host whose clock differs from the median. `own` is this host.
    pub(crate) fn warnings(&self, own: &str, now: Instant) -> Vec<String> {
        evaluate(own, self.fresh(now))
    }

    fn fresh(&self, now: Instant) -> BTreeMap<String, i64> {
        let observed = self.observed.lock();
        let fresh =
            observed.iter().filter(|(_, (at, _))| now.saturating_duration_since(*at) <= AGE_MAX);
        fresh.map(|(host, (_, ahead))| (host.clone(), *ahead)).collect()
    }
}

/// The median clock counts as correct. Of two medians, the one closer to the local clock wins.
fn evaluate(own: &str, others: BTreeMap<String, i64>) -> Vec<String> {
    let mut all = others;
    all.insert(own.to_owned(), 0);
    let mut order: Vec<i64> = all.values().copied().collect();
    order.sort_unstable();
    let (low, high) = (order[(order.len() - 1) / 2], order[order.len() / 2]);
    let middle = if low.abs() <= high.abs() { low } else { high };
    let apart = all.iter().map(|(host, ahead)| (host, ahead.saturating_sub(middle)));
    let apart = apart.filter(|(_, ahead)| ahead.abs() > APART_MAX_MS);
    apart
        .map(|(host, ahead)| {
            // The estimate is slightly below the real skew, so round it for display.
            let step = if ahead.unsigned_abs() < 10_000 { 100 } else { 1000 };
            let by = (ahead.unsigned_abs() + step / 2) / step * step;
            let by = humantime::format_duration(Duration::from_millis(by));
            let where_to = if ahead > 0 { "ahead of" } else { "behind" };
            format!(
                "the clock of {host} is {by} {where_to} the other hosts. This affects \
                 certificates, maintenance windows and event times; synchronize it with NTP"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(requested_ms: u64, took_ms: u64, received_ms: u64, answered_ms: u64) -> Option<i64> {
        let took = Duration::from_millis(took_ms);
        Reading { requested_ms, took, received_ms, answered_ms }.ahead_ms()
    }

    #[test]
    fn network_delay_is_not_counted_as_skew() {
        assert_eq!(reading(100_000, 20, 100_010, 100_015), Some(0));
        assert_eq!(
            reading(100_000, 6000, 100_010, 105_900),
            Some(0),
            "a slow observation is not skew"
        );
        assert_eq!(reading(100_000, 6000, 105_000, 105_010), Some(0), "a slow request is not skew");
        assert_eq!(reading(100_000, 20, 105_010, 105_015), Some(4995));
        assert_eq!(reading(100_000, 20, 95_010, 95_015), Some(-4990));
        assert_eq!(reading(100_000, 20, 105_000, 205_000), None, "it was set meanwhile");
        assert_eq!(reading(u64::MAX, 20, 1, 1), None);
    }

    fn evaluated(others: &[(&str, i64)]) -> Vec<String> {
        let others = others.iter().map(|(host, ahead)| ((*host).to_owned(), *ahead)).collect();
        evaluate("a", others)
    }

    #[test]
    fn the_clock_that_differs_from_most_is_named() {
        assert!(evaluated(&[]).is_empty());
        assert!(evaluated(&[("b", 1000), ("c", -1000)]).is_empty(), "one second is not reported");
        let one = evaluated(&[("b", 5040), ("c", 10)]);
        assert_eq!(one.len(), 1);
        assert!(one[0].contains("the clock of b is 5s ahead of the other hosts"), "{one:?}");
        let own = evaluated(&[("b", 7000), ("c", 7100)]);
        assert_eq!(own.len(), 1);
        assert!(own[0].contains("the clock of a is 7s behind"), "{own:?}");
        let of_two = evaluated(&[("b", -3_599_990)]);
        assert!(of_two.len() == 1 && of_two[0].contains("of b is 1h behind"), "{of_two:?}");
    }

    #[test]
    fn old_readings_expire() {
        let (clocks, now) = (Clocks::default(), base::Clock::now(&base::SystemClock));
        clocks.note("b", now, Some(9000));
        assert_eq!(clocks.ahead_ms("b", now + AGE_MAX), Some(9000));
        assert_eq!(clocks.warnings("a", now).len(), 1);
        assert!(clocks.warnings("a", now + AGE_MAX + Duration::from_millis(1)).is_empty());
        clocks.note("b", now, None);
        assert_eq!(clocks.ahead_ms("b", now), None);
    }
}
