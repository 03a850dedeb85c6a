//! Unmanaged nodes on loopback that run for one round, and their resource use from /proc.

use std::{
    fs,
    fs::File,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};
use wire::etcdserverpb::{
    PutRequest, RangeRequest, StatusRequest, kv_client::KvClient,
    maintenance_client::MaintenanceClient,
};

use crate::load::Load;

/// Running nodes.
#[derive(Debug)]
pub(crate) struct Servers {
    program: PathBuf,
    children: Vec<Child>,
    /// Client URLs.
    pub(crate) urls: Vec<String>,
    /// Peer ports.
    peers: Vec<u16>,
    root: TempDir,
}

impl Servers {
    /// Starts `count` nodes on empty dirs and waits until each answers a linearizable read.
    pub(crate) async fn start(program: &Path, count: usize) -> Result<Self> {
        let mut servers = Self::prepare_places(program, count)?;
        servers.launch().await?;
        Ok(servers)
    }

    /// Starts nodes from a backup, restored in parallel by the `etcdutl` next to `program`.
    #[expect(clippy::disallowed_methods, reason = "the benchmark runs the tool it measures")]
    pub(crate) async fn restored(program: &Path, backup: &Path, count: usize) -> Result<Self> {
        let mut servers = Self::prepare_places(program, count)?;
        let initial = servers.initial_cluster();
        let mut restores = Vec::new();
        for (at, peer) in servers.peers.iter().enumerate() {
            let dir = servers.root.path().join(format!("b{at}"));
            let mut tool = Command::new(program.with_file_name("etcdutl"));
            tool.args(["snapshot", "restore"]).arg(backup);
            tool.arg(format!("--name=b{at}")).arg(format!("--data-dir={}", dir.display()));
            tool.arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"));
            tool.arg(format!("--initial-cluster={initial}"));
            restores.push(tool.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        for mut restore in restores {
            let ended = restore.wait()?;
            ensure!(ended.success(), "etcdutl snapshot restore: {ended}");
        }
        servers.launch().await?;
        Ok(servers)
    }

    fn prepare_places(program: &Path, count: usize) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("etcd-bench-").tempdir()?;
        let ports = free_ports(count * 2)?;
        let (clients, peers) = ports.split_at(count);
        Ok(Self {
            program: program.to_owned(),
            children: Vec::new(),
            urls: clients.iter().map(|port| format!("http://127.0.0.1:{port}")).collect(),
            peers: peers.to_vec(),
            root,
        })
    }

    fn initial_cluster(&self) -> String {
        let member = |(at, port): (usize, &u16)| format!("b{at}=http://127.0.0.1:{port}");
        self.peers.iter().enumerate().map(member).collect::<Vec<_>>().join(",")
    }

    /// Sends SIGKILL to the node with this client URL.
    pub(crate) fn kill(&mut self, url: &str) -> Result<()> {
        let at = self.urls.iter().position(|other| other == url).context("no such node")?;
        Ok(self.children[at].kill()?)
    }

    /// Kills all nodes and restarts them on their existing data.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        for mut child in self.children.drain(..) {
            child.kill()?;
            child.wait()?;
        }
        self.launch().await
    }

    #[expect(clippy::disallowed_methods, reason = "the benchmark starts the servers it measures")]
    async fn launch(&mut self) -> Result<()> {
        let initial = self.initial_cluster();
        for (at, peer) in self.peers.iter().enumerate() {
            let folder = self.root.path();
            let log = File::create(folder.join(format!("b{at}.log")))?;
            let child = Command::new(&self.program)
                .arg(format!("--name=b{at}"))
                .arg(format!("--data-dir={}", folder.join(format!("b{at}")).display()))
                .arg(format!("--listen-client-urls={}", self.urls[at]))
                .arg(format!("--advertise-client-urls={}", self.urls[at]))
                .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
                .arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"))
                .arg(format!("--initial-cluster={initial}"))
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .with_context(|| {
                    format!("start {} (run scripts/oracle?)", self.program.display())
                })?;
            self.children.push(child);
        }
        self.ready().await
    }

    async fn ready(&self) -> Result<()> {
        for url in &self.urls {
            ready(url).await?;
        }
        Ok(())
    }

    /// Writes the keys that the workload reads.
    pub(crate) async fn prepare(&self, load: Load) -> Result<()> {
        let Some(keys) = load.keys_to_read() else { return Ok(()) };
        let mut kv = KvClient::new(connect(&self.urls[0]).await?);
        for key in keys {
            kv.put(PutRequest { key: key.into(), value: load.value(), ..Default::default() })
                .await?;
        }
        Ok(())
    }

    /// Client URL of the leader.
    pub(crate) async fn leader(&self) -> Result<String> {
        for url in &self.urls {
            let mut maintenance = MaintenanceClient::new(connect(url).await?);
            let status = maintenance.status(StatusRequest {}).await?.into_inner();
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(url.clone());
            }
        }
        bail!("no leader")
    }

    /// User and system time of all nodes so far, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        self.children.iter().map(|child| cpu_seconds(child.id())).sum()
    }

    /// Largest resident set among the nodes, in bytes.
    pub(crate) fn rss_bytes(&self) -> Result<u64> {
        let each: Result<Vec<u64>> =
            self.children.iter().map(|child| rss_bytes(child.id())).collect();
        Ok(each?.into_iter().max().unwrap_or(0))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// Opens a connection with no request timeout.
pub(crate) async fn connect(url: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned())?.tcp_nodelay(true);
    endpoint.connect().await.with_context(|| format!("connect {url}"))
}

/// Waits for a linearizable read through this member.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
pub(crate) async fn ready(url: &str) -> Result<()> {
    let limit = Instant::now() + Duration::from_secs(60);
    let channel =
        Endpoint::from_shared(url.to_owned())?.timeout(Duration::from_secs(2)).connect_lazy();
    let mut kv = KvClient::new(channel);
    loop {
        let request = RangeRequest { key: b"health".to_vec().into(), ..Default::default() };
        match kv.range(request).await {
            Ok(_) => return Ok(()),
            Err(status) if Instant::now() > limit => bail!("{url} does not answer: {status}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
}

/// User and system time of a process, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(") ").next().context("stat")?;
    let ticks: Vec<f64> =
        fields.split(' ').skip(11).take(2).map(str::parse).collect::<Result<_, _>>()?;
    Ok(ticks.iter().sum::<f64>() / 100.0)
}

/// Resident set of a process, in bytes.
pub(crate) fn rss_bytes(pid: u32) -> Result<u64> {
    memory(pid, "VmRSS")
}

/// Peak resident set of a process, in bytes.
pub(crate) fn peak_bytes(pid: u32) -> Result<u64> {
    memory(pid, "VmHWM")
}

fn memory(pid: u32, what: &'static str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with(what)).context(what)?;
    let kib: u64 = line.split_whitespace().nth(1).context(what)?.parse()?;
    Ok(kib * 1024)
}

/// Currently unused loopback ports, below the ephemeral range.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    let start = 15_000 + u16::try_from(std::process::id() % 3000)?;
    let free: Vec<u16> = (start..32_000)
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .take(count)
        .collect();
    if free.len() < count {
        bail!("no {count} free ports");
    }
    Ok(free)
}
