//! The cluster of the endurance test: its configuration, its processes, and the evidence that it works.

use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    probes::{self, AGENT_METRICS_PORT, Metrics, NODE_METRICS_PORT},
    sampler::{Source, Sources},
};
use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile, joined},
    netns,
    oracle::Kind,
    s3::S3,
};

/// The limit of every wait. It is generous because other tests share the CPU.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(90);

/// Every retention limit is low enough to be reached within seconds; otherwise filling up to it would look like a leak.
/// History must outlast a backup even on a busy machine, or a recorder with a gap could never resume from one.
const SPEC: &str = r#"
[defaults.flags]
auto-compaction-retention = "15s"
snapshot-count = 100
snapshot-catchup-entries = 100
max-snapshots = 2
max-wals = 2
auth-token-ttl = 10

[supervise]
restart-window = "30s"

[log]
max-bytes = 65536
keep = 1

[space]
defrag-percent = 10
defrag-bytes = 65536
ballast = 1048576

[backup]
to = ["/var/backups/etcd", "s3://one"]
every = "6s"
keep-deltas = "6s"
keep-last = 2
keep-hourly = 0
keep-daily = 0
keep-weekly = 0
keep-monthly = 0
"#;

/// Counters and timestamps that only increase while the cluster does its work, by description.
pub(super) type Progress = BTreeMap<String, u64>;

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) hosts: Hosts,
    s3: S3,
    /// The only host whose agent and node are restarted. It has the first leader agent, so that the first restart moves the
    /// leader's work to an agent that runs throughout.
    pub(super) restarted: u8,
}

impl Cluster {
    /// Forms a cluster with the production profile.
    ///
    /// # Errors
    /// If that fails.
    pub(super) fn start(server: Kind) -> Result<Self> {
        let hosts = Hosts::before_apply(Profile { settings: SPEC, ..Profile::of(server) })?;
        let s3 = joined(hosts.network.on(OPERATOR, || S3::start(&netns::address(OPERATOR))))?;
        let credentials = hosts.install_secret(s3.credentials())?;
        hosts.set(&format!("[backup]\ncredentials-file = '{credentials}'"))?;
        hosts.form()?;
        let restarted = hosts.leader()?;
        Ok(Self { hosts, s3, restarted })
    }

    /// The hosts whose processes run throughout.
    pub(super) fn stable_hosts(&self) -> impl Iterator<Item = u8> {
        self.hosts.numbers.iter().copied().filter(|host| *host != self.restarted)
    }

    /// Whether a subject of [`Cluster::sources`] is a process that the test restarts.
    pub(super) fn is_restarted(&self, subject: &str) -> bool {
        ["agent", "shim", "node"].iter().any(|it| subject == format!("{it} {}", self.restarted))
    }

    /// The current processes and the directories.
    ///
    /// # Errors
    /// If an agent does not answer or a node is not running.
    pub(super) fn sources(&self) -> Result<Sources> {
        let mut sources = Sources::new();
        for &host in &self.hosts.numbers {
            let status = self.hosts.status_of(host)?;
            let node = pid(&self.member(&status, host)?["pid"])?;
            let of_host = [
                ("agent", Source::Process(pid(&status["agent"]["pid"])?)),
                ("shim", Source::Process(probes::status_field(node, "PPid:")?.try_into()?)),
                ("node", Source::Node { pid: node, host }),
                ("data dir", Source::Directory(self.hosts.data_dir(host))),
                ("node logs", Source::Directory(self.log_dir(host))),
                ("backups", Source::Directory(self.hosts.backup_dir(host))),
                ("state dir", Source::Directory(self.hosts.state_dir(host))),
                ("records", Source::Directory(self.hosts.records_dir(host))),
            ];
            sources.extend(of_host.map(|(name, source)| (format!("{name} {host}"), source)));
        }
        sources.insert("S3 bucket".to_owned(), Source::Bucket(self.s3.endpoint.clone()));
        Ok(sources)
    }

    /// Reads the progress of the background work from the metrics and from the S3 server's log.
    ///
    /// # Errors
    /// If an agent or a node does not answer.
    pub(super) fn progress(&self) -> Result<Progress> {
        let (all, stable) = (self.hosts.numbers.clone(), self.stable_hosts().collect::<Vec<_>>());
        let mut progress = joined(self.hosts.network.on(OPERATOR, move || scrape(&all, &stable)))?;
        let calls = self.s3.calls()?;
        for (what, part) in [("verified backups", ".verified.json"), ("deltas", ".delta.")] {
            let puts = calls.lines().filter(|call| call.starts_with("put") && call.contains(part));
            progress.insert(format!("uploads of {what}"), puts.count().try_into()?);
        }
        Ok(progress)
    }

    /// A host's node in the output of `status`.
    ///
    /// # Errors
    /// If it is not there.
    pub(super) fn member<'a>(&self, status: &'a Value, host: u8) -> Result<&'a Value> {
        let mut members = status["members"].as_array().into_iter().flatten();
        members.find(|member| member["name"] == self.hosts.node(host)).context("no such member")
    }

    fn log_dir(&self, host: u8) -> PathBuf {
        self.hosts.data_dir(host).with_file_name("log")
    }

    /// The end of each agent's and each node's log.
    pub(super) fn log_tails(&self) -> String {
        let logs = self.hosts.numbers.iter().flat_map(|&host| {
            let node = fs::read_to_string(
                self.log_dir(host).join(format!("{}.log", self.hosts.node(host))),
            );
            [("agent", self.hosts.log_of(host)), ("node", node.unwrap_or_default())].map(
                |(name, log)| {
                    let lines: Vec<&str> = log.lines().collect();
                    let tail = lines[lines.len().saturating_sub(15)..].join("\n");
                    format!("--- end of the log of {name} {host}:\n{tail}")
                },
            )
        });
        logs.collect::<Vec<_>>().join("\n")
    }
}

fn scrape(all: &[u8], stable: &[u8]) -> Result<Progress> {
    let mut progress = Progress::new();
    for &host in all {
        let page = Metrics::scrape(host, AGENT_METRICS_PORT)?;
        ensure!(page.sum("etcd_manager_voters_healthy")? == 3, "a node is not healthy");
        for (what, metric) in [
            ("latest verification", "etcd_manager_backup_verified_timestamp_seconds"),
            ("last recorded delta", "etcd_manager_backup_recorded_timestamp_seconds"),
        ] {
            progress.insert(format!("agent {host}: {what}"), page.sum(metric)?);
        }
    }
    // A restart resets the counters of a node.
    for &host in stable {
        let page = Metrics::scrape(host, NODE_METRICS_PORT)?;
        for (what, metric) in [
            ("compacted revision", "etcd_debugging_mvcc_compact_revision"),
            ("defragmentations", "etcd_disk_backend_defrag_duration_seconds_count"),
            ("leader changes", "etcd_server_leader_changes_seen_total"),
        ] {
            progress.insert(format!("node {host}: {what}"), page.sum(metric)?);
        }
    }
    Ok(progress)
}

/// A process id in the output of `status`.
///
/// # Errors
/// If the process is not running.
pub(super) fn pid(value: &Value) -> Result<u32> {
    Ok(value.as_u64().context("the process is not running")?.try_into()?)
}
