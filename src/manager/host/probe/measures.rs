//! Scrapes a node's `/metrics` for its WAL sync latency, its quota and its database growth.

use std::{io, time::Duration};

use base::versions::Release;
use spec::Launch;
use supervise::NodeState;
use tls::ClientTls;
use tokio::{sync::watch, time::Instant};

use crate::{
    host::Host,
    member_client::{self, client_url, cluster::page_tls_of},
    probe::growth::{Growth, Sample},
};

/// Scrape interval: long enough for an idle node to sync a few times.
const INTERVAL: Duration = Duration::from_secs(20);
/// The interval while the node is not responding.
const INTERVAL_STARTING: Duration = Duration::from_secs(1);
/// The interval while the disk is slow, to distinguish a lasting problem from a spike sooner.
const INTERVAL_SLOW: Duration = Duration::from_secs(5);
/// A mean sync time above this delays heartbeats and every write.
pub const SLOW_FSYNC: Duration = Duration::from_millis(100);
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Values derived from the latest scrapes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Measures {
    /// Mean duration of the WAL syncs since the previous scrape.
    pub(crate) fsync: Option<Duration>,
    /// The database quota in bytes; 0 if unlimited, `None` if unknown.
    pub(crate) quota: Option<u64>,
    /// Forecast time until the quota is reached.
    pub(crate) full_in: Option<Duration>,
    /// Retained revisions, if there has been no compaction for a day.
    pub(crate) uncompacted: Option<u64>,
    /// The revision of the last compaction.
    pub(crate) compacted: Option<u64>,
}

/// Total duration and number of WAL syncs since the node started.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Total {
    seconds: f64,
    count: f64,
}

/// One scrape of a node's load. A field is `None` if the node does not export its metric.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Counters {
    /// Calls to the KV service since the node started.
    pub requests: Option<f64>,
    pub db_bytes: Option<u64>,
    pub quota_bytes: Option<u64>,
    /// The commit index.
    pub committed: Option<u64>,
    /// The applied index.
    pub applied: Option<u64>,
    /// The revision of the last compaction; 0 if there was none.
    pub compacted: Option<u64>,
    syncs: Option<Total>,
}

impl Counters {
    /// Parses a page in Prometheus's text format. It picks a few lines, whereas a library would parse
    /// thousands of samples at each scrape.
    pub fn parse(page: &str) -> Self {
        let calls = page.lines().filter(|line| {
            line.starts_with("grpc_server_started_total{")
                && line.contains("grpc_service=\"etcdserverpb.KV\"")
        });
        let calls = calls.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        Self {
            requests: calls.reduce(|sum, count| sum + count),
            db_bytes: whole(page, "etcd_mvcc_db_total_size_in_bytes "),
            quota_bytes: whole(page, "etcd_server_quota_backend_bytes "),
            committed: whole(page, "etcd_server_proposals_committed_total "),
            applied: whole(page, "etcd_server_proposals_applied_total "),
            compacted: whole(page, "etcd_debugging_mvcc_compact_revision "),
            syncs: total_of(page),
        }
    }

    /// The mean duration of all WAL syncs of this process.
    pub fn fsync_since_start(&self) -> Option<Duration> {
        mean_since(Some(Total { seconds: 0.0, count: 0.0 }), self.syncs)
    }

    /// The mean duration of the WAL syncs since `earlier`; `None` if there were none.
    pub fn fsync_since(&self, earlier: &Self) -> Option<Duration> {
        mean_since(earlier.syncs, self.syncs)
    }
}

/// Scrapes a node of this host once. `None` if it does not answer within `limit`.
pub async fn read_metrics(launch: &Launch, limit: Duration) -> Option<String> {
    tokio::time::timeout(limit, page(launch)).await.ok()?.ok()
}

/// Like [`read_metrics`], for the node's load.
pub async fn read_counters(launch: &Launch, limit: Duration) -> Option<Counters> {
    let page = read_metrics(launch, limit).await?;
    Some(Counters::parse(&page)).filter(|counters| *counters != Counters::default())
}

/// Spawns the task that scrapes the node periodically and after each start. It exits when all
/// receivers are dropped.
pub(crate) fn begin(mut node: watch::Receiver<NodeState>) -> watch::Receiver<Measures> {
    let (publish, measures) = watch::channel(Measures::default());
    tokio::spawn(async move {
        let (mut last, mut observed, mut growth) = (None, None, Growth::default());
        while !publish.is_closed() {
            let run = node.borrow_and_update().phase.running().cloned();
            let number = run.as_ref().map(|run| run.run);
            if std::mem::replace(&mut observed, number) != number {
                // The new run may have a different quota.
                publish.send_replace(Measures::default());
            }
            let page = match run {
                Some(run) => tokio::time::timeout(ANSWER_MAX, page(&run.launch)).await.ok(),
                None => None,
            };
            let page = page.and_then(Result::ok).unwrap_or_default();
            let total = total_of(&page);
            if let Some(sample) = sample_of(&page) {
                growth.note(Instant::now(), sample);
            }
            // Keep the last known quota if a scrape fails.
            let quota = whole(&page, "etcd_server_quota_backend_bytes ");
            let quota = quota.or(publish.borrow().quota);
            publish.send_replace(Measures {
                fsync: mean_since(last, total),
                quota,
                full_in: quota.filter(|quota| *quota > 0).and_then(|it| growth.reaches(it)),
                uncompacted: growth.uncompacted(),
                compacted: sample_of(&page).map(|sample| sample.compacted),
            });
            last = total;
            let pause = match publish.borrow().fsync {
                _ if page.is_empty() => INTERVAL_STARTING,
                Some(mean) if mean > SLOW_FSYNC => INTERVAL_SLOW,
                _ => INTERVAL,
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                changed = node.changed() => if changed.is_err() { return },
                () = publish.closed() => {}
            }
        }
    });
    measures
}

