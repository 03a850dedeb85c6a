//! Measures the manager's overhead: the first `apply` compared with starting three unmanaged nodes,
//! and the idle agent.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{
    report::{self, median},
    servers::{self, Program, Servers},
    usage,
};

/// How long the idle agent is measured.
const IDLE: Duration = Duration::from_secs(20);

/// Runs the measurements and prints the results.
pub(crate) async fn measure(rounds: usize) -> Result<()> {
    let mut bare = Vec::new();
    let mut managed = Vec::new();
    let mut idle = (0, 0.0);
    for round in 0..rounds {
        bare.push(bare_start().await?);
        let cluster = Managed::new()?;
        managed.push(cluster.apply()?);
        if round + 1 == rounds {
            idle = cluster.idle_agent().await?;
        }
    }
    let (bare, managed) = (median(bare), median(managed));
    report::figure(
        "three bare nodes, empty dirs to all answering, ms",
        &bare.as_millis().to_string(),
    );
    report::figure(
        "`apply`, empty dirs to three healthy members, ms",
        &managed.as_millis().to_string(),
    );
    let ratio = managed.as_secs_f64() / bare.as_secs_f64();
    report::figure("ratio", &format!("{ratio:.2}"));
    report::figure("agent RSS, MB", &(idle.0 / 1_000_000).to_string());
    report::figure("agent idle, % of a core", &format!("{:.2}", idle.1));
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn bare_start() -> Result<Duration> {
    let start = Instant::now();
    let servers = Servers::start(&Program::Ours, 3).await?;
    let elapsed = start.elapsed();
    drop(servers);
    Ok(elapsed)
}

/// Nodes on one machine, and their agent.
pub(crate) struct Managed {
    root: TempDir,
}

impl Managed {
    pub(crate) fn new() -> Result<Self> {
        Self::with(3, "")
    }

    /// Creates a cluster of `members` nodes, with `more` added to its spec.
    #[expect(clippy::disallowed_methods, reason = "a benchmark's scratch file")]
    pub(crate) fn with(members: usize, more: &str) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("em-bench-").tempdir()?;
        let ports = servers::free_ports(members * 2)?;
        let backups = if more.contains("[backup]") { "" } else { "\n[backup]\nenabled = false\n" };
        let mut spec = format!("[cluster]\nname = \"bench\"\ndir = \"data\"\n{more}{backups}");
        for (at, pair) in ports.chunks(2).enumerate() {
            spec += &format!(
                "[[node]]\nname = \"n{at}\"\nhost = \"127.0.0.1\"\nclient-port = {}\npeer-port = {}\n",
                pair[0], pair[1]
            );
        }
        fs::write(root.path().join("cluster.toml"), spec)?;
        Ok(Self { root })
    }

    /// The directory of the spec.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    pub(crate) fn apply(&self) -> Result<Duration> {
        let start = Instant::now();
        tokio::task::block_in_place(|| self.run(&["apply", "cluster.toml", "--yes"]))?;
        Ok(start.elapsed())
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        run_in(self.root(), arguments)
    }

    /// The idle agent's RSS in bytes, and its CPU use as a percentage of one core.
    async fn idle_agent(&self) -> Result<(u64, f64)> {
        let status: serde_json::Value =
            serde_json::from_str(&self.run(&["status", "--output", "json"])?)?;
        let pid = status["agent"]["pid"].as_u64().context("the status has no agent pid")?;
        let pid = u32::try_from(pid)?;
        let before = usage::cpu_time(pid)?;
        tokio::time::sleep(IDLE).await;
        let used = usage::cpu_time(pid)? - before;
        Ok((usage::rss_bytes(pid)?, used.div_duration_f64(IDLE) * 100.0))
    }
}

impl Drop for Managed {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["stop", "--with-agent"]) {
            report::progress(&format!("stop after the measurement: {error}"));
        }
    }
}

/// Runs the manager with its spec, contexts and temporary files in `root`, and returns its output.
#[expect(clippy::disallowed_methods, reason = "the benchmark runs the manager")]
pub(crate) fn run_in(root: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(servers::programs().join("etcd-manager"))
        .args(arguments)
        .current_dir(root)
        .env("TMPDIR", root)
        .env("XDG_CONFIG_HOME", root)
        .env_remove("ETCD_MANAGER_CONTEXT")
        .output()?;
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    let err = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "etcd-manager {arguments:?}: {out}{err}");
    Ok(out)
}
