//! The cluster that `init --auth` creates, on three hosts in namespaces: TLS, authentication, one
//! agent per host, backups and deltas. It needs root.
#![expect(clippy::disallowed_methods, reason = "the benchmark runs programs on scratch files")]

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{servers::Program, target::Target};

const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const AGENT_PORT: u16 = 2378;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLLS_MAX: usize = 240;

/// Moves this process into a private network with three hosts. Call it before starting threads.
pub(crate) fn isolate() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
        .context("cannot create namespaces: run --production as root")?;
    ensure!(script()?.arg("network").status()?.success(), "cannot create the hosts' network");
    Ok(())
}

fn script() -> Result<Command> {
    let mut command =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/benches/compare/hosts.sh"));
    command.env("BENCHMARK_NETWORK", fs::read_link("/proc/self/ns/net")?).stdin(Stdio::null());
    Ok(command)
}

/// A running cluster. Dropping it deletes its data.
#[derive(Debug)]
pub(crate) struct Production {
    hosts: Vec<Child>,
    root: TempDir,
}

impl Production {
    /// Creates the cluster and two users, and waits until its first backups are finished.
    pub(crate) async fn start(program: &Program) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("em-bench-").tempdir()?;
        let mut cluster = Self { hosts: Vec::new(), root };
        cluster.run(&[&["init", "bench", "--auth"], HOSTS.as_slice()].concat())?;
        cluster.install(program)?;
        for (number, host) in (1..).zip(HOSTS) {
            cluster.boot(number, host).await?;
        }
        cluster.run(&["apply", "--yes"])?;
        cluster.run(&["user", "add", "app", "--prefix", "/", "--yes"])?;
        cluster.run(&["user", "add", "patroni", "--prefix", "/service/", "--password", "--yes"])?;
        cluster.run(&["backup", "create"])?;
        cluster.wait_for_deltas().await?;
        Ok(cluster)
    }

    fn install(&self, program: &Program) -> Result<()> {
        let bin = self.root().join("bin");
        fs::create_dir_all(&bin)?;
        fs::copy(env!("CARGO_BIN_EXE_etcd-manager"), bin.join("etcd-manager"))?;
        fs::copy(env!("CARGO_BIN_EXE_etcd-node"), bin.join("etcd-node"))?;
        let Program::Stock { path, version } = program else { return Ok(()) };
        for name in ["etcd", "etcdutl"] {
            fs::copy(path.with_file_name(name), bin.join(name))?;
        }
        let file = self.root().join("cluster.toml");
        let mut spec: toml::Table = fs::read_to_string(&file)?.parse()?;
        spec["cluster"]["etcd-version"] = version.rsplit_once('.').context("a version")?.0.into();
        let defaults = spec["defaults"].as_table_mut().context("[defaults]")?;
        defaults.insert("binary".to_owned(), "/usr/local/bin/etcd".into());
        Ok(fs::write(file, toml::to_string(&spec)?)?)
    }

    async fn boot(&mut self, number: u8, host: &str) -> Result<()> {
        fs::write(self.root().join(format!("token{number}")), self.run(&["token", host])?)?;
        let log = self.root().join(format!("host{number}.log"));
        let (mut command, output) = (script()?, File::create(&log)?);
        command.args(["boot", &number.to_string()]).current_dir(self.root());
        self.hosts.push(command.stdout(output.try_clone()?).stderr(output).spawn()?);
        for _ in 0..POLLS_MAX {
            if TcpStream::connect((host, AGENT_PORT)).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::bail!("the agent on {host} did not start:\n{}", fs::read_to_string(log)?)
    }

    /// Waits until the deltas cover all writes so far.
    pub(crate) async fn wait_for_deltas(&self) -> Result<()> {
        let (now_ms, mut status) = (base::unix_ms(std::time::SystemTime::now()), Value::Null);
        for _ in 0..POLLS_MAX {
            status = self.status()?;
            let warnings = status["warnings"].to_string();
            ensure!(!warnings.contains("have a gap"), "the recorder did not keep up: {warnings}");
            if status["backup"]["recorded_ms"].as_u64() >= Some(now_ms) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::bail!("the deltas are not being recorded: {}", status["backup"])
    }

    /// The members and the users' credentials.
    pub(crate) fn target(&self) -> Result<Target> {
        let status = self.status()?;
        let mut members: Vec<_> = status["members"].as_array().into_iter().flatten().collect();
        members.sort_by_key(|member| member["role"] != "leader");
        let urls = members.iter().filter_map(|it| Some(it["client_urls"][0].as_str()?.to_owned()));
        Ok(Target { urls: urls.collect(), credentials: Some(self.root().join("pki/people")) })
    }

    /// The process IDs of the three servers, and of the manager's processes on the hosts. Waits for
    /// the temporary member that tests a backup to exit.
    pub(crate) async fn pids(&self) -> Result<(Vec<u32>, Vec<u32>)> {
        for _ in 0..POLLS_MAX {
            let servers = self.processes(&["etcd", "etcd-node"]);
            if servers.len() == HOSTS.len() {
                return Ok((servers, self.processes(&["etcd-manager"])));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::bail!("{} servers are running", self.processes(&["etcd", "etcd-node"]).len())
    }

    fn processes(&self, names: &[&str]) -> Vec<u32> {
        let is_named = |pid: &u32| {
            fs::read_to_string(format!("/proc/{pid}/comm"))
                .is_ok_and(|it| names.contains(&it.trim()))
        };
        self.hosts.iter().flat_map(|host| descendants(host.id())).filter(is_named).collect()
    }

    /// The directory that holds all data and logs.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&["status", "--output", "json"])?)?)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        crate::managed::run_in(self.root(), arguments)
    }
}

impl Drop for Production {
    fn drop(&mut self) {
        for host in &mut self.hosts {
            // Killing the host's first process ends the others before `wait` returns.
            let first = children(host.id()).first().copied().unwrap_or_else(|| host.id());
            let pid = nix::unistd::Pid::from_raw(first.cast_signed());
            if nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL).is_ok() {
                drop(host.wait());
            }
        }
    }
}

fn children(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| crate::usage::parent(*pid).is_ok_and(|it| it == u64::from(parent))).collect()
}

fn descendants(parent: u32) -> Vec<u32> {
    children(parent).into_iter().flat_map(|pid| [vec![pid], descendants(pid)].concat()).collect()
}
