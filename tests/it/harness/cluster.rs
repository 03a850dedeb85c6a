//! A cluster of unmanaged nodes: etcd-node, stock etcd, or a mix.

use std::{
    collections::BTreeMap,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use lossy::Loss;
use nix::sys::signal::Signal;
use tempfile::TempDir;
use wire::etcdserverpb::StatusRequest;

use super::{
    api::Api,
    child::Process,
    http,
    lossy::LossyDisk,
    oracle::{self, Kind},
    ports::Port,
    reference, release,
    safety::ensure_safety,
    wait,
};

/// How long a cluster may take to respond. It is generous, for two busy cores.
pub(crate) const READY: Duration = Duration::from_secs(45);

/// One member. Its ports and directory persist across restarts.
#[derive(Debug)]
pub(crate) struct Node {
    /// `m0`, `m1` …
    pub(crate) name: String,
    /// The server implementation.
    pub(crate) kind: Kind,
    /// Whether the next start runs the previous release's `etcd-node`.
    pub(crate) is_released: bool,
    client: Port,
    peer: Port,
    root: PathBuf,
    arguments: Vec<String>,
    /// An optional disk that loses unsynced writes.
    disk: Option<LossyDisk>,
    /// The running process, if any.
    pub(crate) process: Option<Process>,
}

impl Node {
    /// Client URL.
    pub(crate) fn url(&self) -> String {
        self.client.url()
    }

    /// Peer URL.
    pub(crate) fn peer_url(&self) -> String {
        self.peer.url()
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// The parent of the data directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The value of a flag.
    pub(crate) fn flag(&self, flag: &str) -> &str {
        let start = format!("{flag}=");
        let found = self.arguments.iter().find_map(|argument| argument.strip_prefix(&start));
        found.unwrap_or_default()
    }

    /// Changes or adds a flag; takes effect with the next start.
    pub(crate) fn set_flag(&mut self, flag: &str, value: &str) {
        self.drop_flag(flag);
        self.arguments.push(format!("{flag}={value}"));
    }

    /// Removes a flag; takes effect with the next start.
    pub(crate) fn drop_flag(&mut self, flag: &str) {
        self.arguments.retain(|argument| !argument.starts_with(&format!("{flag}=")));
    }

    /// Starts or restarts the process.
    pub(crate) fn start(&mut self) -> Result<()> {
        let environment = self.disk.as_ref().map_or_else(|| Ok(Vec::new()), LossyDisk::environment);
        self.start_in(&environment?)
    }

    /// Starts the process with these environment variables.
    pub(crate) fn start_in(&mut self, environment: &[(String, String)]) -> Result<()> {
        let log = self.root.join(format!("{}.log", self.name));
        let program = if self.is_released {
            release::program("etcd-node")?
        } else {
            oracle::server(self.kind)?
        };
        let arguments = reference::adapt(self.kind, &self.arguments);
        self.process = Some(Process::start(&program, &arguments, environment, &log)?);
        Ok(())
    }

    /// Starts the process with a soft and a hard limit of open files.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn start_with_open_files(&mut self, soft: usize, hard: usize) -> Result<()> {
        let log = self.root.join(format!("{}.log", self.name));
        let program = oracle::server(self.kind)?.display().to_string();
        let arguments =
            [&[format!("--nofile={soft}:{hard}"), program], &self.arguments[..]].concat();
        self.process = Some(Process::start(Path::new("prlimit"), &arguments, &[], &log)?);
        Ok(())
    }

    /// Starts a process that is killed before its n-th write or sync on its lossy disk.
    ///
    /// # Errors
    /// If it has no lossy disk, or cannot be started.
    pub(crate) fn start_to_die_at(&mut self, nth: u64) -> Result<()> {
        let mut environment = self.disk.as_ref().context("a lossy disk")?.environment()?;
        environment.push((lossy::KILL_AT.to_owned(), nth.to_string()));
        self.start_in(&environment)
    }

    pub(crate) fn is_alive(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_alive)
    }

    /// Waits until the process is killed by SIGKILL.
    ///
    /// # Errors
    /// If it still runs after [`READY`], or exits in another way.
    pub(crate) fn await_death(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("it was started")?;
        let ended = process.wait(READY)?;
        ensure!(ended.signal() == Some(Signal::SIGKILL as i32), "{ended}, {}", process.log_tail());
        Ok(())
    }

    /// Puts the data directory on a lossy disk. Call this before the first start.
    pub(crate) fn make_disk_lossy(&mut self) -> Result<()> {
        let disk = LossyDisk::new(&self.root.join(format!("{}.disk", self.name)))?;
        self.set_flag("--data-dir", &disk.root().join("data").display().to_string());
        self.disk = Some(disk);
        Ok(())
    }

    /// Kills the process and simulates power loss. `seed` selects the lost writes.
    ///
    /// # Errors
    /// If the node has no lossy disk.
    pub(crate) fn cut_power(&mut self, seed: u64) -> Result<Loss> {
        self.kill();
        self.disk.as_ref().context("a lossy disk")?.cut(seed)
    }

    /// Sends SIGKILL and reaps the process.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Sends SIGTERM and waits for the exit.
    ///
    /// # Errors
    /// If the process does not exit within 20 s.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.signal(Signal::SIGTERM)?;
            process.wait(Duration::from_secs(20))?;
        }
        Ok(())
    }

    /// The number of snapshots received from leaders, according to the node's metrics.
    pub(crate) fn snapshots_received(&self) -> Result<u64> {
        let metrics = http::request("GET", &self.url(), "/metrics")?;
        let lines = metrics.body.lines();
        let counts = lines.filter(|line| line.starts_with("etcd_network_snapshot_receive_success"));
        let counts = counts.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        counts.sum::<Option<u64>>().context("a count is not a number")
    }

    /// gRPC stubs for this node.
    pub(crate) fn api(&self) -> Result<Api> {
        Api::lazy(&self.url())
    }
}