fn mean_since(last: Option<Total>, now: Option<Total>) -> Option<Duration> {
    let (last, now) = last.zip(now)?;
    let (seconds, count) = (now.seconds - last.seconds, now.count - last.count);
    // The counters reset when the node restarts.
    let is_mean = count >= 1.0 && seconds >= 0.0;
    is_mean.then(|| Duration::try_from_secs_f64(seconds / count).ok())?
}

fn total_of(page: &str) -> Option<Total> {
    Some(Total {
        seconds: value(page, "etcd_disk_wal_fsync_duration_seconds_sum ")?,
        count: value(page, "etcd_disk_wal_fsync_duration_seconds_count ")?,
    })
}

fn sample_of(page: &str) -> Option<Sample> {
    Some(Sample {
        in_use: whole(page, "etcd_mvcc_db_total_size_in_use_in_bytes ")?,
        revision: whole(page, "etcd_debugging_mvcc_current_revision ")?,
        compacted: whole(page, "etcd_debugging_mvcc_compact_revision ")?,
    })
}

/// Parses a metric's value. `name` includes the trailing space.
fn value(page: &str, name: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// Parses an integer metric, which Go may format as `2.147483648e+09`.
fn whole(page: &str, name: &str) -> Option<u64> {
    let found = value(page, name)?.max(0.0);
    format!("{found:.0}").parse().ok()
}

/// Reads the revision of users and roles from the metrics of a node on any host. etcd 3.4 has no API call for it.
///
/// # Errors
/// The metrics cannot be read, or lack the revision (before etcd 3.4.8).
pub async fn auth_revision_metric(host: &Host, launch: &Launch) -> io::Result<u64> {
    let url = member_client::advertised_url(launch).ok_or(io::ErrorKind::Unsupported)?;
    let tls = page_tls_of(host, launch).map_err(io::Error::other)?;
    let page = tokio::time::timeout(ANSWER_MAX, page_at(&url, tls)).await??;
    whole(&page, "etcd_debugging_auth_revision ").ok_or_else(|| {
        io::Error::other(format!("{url}/metrics lacks etcd_debugging_auth_revision"))
    })
}

/// Reads the cluster version from a node on any host.
pub async fn cluster_release(host: &Host, launch: &Launch) -> Option<Release> {
    if let Some(machine) = host.machine.get() {
        return machine.cluster_release();
    }
    let tls = page_tls_of(host, launch).ok()?;
    client::cluster_release(&member_client::advertised_url(launch)?, tls.as_ref()).await
}

async fn page(launch: &Launch) -> io::Result<String> {
    let url = client_url(launch).ok_or(io::ErrorKind::Unsupported)?;
    page_at(&url, member_client::page_tls(launch).map_err(io::Error::other)?).await
}

async fn page_at(url: &str, tls: Option<ClientTls>) -> io::Result<String> {
    Ok(client::page(url, "/metrics", tls.as_ref()).await?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_parsed_in_gos_number_format() {
        let page = "etcd_server_quota_backend_bytes 2.147483648e+09\n\
            etcd_mvcc_db_total_size_in_use_in_bytes 81920\n\
            etcd_debugging_mvcc_current_revision 12\netcd_debugging_mvcc_compact_revision -1\n";
        assert_eq!(whole(page, "etcd_server_quota_backend_bytes "), Some(2 << 30));
        let sample = Sample { in_use: 81_920, revision: 12, compacted: 0 };
        assert_eq!(sample_of(page), Some(sample));
        assert_eq!(sample_of(""), None);
    }

    fn reported(seconds: f64, count: f64) -> Option<Total> {
        total_of(&format!(
            "# TYPE etcd_disk_wal_fsync_duration_seconds histogram\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"+Inf\"}} {count}\n\
             etcd_disk_wal_fsync_duration_seconds_sum {seconds}\n\
             etcd_disk_wal_fsync_duration_seconds_count {count}\n"
        ))
    }

    #[test]
    fn the_mean_is_that_of_the_newest_syncs() {
        assert_eq!(
            mean_since(None, reported(100.0, 10.0)),
            None,
            "the first sample covers the whole uptime"
        );
        let mean = mean_since(reported(100.0, 10.0), reported(101.0, 30.0));
        assert_eq!(mean, Some(Duration::from_millis(50)));
        assert_eq!(mean_since(reported(101.0, 30.0), reported(101.0, 30.0)), None, "none since");
        assert_eq!(
            mean_since(reported(101.0, 30.0), reported(0.5, 2.0)),
            None,
            "the node was restarted"
        );
        assert_eq!(mean_since(reported(101.0, 30.0), None), None);
        assert_eq!(total_of("etcd_other 1\n"), None);
    }
}
