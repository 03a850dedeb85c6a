//! Starts, restarts, extends and restores the unmanaged nodes of one round.

use std::{
    fs::{self, File},
    io::Write,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;
use tokio::time::sleep;
use tonic::transport::{Channel, Endpoint};
use wire::etcdserverpb::{
    MemberAddRequest, MemberRemoveRequest, RangeRequest, SnapshotRequest, StatusRequest,
    StatusResponse, cluster_client::ClusterClient, kv_client::KvClient,
    maintenance_client::MaintenanceClient,
};

use crate::{harness::netns, network, usage};

/// The space quota of all nodes: twice the largest store that is measured, and its free pages.
pub(crate) const QUOTA_BYTES: u64 = 32 << 30;
/// Entries between snapshots: the default of etcd 3.6 and of the manager.
pub(crate) const SNAPSHOT_COUNT: u64 = 10_000;
/// A node that takes longer to serve has failed.
pub(crate) const READY_MAX: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Lines of a failed process's log that the error quotes.
const LOG_LINES: usize = 10;

/// The value of `--node`.
pub(crate) static NODE: OnceLock<PathBuf> = OnceLock::new();

/// The value of `--programs`.
pub(crate) static PROGRAMS: OnceLock<PathBuf> = OnceLock::new();

/// The directory of the `etcd-manager` and `etcd-node` to measure.
pub(crate) fn programs() -> &'static Path {
    PROGRAMS.get_or_init(|| Path::new(env!("CARGO_BIN_EXE_etcd-manager")).with_file_name(""))
}

/// A server to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Program {
    /// `etcd-node`.
    Ours,
    /// Stock etcd, with `etcdutl` in the same directory.
    Stock { path: PathBuf, version: &'static str },
    /// This benchmark, running [`crate::floor`].
    Floor,
}

/// Running nodes. Dropping them deletes their data.
#[derive(Debug)]
pub(crate) struct Servers {
    program: Program,
    /// Declared before `root`, so that the processes exit before their data is deleted.
    nodes: Vec<Node>,
    root: TempDir,
}

#[derive(Debug)]
struct Node {
    name: String,
    /// `None` for the loopback interface.
    host: Option<u8>,
    client_port: u16,
    peer_port: u16,
    /// The member ID, if the node was added to the running cluster as a learner.
    learner_id: Option<u64>,
    process: Option<Process>,
}

/// A child process that is killed when dropped.
#[derive(Debug)]
struct Process {
    child: Child,
    log: PathBuf,
}

impl Program {
    /// The name in reports.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Ours => "etcd-node".to_owned(),
            Self::Stock { version, .. } => format!("etcd {version}"),
            Self::Floor => "floor".to_owned(),
        }
    }

    fn path(&self) -> Result<PathBuf> {
        Ok(match self {
            Self::Ours => NODE.get_or_init(|| programs().join("etcd-node")).clone(),
            Self::Stock { path, .. } => path.clone(),
            Self::Floor => std::env::current_exe()?,
        })
    }

    /// The program and the subcommand that restore a snapshot.
    fn restore_tool(&self) -> Result<(PathBuf, Vec<String>)> {
        Ok(match self {
            Self::Ours => (self.path()?, vec!["restore".into()]),
            Self::Stock { path, .. } => {
                (path.with_file_name("etcdutl"), vec!["snapshot".into(), "restore".into()])
            }
            Self::Floor => bail!("the floor stores nothing"),
        })
    }
}

impl Servers {
    /// Starts `count` nodes on empty directories and waits until each answers a linearizable read.
    pub(crate) async fn start(program: &Program, count: usize) -> Result<Self> {
        let mut servers = Self::new(program, count)?;
        servers.restart().await?;
        Ok(servers)
    }

    /// Restores `count` nodes from a snapshot in parallel, and starts them. Also returns the peak
    /// RSS of the restore tool.
    pub(crate) async fn restored(
        program: &Program,
        snapshot: &Path,
        count: usize,
    ) -> Result<(Self, u64)> {
        let mut servers = Self::new(program, count)?;
        let mut tools = Vec::new();
        for node in &servers.nodes {
            let (tool, mut arguments) = program.restore_tool()?;
            arguments.extend(servers.identity(node));
            arguments.push(snapshot.display().to_string());
            tools.push(Process::start(&tool, &arguments, servers.log(node))?);
        }
        let mut peak_bytes = 0;
        for mut tool in tools {
            peak_bytes = peak_bytes.max(tool.finish().await.context("restore")?);
        }
        servers.restart().await?;
        Ok((servers, peak_bytes))
    }