/// Members that share one bootstrap.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The members, in the order of the initial cluster, then those that joined.
    pub(crate) nodes: Vec<Node>,
    pub(super) root: TempDir,
    /// Flags that each member gets.
    pub(super) extra: Vec<String>,
}

impl Cluster {
    /// Prepares one node per kind without starting it. Each gets the `extra` flags.
    pub(crate) fn prepare(kinds: &[Kind], extra: &[&str]) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("etcd-it-").tempdir()?;
        let clients = Port::take_many(kinds.len())?;
        let peers = Port::take_many(kinds.len())?;
        let initial: Vec<String> =
            peers.iter().enumerate().map(|(at, peer)| format!("m{at}={}", peer.url())).collect();
        let initial = initial.join(",");
        let mut cluster = Self {
            nodes: Vec::new(),
            root,
            extra: extra.iter().map(|&flag| flag.into()).collect(),
        };
        for ((kind, client), peer) in kinds.iter().zip(clients).zip(peers) {
            let mut node = cluster.node(*kind, client, peer);
            node.set_flag("--initial-cluster", &initial);
            node.set_flag("--initial-cluster-state", "new");
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    /// Creates an unstarted node with no initial cluster.
    pub(super) fn node(&self, kind: Kind, client: Port, peer: Port) -> Node {
        let name = format!("m{}", self.nodes.len());
        let root = self.root.path().to_owned();
        let mut arguments = vec![
            format!("--name={name}"),
            format!("--data-dir={}", root.join(&name).display()),
            format!("--listen-client-urls={}", client.url()),
            format!("--advertise-client-urls={}", client.url()),
            format!("--listen-peer-urls={}", peer.url()),
            format!("--initial-advertise-peer-urls={}", peer.url()),
            "--initial-cluster-token=it".to_owned(),
        ];
        arguments.extend(self.extra.iter().cloned());
        Node {
            name,
            kind,
            is_released: false,
            client,
            peer,
            root,
            arguments,
            disk: None,
            process: None,
        }
    }

    /// Starts `count` nodes of one kind, and waits until all are ready.
    pub(crate) async fn start(kind: Kind, count: usize, extra: &[&str]) -> Result<Self> {
        Self::start_mixed(&vec![kind; count], extra).await
    }

    /// Starts one node per kind, and waits until all are ready.
    pub(crate) async fn start_mixed(kinds: &[Kind], extra: &[&str]) -> Result<Self> {
        let mut cluster = Self::prepare(kinds, extra)?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Waits until every running node answers a linearizable read.
    ///
    /// # Errors
    /// If one does not within [`READY`].
    pub(crate) async fn ready(&self) -> Result<()> {
        for node in self.nodes.iter().filter(|node| node.process.is_some()) {
            let api = Api::with_timeout(&node.url(), Duration::from_secs(2))?;
            wait::until(READY, "the member answers a linearizable read", || {
                let mut api = api.clone();
                async move { api.get("health").await }
            })
            .await
            .with_context(|| format!("member {}", node.name))
            .with_context(|| node.process.as_ref().map_or_default(Process::log_tail))?;
        }
        Ok(())
    }

    /// All client URLs, comma-separated.
    pub(crate) fn endpoints(&self) -> String {
        let urls: Vec<String> = self.nodes.iter().map(Node::url).collect();
        urls.join(",")
    }

    /// The index of the node that reports itself as leader.
    ///
    /// # Errors
    /// If there is no leader within [`READY`], or two nodes lead in one term.
    pub(crate) async fn leader(&self) -> Result<usize> {
        wait::until(READY, "a leader is known", async || {
            let mut leaders = BTreeMap::new();
            for (at, node) in self.nodes.iter().enumerate() {
                if node.process.is_none() {
                    continue;
                }
                let mut api = Api::with_timeout(&node.url(), Duration::from_secs(2))?;
                let Ok(status) = api.maintenance.status(StatusRequest {}).await else { continue };
                let status = status.into_inner();
                if status.leader == 0 || Some(status.leader) != status.header.map(|h| h.member_id) {
                    continue;
                }
                let term = status.raft_term;
                let other = leaders.insert(term, at);
                // Stock etcd reads its leader and its term separately, so the two may be
                // inconsistent.
                let is_sure = other.is_some_and(|other| {
                    [at, other].iter().all(|&at| self.nodes[at].kind == Kind::Ours)
                });
                ensure_safety!(!is_sure, "{other:?} and {at} both lead in term {term}");
            }
            // Pick the first in member order. A deposed leader that has not noticed yet counts too.
            leaders.into_values().min().context("no member reports itself as the leader")
        })
        .await
    }
}
