//! The manager's command line, run as a user would run it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use super::{choices, ctl::Said, logs, oracle, ports::Port, wait};

/// A managed cluster in its own directory. Dropping it kills all its processes.
#[derive(Debug)]
pub(crate) struct Managed {
    root: TempDir,
    /// Client and peer port of each node.
    pub(crate) ports: Vec<(Port, Port)>,
    /// Extra environment variables for each command, which the agent and the shims inherit.
    pub(crate) environment: Vec<(String, String)>,
}

impl Managed {
    /// Creates a directory with a spec of `count` nodes, named `n1`, `n2` and so on. `extra` is
    /// inserted before the nodes.
    pub(crate) fn new(count: usize, extra: &str) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("em-").tempdir()?;
        let ports =
            (0..count).map(|_| Ok((Port::take()?, Port::take()?))).collect::<Result<_>>()?;
        let managed = Self { root, ports, environment: Vec::new() };
        managed.write_spec(extra)?;
        Ok(managed)
    }

    /// Rewrites the spec.
    pub(crate) fn write_spec(&self, extra: &str) -> Result<()> {
        self.write_spec_of(&(0..self.ports.len()).collect::<Vec<_>>(), extra)
    }

    /// Rewrites the spec with only the nodes at these indexes.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    pub(crate) fn write_spec_of(&self, nodes: &[usize], extra: &str) -> Result<()> {
        let extra = choices::declined(extra);
        let mut spec = format!("[cluster]\nname = \"it\"\ndir = \"data\"\n\n{extra}\n");
        for at in nodes {
            let (client, peer) = &self.ports[*at];
            spec += &format!(
                "\n[[node]]\nname = \"n{}\"\nhost = \"127.0.0.1\"\nclient-port = {}\npeer-port = {}\n",
                at + 1,
                client.number(),
                peer.number()
            );
        }
        fs::write(self.spec(), spec).context("write cluster.toml")
    }

    /// Path of the spec.
    pub(crate) fn spec(&self) -> PathBuf {
        self.root.path().join("cluster.toml")
    }

    /// The directory of the spec and the data.
    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// All client URLs.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|(client, _)| client.url()).collect()
    }

    /// All client URLs, comma-separated.
    pub(crate) fn endpoints(&self) -> String {
        self.urls().join(",")
    }

    /// Runs `etcd-manager` in the spec's directory.
    ///
    /// # Errors
    /// If it cannot be started. A non-zero exit status is not an error.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<Said> {
        self.run_in(arguments, &[])
    }

    /// Like [`Managed::run`], with extra environment variables.
    pub(crate) fn run_in(
        &self,
        arguments: &[&str],
        environment: &[(String, String)],
    ) -> Result<Said> {
        self.run_program(&oracle::manager(), &confirmed(arguments), environment)
    }

    /// Runs another `etcd-manager`, such as a released one.
    ///
    /// # Errors
    /// As [`Managed::run`].
    #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
    pub(crate) fn run_program(
        &self,
        program: &Path,
        arguments: &[&str],
        environment: &[(String, String)],
    ) -> Result<Said> {
        let output = Command::new(program)
            .args(arguments)
            .env("ETCD_MANAGER_CONTEXTS", self.root.path().join("contexts.toml"))
            .envs(self.environment.iter().chain(environment).cloned())
            .current_dir(self.root.path())
            .output()
            .context("run etcd-manager")?;
        Ok(output.into())
    }

    /// Runs `etcd-manager`, and returns its standard output followed by its standard error.
    ///
    /// # Errors
    /// If it does not exit with status `code`.
    pub(crate) fn ended(&self, arguments: &[&str], code: i32) -> Result<String> {
        let said = self.run(arguments)?;
        ensure!(said.code == code, "expected {arguments:?} to exit with status {code}: {said:?}");
        Ok(said.out + &said.err)
    }

    /// Runs `status --output json`.
    ///
    /// # Errors
    /// If the output is not JSON.
    pub(crate) fn status(&self) -> Result<Value> {
        let said = self.run(&["status", "--output", "json"])?;
        serde_json::from_str(&said.out).with_context(|| format!("status: {said:?}"))
    }

    /// The pids and command lines of the processes that refer to this test's directory.
    pub(crate) fn processes(&self) -> Result<Vec<(i32, String)>> {
        processes_of(&[self.root.path().display().to_string()])
    }
}

/// Adds `--yes` to an `apply`: the operator of a scenario means every edit. Tests of the refusals run
/// the program through `Managed::run_program` or `Hosts::run_at`, which add nothing.
pub(crate) fn confirmed<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    let lacks_consent = arguments.first() == Some(&"apply") && !arguments.contains(&"--yes");
    arguments.iter().copied().chain(lacks_consent.then_some("--yes")).collect()
}

/// The pids and command lines of the agents, shims and nodes whose command line or data directory
/// contains one of `markers`.
pub(crate) fn processes_of(markers: &[String]) -> Result<Vec<(i32, String)>> {
    let names = |text: &str| {
        markers.iter().any(|marker| {
            // `/x/n1` is not `/x/n15`.
            text.match_indices(marker.as_str()).any(|(at, _)| {
                let next = text.as_bytes().get(at + marker.len());
                next.is_none_or(|next| !next.is_ascii_alphanumeric())
            })
        })
    };
    let mut found = Vec::new();
    for item in fs::read_dir("/proc")? {
        let path = item?.path();
        let Some(pid) = path.file_name().and_then(|name| name.to_str()?.parse::<i32>().ok()) else {
            continue;
        };
        let line = fs::read(path.join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        let environment = fs::read(path.join("environ")).unwrap_or_default();
        let environment = String::from_utf8_lossy(&environment).into_owned();
        if names(&line) || (environment.contains("ETCD_DATA_DIR") && names(&environment)) {
            found.push((pid, line));
        }
    }
    Ok(found)
}

/// Each member's pid, from `status`.
///
/// # Errors
/// If a member is not running.
pub(crate) fn pids(status: &Value) -> Result<Vec<i64>> {
    let running = pids_or_null(status).into_iter();
    running
        .map(|pid| pid.as_i64().with_context(|| format!("a member has no pid in {status:#}")))
        .collect()
}

/// Each member's pid, or null if it is not running.
pub(crate) fn pids_or_null(status: &Value) -> Vec<Value> {
    status["members"].as_array().into_iter().flatten().map(|member| member["pid"].clone()).collect()
}

/// Sends SIGKILL to each process, ignoring those that have exited.
pub(crate) fn kill_all(processes: &[(i32, String)]) {
    for (pid, _) in processes {
        let pid = nix::unistd::Pid::from_raw(*pid);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).ok();
    }
}

impl Drop for Managed {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(said) = self.run(&["status"])
        {
            {
                eprintln!("status at the failure:\n{}{}", said.out, said.err);
            }
        }
        drop(self.run(&["stop", "--with-agent"]));
        let gone =
            wait::until_blocking(Duration::from_secs(20), "all processes have exited", || {
                let left = self.processes().unwrap_or_default();
                kill_all(&left);
                if left.is_empty() { Ok(()) } else { Err(left) }
            });
        drop(gone);
        logs::collect_all(self.root.path());
    }
}
