//! Recent samples of each node's load, for `top` and `dashboard`. An agent keeps the samples of its
//! own nodes in memory, so they are lost when it restarts.

use std::{collections::BTreeMap, time::Duration};

use host::Counters;
use serde::{Deserialize, Serialize};

/// The time between samples. All hosts sample at multiples of it, so that their indexes can be compared.
pub const INTERVAL_MS: u64 = 10_000;
/// How long a sample is kept: six hours, or 2,160 samples per node.
pub const KEPT_MS: u64 = 6 * 3_600_000;

/// The samples of several nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub interval_ms: u64,
    /// The samples of each node, oldest first. There are none for the times when it did not answer.
    pub nodes: BTreeMap<String, Vec<Sample>>,
}

/// The load of one node at one time. Unknown values are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The time on the node's host, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Calls to the KV service per second since the previous sample, including the agent's health checks.
    pub requests_per_s: Option<f64>,
    /// The mean duration of the WAL syncs since the previous sample; `None` if there were none.
    pub fsync_ms: Option<f64>,
    pub db_bytes: Option<u64>,
    /// 0 if the database is unlimited.
    pub quota_bytes: Option<u64>,
    /// The commit index.
    pub committed: Option<u64>,
    /// The applied index.
    pub applied: Option<u64>,
    /// The highest commit index of any node at this time, minus this node's applied index.
    pub lag: Option<u64>,
}

impl Default for History {
    fn default() -> Self {
        Self { interval_ms: INTERVAL_MS, nodes: BTreeMap::new() }
    }
}

impl History {
    /// Adds the samples of `other`, which replace those of the same node and time.
    pub fn merge(&mut self, other: Self) {
        for (node, samples) in other.nodes {
            let kept = self.nodes.entry(node).or_default();
            for sample in samples {
                match kept.binary_search_by_key(&sample.at_ms, |it| it.at_ms) {
                    Ok(index) => kept[index] = sample,
                    Err(index) => kept.insert(index, sample),
                }
            }
        }
    }

    /// Keeps only the samples from [`KEPT_MS`] before `now_ms` to `now_ms`. Later ones exist after
    /// the clock was set back.
    pub fn trim(&mut self, now_ms: u64) {
        self.nodes.retain(|_, samples| {
            samples.retain(|it| now_ms.checked_sub(it.at_ms).is_some_and(|age| age < KEPT_MS));
            !samples.is_empty()
        });
    }

    /// A copy of the samples taken at or after `first_ms`.
    #[must_use]
    pub fn since(&self, first_ms: u64) -> Self {
        let nodes = self.nodes.iter().map(|(node, samples)| {
            let first = samples.partition_point(|it| it.at_ms < first_ms);
            (node.clone(), samples[first..].to_vec())
        });
        Self { interval_ms: self.interval_ms, nodes: nodes.collect() }
    }

    /// Computes each sample's lag from the samples of the same time.
    pub(crate) fn compute_lag(&mut self) {
        let mut highest = BTreeMap::new();
        for sample in self.nodes.values().flatten() {
            let index: &mut Option<u64> = highest.entry(sample.at_ms).or_default();
            *index = sample.committed.max(*index);
        }
        for sample in self.nodes.values_mut().flatten() {
            let indexes = highest[&sample.at_ms].zip(sample.applied);
            sample.lag = indexes.map(|(committed, applied)| committed.saturating_sub(applied));
        }
    }
}

impl Sample {
    /// `previous` holds the preceding scrape of the same process, and the time since then.
    pub(crate) fn new(at_ms: u64, now: &Counters, previous: Option<(Counters, Duration)>) -> Self {
        let rate = |(before, elapsed): (Counters, Duration)| {
            let rate = (now.requests? - before.requests?) / elapsed.as_secs_f64();
            (rate.is_finite() && rate >= 0.0).then_some(rate)
        };
        let fsync = previous.and_then(|(before, _)| now.fsync_since(&before));
        Self {
            at_ms,
            requests_per_s: previous.and_then(rate).map(round),
            fsync_ms: fsync.map(|mean| round(mean.as_secs_f64() * 1000.0)),
            db_bytes: now.db_bytes,
            quota_bytes: now.quota_bytes,
            committed: now.committed,
            applied: now.applied,
            lag: None,
        }
    }
}

/// Rounds to three decimals, which keeps the JSON short.
fn round(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(node: &str, at_ms: u64, index: u64) -> History {
        let sample =
            Sample { at_ms, committed: Some(index), applied: Some(index), ..Sample::default() };
        History { nodes: BTreeMap::from([(node.to_owned(), vec![sample])]), ..History::default() }
    }

    fn scrape(puts: u32, syncs: u32) -> Counters {
        Counters::parse(&format!(
            "grpc_server_started_total{{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\"}} {puts}\n\
             grpc_server_started_total{{grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\"}} {puts}\n\
             grpc_server_started_total{{grpc_method=\"Status\",grpc_service=\"etcdserverpb.Maintenance\"}} {puts}\n\
             etcd_disk_wal_fsync_duration_seconds_sum {}\n\
             etcd_disk_wal_fsync_duration_seconds_count {syncs}\n\
             etcd_server_quota_backend_bytes 2.147483648e+09\n",
            f64::from(syncs) * 0.0025
        ))
    }

    #[test]
    fn rates_come_from_two_scrapes_and_a_counter_reset_gives_none() {
        let after = |before| Some((before, Duration::from_secs(10)));
        let sample = Sample::new(0, &scrape(600, 50), after(scrape(100, 10)));
        assert_eq!((sample.requests_per_s, sample.fsync_ms), (Some(100.0), Some(2.5)));
        assert_eq!((sample.quota_bytes, sample.db_bytes), (Some(2 << 30), None));
        for previous in [None, after(scrape(700, 60))] {
            let sample = Sample::new(0, &scrape(600, 50), previous);
            assert_eq!((sample.requests_per_s, sample.fsync_ms), (None, None));
        }
    }

    #[test]
    fn the_history_is_bounded_and_forgets_removed_nodes() {
        let mut history = one("removed", 0, 1);
        for at_ms in (0..KEPT_MS + 100 * INTERVAL_MS).step_by(10_000) {
            history.merge(one("n1", at_ms, 1));
            history.trim(at_ms);
        }
        assert_eq!(history.nodes.keys().collect::<Vec<_>>(), ["n1"]);
        assert_eq!(history.nodes["n1"].len(), 2160);
        history.trim(0);
        assert!(history.nodes.is_empty(), "the clock was set back");
    }

    #[test]
    fn lag_compares_samples_of_the_same_time() {
        let mut history = one("n1", 20, 500);
        for more in [one("n1", 10, 100), one("n2", 10, 1), one("n2", 10, 70)] {
            history.merge(more);
        }
        history.compute_lag();
        let lags = |node: &str| history.nodes[node].iter().map(|it| it.lag).collect::<Vec<_>>();
        assert_eq!((lags("n1"), lags("n2")), (vec![Some(0), Some(0)], vec![Some(30)]));
        assert_eq!(history.since(20).nodes["n1"].len(), 1);
    }
}