    fn new(program: &Program, count: usize) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("etcd-bench-").tempdir()?;
        let ports = free_ports(count * 2)?;
        let nodes = ports.chunks(2).enumerate().map(|(at, ports)| Node::new(at, ports)).collect();
        Ok(Self { program: program.clone(), nodes, root })
    }

    /// Kills all nodes, starts them on their existing data and waits until they serve.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.process = None;
        }
        for at in 0..self.nodes.len() {
            self.launch(at)?;
        }
        for node in &mut self.nodes {
            node.wait_for_revision(0).await?;
        }
        Ok(())
    }

    /// Sends a signal to the node with this client URL.
    pub(crate) fn signal(&self, url: &str, signal: Signal) -> Result<()> {
        let node = self.nodes.iter().find(|node| node.url() == url);
        let process = node.and_then(|node| node.process.as_ref()).context("no such node")?;
        Ok(kill(Pid::from_raw(process.child.id().try_into()?), signal)?)
    }

    /// Adds a learner with an empty directory, and waits until it serves the current revision.
    pub(crate) async fn add_learner(&mut self) -> Result<()> {
        let (url, at) = (self.url(), self.nodes.len());
        let revision = revision(&url).await?;
        let mut node = Node::new(at, &free_ports(2)?);
        let request =
            MemberAddRequest { peer_ur_ls: vec![node.url_of(node.peer_port)], is_learner: true };
        let added = ClusterClient::new(connect(&url).await?).member_add(request).await?;
        node.learner_id = Some(added.into_inner().member.context("the new member")?.id);
        self.nodes.push(node);
        self.launch(at)?;
        self.nodes[at].wait_for_revision(revision).await
    }

    /// Removes the learner that was added last, and deletes its data.
    #[expect(clippy::disallowed_methods, reason = "a benchmark's scratch directory")]
    pub(crate) async fn remove_learner(&mut self) -> Result<()> {
        let node = self.nodes.pop().context("no nodes")?;
        let (id, directory) = (node.learner_id.context("no learner")?, self.data_directory(&node));
        drop(node);
        let mut cluster = ClusterClient::new(connect(&self.url()).await?);
        cluster.member_remove(MemberRemoveRequest { id }).await?;
        Ok(fs::remove_dir_all(directory)?)
    }

    /// Client URL of the first node.
    pub(crate) fn url(&self) -> String {
        self.nodes[0].url()
    }

    /// Client URLs of all nodes.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(Node::url).collect()
    }

    /// Client URL of the leader. The floor's processes are all alike.
    pub(crate) async fn leader(&self) -> Result<String> {
        if self.program == Program::Floor {
            return Ok(self.url());
        }
        for url in self.urls() {
            let status = status(&url).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(url);
            }
        }
        bail!("no leader")
    }

    /// Process IDs, in the order of [`Self::urls`].
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.child.id())).collect()
    }

    /// The directory that holds all data and logs.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    fn launch(&mut self, at: usize) -> Result<()> {
        let node = &self.nodes[at];
        let arguments = match self.program {
            Program::Floor => vec![format!("--serve-floor={}", node.client_port)],
            Program::Ours | Program::Stock { .. } => self.flags(node),
        };
        let (program, log) = (self.program.path()?, self.log(node));
        let start = move || Process::start(&program, &arguments, log);
        let process = match node.host {
            Some(host) => netns::joined(network::get().on(host, start))?,
            None => start()?,
        };
        self.nodes[at].process = Some(process);
        Ok(())
    }

    fn flags(&self, node: &Node) -> Vec<String> {
        let state = if node.learner_id.is_some() { "existing" } else { "new" };
        let mut flags = vec![
            format!("--listen-client-urls={}", node.url()),
            format!("--advertise-client-urls={}", node.url()),
            format!("--listen-peer-urls={}", node.url_of(node.peer_port)),
            format!("--initial-cluster-state={state}"),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            format!("--snapshot-count={SNAPSHOT_COUNT}"),
        ];
        flags.extend(self.identity(node));
        flags
    }

    /// The flags that a node and its restore tool share.
    fn identity(&self, node: &Node) -> [String; 4] {
        let member = |node: &Node| format!("{}={}", node.name, node.url_of(node.peer_port));
        let members: Vec<String> = self.nodes.iter().map(member).collect();
        [
            format!("--name={}", node.name),
            format!("--data-dir={}", self.data_directory(node).display()),
            format!("--initial-advertise-peer-urls={}", node.url_of(node.peer_port)),
            format!("--initial-cluster={}", members.join(",")),
        ]
    }

    fn data_directory(&self, node: &Node) -> PathBuf {
        self.root().join(&node.name)
    }

    fn log(&self, node: &Node) -> PathBuf {
        self.root().join(format!("{}.log", node.name))
    }
}

