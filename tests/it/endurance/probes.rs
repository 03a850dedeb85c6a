//! Reads resource use from `/proc`, directories and metrics pages.

use std::{fs, io, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use super::series::Resource;
use crate::harness::{http, netns};

pub(super) const AGENT_METRICS_PORT: u16 = 2377;
pub(super) const NODE_METRICS_PORT: u16 = 2381;
/// `USER_HZ` is 100 on every architecture that the product supports.
const TICK: Duration = Duration::from_millis(10);

pub(super) type Readings = Vec<(Resource, u64)>;

/// Everything that `/proc` reports about a process, except CPU time.
///
/// # Errors
/// If the process has exited.
pub(super) fn process(pid: u32) -> Result<Readings> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let targets: Vec<_> = descriptors.filter_map(|it| fs::read_link(it.path()).ok()).collect();
    let sockets = targets.iter().filter(|it| it.to_string_lossy().starts_with("socket:"));
    let threads: Vec<_> = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().collect();
    let children =
        threads.iter().filter_map(|it| fs::read_to_string(it.path().join("children")).ok());
    let children: usize = children.map(|pids| pids.split_whitespace().count()).sum();
    Ok(vec![
        (Resource::Connections, sockets.count().try_into()?),
        (Resource::Descriptors, targets.len().try_into()?),
        (Resource::Threads, threads.len().try_into()?),
        (Resource::Children, children.try_into()?),
        (Resource::Memory, status_field(pid, "RssAnon:")? + status_field(pid, "VmSwap:")?),
    ])
}

/// A number from `/proc/PID/status`.
///
/// # Errors
/// If the process has exited.
pub(super) fn status_field(pid: u32, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("process {pid} has no {name}"))?.parse()?)
}

/// User and system time since the process started.
///
/// # Errors
/// If the process has exited.
pub(super) fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, after_name) = stat.rsplit_once(')').context("no process name")?;
    let times = after_name.split_whitespace().skip(11).take(2);
    Ok(TICK * times.map(str::parse::<u32>).sum::<Result<u32, _>>()?)
}

/// The number and total size of the files below a directory. etcd's WAL segments count as empty: filling one takes longer
/// than the test runs, so their number is the only sign of a leak.
///
/// # Errors
/// If the directory cannot be read. Entries that are deleted during the walk are skipped.
pub(super) fn directory(path: &Path) -> Result<Readings> {
    let sizes = file_sizes(path)?;
    let kibibytes = sizes.iter().sum::<u64>() / 1024;
    Ok(vec![(Resource::Files, sizes.len().try_into()?), (Resource::Disk, kibibytes)])
}

fn file_sizes(directory: &Path) -> io::Result<Vec<u64>> {
    let mut sizes = Vec::new();
    for entry in fs::read_dir(directory)?.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            sizes.extend(file_sizes(&entry.path()).unwrap_or_default());
        } else if directory.ends_with("member/wal") {
            sizes.push(0);
        } else {
            sizes.push(metadata.len());
        }
    }
    Ok(sizes)
}

/// The resources that only a node itself can count.
///
/// # Errors
/// If it does not answer, or a metric is missing.
pub(super) fn node(host: u8) -> Result<Readings> {
    let page = Metrics::scrape(host, NODE_METRICS_PORT)?;
    let started = page.sum("grpc_server_started_total")?;
    let mut readings = vec![
        (Resource::Watchers, page.sum("etcd_debugging_mvcc_watcher_total")?),
        (Resource::WatchStreams, page.sum("etcd_debugging_mvcc_watch_stream_total")?),
        (Resource::OpenCalls, started.saturating_sub(page.sum("grpc_server_handled_total")?)),
    ];
    let of_stock_etcd = [
        (Resource::ReadTransactions, "etcd_mvcc_db_open_read_transactions"),
        (Resource::Goroutines, "go_goroutines"),
    ];
    for (resource, metric) in of_stock_etcd {
        readings.extend(page.sum(metric).map(|count| (resource, count)));
    }
    Ok(readings)
}

/// A page in the Prometheus text format.
#[derive(Debug)]
pub(super) struct Metrics(String);

impl Metrics {
    /// Fetches the page. The calling thread must be on the hosts' network.
    ///
    /// # Errors
    /// If the server does not return it.
    pub(super) fn scrape(host: u8, port: u16) -> Result<Self> {
        let url = format!("http://{}:{port}", netns::address(host));
        let answer = http::request("GET", &url, "/metrics").with_context(|| url.clone())?;
        ensure!(answer.code == 200, "{url}: {answer:?}");
        Ok(Self(answer.body))
    }

    /// The sum of a metric over all its labels, rounded.
    ///
    /// # Errors
    /// If the page does not have the metric.
    pub(super) fn sum(&self, name: &str) -> Result<u64> {
        let lines = self.0.lines().filter_map(|line| line.strip_prefix(name));
        let values = lines
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        let sum = values.reduce(|sum, value| sum + value);
        let sum = sum.with_context(|| format!("the metric {name} is missing"))?;
        format!("{sum:.0}").parse().with_context(|| format!("{name} is {sum}"))
    }
}
