//! The cluster that `init --auth` creates, on three hosts in namespaces: TLS, authentication, one
//! agent per host, backups and deltas. It needs root.
#![expect(clippy::disallowed_methods, reason = "the benchmark runs programs on scratch files")]

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MntFlags, umount2},
    sys::signal::{SIGKILL, kill},
    unistd::Pid,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{
    harness::{netns::address, s3::S3, wait},
    network::{self, HOSTS},
    servers::{self, Program},
    target::Target,
};

const AGENT_PORT: u16 = 2378;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLLS_MAX: usize = 240;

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
    /// With `disk_mb`, each host and the workstation have a file system of that size.
    pub(crate) async fn start(
        program: &Program,
        disk_mb: Option<u64>,
        bucket: Option<&S3>,
    ) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("em-bench-").tempdir()?;
        let mut cluster = Self { hosts: Vec::new(), root };
        if let Some(size) = disk_mb {
            for path in
                [cluster.root().to_owned()].into_iter().chain(HOSTS.map(|it| cluster.disk(it)))
            {
                let status = script()?.arg("disk").arg(&path).arg(size.to_string()).status()?;
                ensure!(status.success(), "cannot mount a disk on {}", path.display());
            }
        }
        let (addresses, credentials) = (HOSTS.map(address), bucket.map(S3::credentials));
        let mut init = vec!["init", "bench", "--auth"];
        init.extend(addresses.iter().map(String::as_str));
        if let Some(file) = &credentials {
            init.extend(["--backup-to", "s3://one/backups", "--credentials-file", file]);
        }
        cluster.run(&init)?;
        cluster.install(program)?;
        for number in HOSTS {
            cluster.boot(number, &address(number)).await?;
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
        for name in ["etcd-manager", "etcd-node"] {
            fs::copy(servers::programs().join(name), bin.join(name))?;
        }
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
        command.args(["boot", &number.to_string(), &network::get().name(number)]);
        command.current_dir(self.root()).stdin(Stdio::piped());
        self.hosts.push(command.stdout(output.try_clone()?).stderr(output).spawn()?);
        for _ in 0..POLLS_MAX {
            if TcpStream::connect((host, AGENT_PORT)).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::bail!("the agent on {host} did not start:\n{}", self.log(number)?)
    }

    /// The output of a host's agent, and of its manual restore.
    pub(crate) fn log(&self, host: u8) -> Result<String> {
        Ok(fs::read_to_string(self.root().join(format!("host{host}.log")))?)
    }

    /// Kills the agents and the members, and has each host restore and serve its copy of the snapshot.
    pub(crate) fn replace_with_snapshot(&self) -> Result<()> {
        let kill_all = || {
            let each = HOSTS.map(|host| Self::kill(host, &["etcd-manager", "etcd", "etcd-node"]));
            ensure!(each.into_iter().sum::<Result<usize>>()? == 0, "processes remain");
            Ok(())
        };
        wait::until_blocking(servers::READY_MAX, "the old members have exited", kill_all)?;
        let members = HOSTS.map(|it| format!("n{it}=https://{}:2380", address(it))).join(",");
        for (host, process) in HOSTS.into_iter().zip(&self.hosts) {
            writeln!(process.stdin.as_ref().context("a pipe")?, "{} {members}", address(host))?;
        }
        Ok(())
    }

    /// Kills these programs on one host, and returns the number of their processes.
    pub(crate) fn kill(host: u8, names: &[&str]) -> Result<usize> {
        let mut pids = network::get().processes(host)?;
        pids.retain(|pid| is_named(pid.cast_unsigned(), names));
        for pid in &pids {
            kill(Pid::from_raw(*pid), SIGKILL).unwrap_or_default();
        }
        Ok(pids.len())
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
            let servers = processes(&["etcd", "etcd-node"])?;
            if servers.len() == HOSTS.len() {
                return Ok((servers, processes(&["etcd-manager"])?));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::bail!("{} servers are running", processes(&["etcd", "etcd-node"])?.len())
    }

    /// A host's `/var`.
    pub(crate) fn disk(&self, host: u8) -> PathBuf {
        self.root().join(format!("h{host}/var"))
    }

    /// The directory that holds all data and logs.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    pub(crate) fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&["status", "--output", "json"])?)?)
    }

    /// Runs `etcd-manager` on the workstation. It must succeed.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        crate::managed::run_in(self.root(), arguments)
    }
}

impl Drop for Production {
    fn drop(&mut self) {
        for (host, process) in HOSTS.into_iter().zip(&mut self.hosts) {
            if network::get().kill_processes(host).is_ok() {
                drop(process.wait());
            }
        }
        // This also unmounts the hosts' disks, and fails if there are none.
        umount2(self.root(), MntFlags::MNT_DETACH).unwrap_or_default();
    }
}

fn is_named(pid: u32, names: &[&str]) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| names.contains(&it.trim()))
}

/// The processes of these programs on all hosts.
fn processes(names: &[&str]) -> Result<Vec<u32>> {
    Ok(network::processes()?.into_iter().filter(|pid| is_named(*pid, names)).collect())
}