impl Node {
    fn new(at: usize, ports: &[u16]) -> Self {
        let (client_port, peer_port) = (ports[0], ports[1]);
        let host = network::is_isolated().then(|| network::HOSTS[at]);
        Self {
            name: format!("b{at}"),
            host,
            client_port,
            peer_port,
            learner_id: None,
            process: None,
        }
    }

    fn url(&self) -> String {
        self.url_of(self.client_port)
    }

    fn url_of(&self, port: u16) -> String {
        format!(
            "http://{}:{port}",
            self.host.map_or_else(|| "127.0.0.1".to_owned(), netns::address)
        )
    }

    /// Waits for a read at `revision` or later. It is linearizable, except on a learner, which
    /// refuses those.
    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    async fn wait_for_revision(&mut self, revision: i64) -> Result<()> {
        let (url, limit) = (self.url(), Instant::now() + READY_MAX);
        let endpoint = Endpoint::from_shared(url.clone())?.timeout(Duration::from_secs(2));
        let mut kv = KvClient::new(endpoint.connect_lazy());
        let serializable = self.learner_id.is_some();
        let request = RangeRequest { key: "health".into(), serializable, ..Default::default() };
        let process = self.process.as_mut().context("the node was not started")?;
        loop {
            let header = kv.range(request.clone()).await.map(|answer| answer.into_inner().header);
            if matches!(&header, Ok(Some(header)) if header.revision >= revision) {
                return Ok(());
            }
            ensure!(
                process.child.try_wait()?.is_none() && Instant::now() < limit,
                "{url} does not serve: {header:?}\n{}",
                process.log_tail()
            );
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Process {
    #[expect(clippy::disallowed_methods, reason = "the benchmark starts the programs it measures")]
    fn start(program: &Path, arguments: &[String], log: PathBuf) -> Result<Self> {
        let output = File::create(&log)?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("start {}", program.display()))?;
        Ok(Self { child, log })
    }

    /// Waits for a successful exit. Returns the last peak RSS that was observed before it.
    async fn finish(&mut self) -> Result<u64> {
        let mut peak_bytes = 0;
        loop {
            peak_bytes = usage::peak_bytes(self.child.id()).unwrap_or(peak_bytes);
            if let Some(status) = self.child.try_wait()? {
                ensure!(status.success(), "{status}\n{}", self.log_tail());
                return Ok(peak_bytes);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Opens a connection with no request timeout.
pub(crate) async fn connect(url: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned())?.tcp_nodelay(true);
    endpoint.connect().await.with_context(|| format!("connect {url}"))
}

/// Calls `Maintenance.Status`.
pub(crate) async fn status(url: &str) -> Result<StatusResponse> {
    let mut maintenance = MaintenanceClient::new(connect(url).await?);
    Ok(maintenance.status(StatusRequest {}).await?.into_inner())
}

/// The member's current revision.
pub(crate) async fn revision(url: &str) -> Result<i64> {
    Ok(status(url).await?.header.context("the status has no header")?.revision)
}

/// Saves a snapshot, like `etcdctl snapshot save`.
pub(crate) async fn save_snapshot(url: &str, file: &Path) -> Result<()> {
    let mut maintenance = MaintenanceClient::new(connect(url).await?);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut file = File::create(file)?;
    while let Some(chunk) = chunks.message().await? {
        file.write_all(&chunk.blob)?;
    }
    Ok(file.sync_all()?)
}

/// Currently unused loopback ports, below the ephemeral range.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    let start = 15_000 + u16::try_from(std::process::id() % 3000)?;
    let free: Vec<u16> = (start..32_000)
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .take(count)
        .collect();
    ensure!(free.len() == count, "no {count} free ports");
    Ok(free)
}
