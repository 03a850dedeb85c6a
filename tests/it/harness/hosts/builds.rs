//! Hosts with their own programs, which are replaced as in a package upgrade: at the same path,
//! while the old ones run.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::Signal;

use super::{AgentsHave, Hosts, OPERATOR, joined, production::stock_dir};
use crate::harness::{
    ctl::Said,
    oracle::{self, Kind},
    release,
};

/// The directory of each host's programs in the production profile.
pub(super) const PROGRAMS: &str = "/usr/local/bin";

/// A build of the programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// The programs of the previous release.
    Released,
    /// The one under test.
    This,
}

impl Build {
    /// Its `etcd-manager` and `etcd-node`.
    ///
    /// # Errors
    /// The release is not cached.
    fn programs(self) -> Result<[PathBuf; 2]> {
        Ok(match self {
            Self::Released => [release::program("etcd-manager")?, release::program("etcd-node")?],
            Self::This => [oracle::manager(), oracle::server(Kind::Ours)?],
        })
    }
}

impl Hosts {
    /// The same as [`Hosts::with_spare`], with every agent running the previous release.
    ///
    /// # Errors
    /// As [`Hosts::plaintext`].
    pub(crate) fn of_release(count: u8, spare: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::without_agents(count, spare)?;
        hosts.agents_have = AgentsHave::OwnPrograms;
        // Finding the release's programs keeps the keys that it lacks out of the spec.
        Build::Released.programs()?;
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.install(number, Build::Released)?;
            hosts.start_agent(number)?;
        }
        Ok(hosts)
    }

    /// Installs a build's programs on a host. Running processes are not affected.
    pub(crate) fn install(&self, number: u8, build: Build) -> Result<()> {
        let dir = match self.production {
            Some(_) => self.file(number, PROGRAMS),
            None => self.root.path().join(format!("bin{number}")),
        };
        let package = format!("{build:?}");
        build.programs()?.iter().try_for_each(|program| self.unpack(&package, program, &dir))
    }

    /// Checks that a process on a host runs a build's program. Two builds can report the same
    /// version, so this compares the files.
    pub(crate) fn check_program(&self, pid: i32, build: Build, name: &str) -> Result<()> {
        let installed = fs::metadata(self.root.path().join(format!("{build:?}")).join(name))?;
        let running = fs::metadata(format!("/proc/{pid}/exe"))?;
        ensure!(
            (running.dev(), running.ino()) == (installed.dev(), installed.ino()),
            "process {pid} is not the {name} of {build:?}"
        );
        Ok(())
    }

    /// Selects the build of the commands that run on the operator's machine.
    pub(crate) fn install_on_workstation(&mut self, build: Build) -> Result<()> {
        let [manager, _] = build.programs()?;
        self.manager = Some(manager);
        Ok(())
    }

    /// Installs a stock etcd on a host of the production profile. `etcd-node` is already there.
    pub(super) fn install_server(&self, number: u8, server: Kind) -> Result<()> {
        let Some(version) = server.version() else { return Ok(()) };
        let dir = self.file(number, stock_dir(version));
        ["etcd", version.snapshot_tool()]
            .into_iter()
            .try_for_each(|name| self.unpack(version.number(), &oracle::tool(version, name)?, &dir))
    }

    /// Atomically puts one program of a package into a directory.
    #[expect(clippy::disallowed_methods, reason = "simulates a package upgrade")]
    fn unpack(&self, package: &str, program: &Path, dir: &Path) -> Result<()> {
        let name = program.file_name().context("a program's name")?;
        // Hard-link one copy for all hosts. The programs are large, and reinstalling a build must
        // not look like a new file.
        let shared = self.root.path().join(package);
        fs::create_dir_all(&shared)?;
        let shared = shared.join(name);
        if !shared.exists() && fs::hard_link(program.canonicalize()?, &shared).is_err() {
            fs::copy(program, &shared)?;
        }
        fs::create_dir_all(dir)?;
        let destination = dir.join(name);
        let new = destination.with_extension("new");
        fs::hard_link(&shared, &new)?;
        fs::rename(&new, &destination)?;
        // A rename does nothing if both names link to one file, as when a build is reinstalled.
        if new.exists() {
            fs::remove_file(&new)?;
        }
        Ok(())
    }

    /// Upgrades or downgrades a host like a package: replaces the programs, then restarts the
    /// agent.
    pub(crate) fn exchange(&mut self, number: u8, build: Build) -> Result<()> {
        self.install(number, build)?;
        self.end_agent(number)?;
        self.start_agent(number)
    }

    /// Stops a host's agent with SIGTERM. Its node keeps running.
    ///
    /// # Errors
    /// If the agent does not exit successfully.
    pub(crate) fn end_agent(&mut self, number: u8) -> Result<()> {
        let index = self.index(number);
        let mut agent = self.agents[index].take().context("it runs")?;
        agent.signal(Signal::SIGTERM)?;
        let status = agent.wait(Duration::from_secs(20))?;
        ensure!(status.success(), "{status}: {}", agent.log_tail());
        Ok(())
    }

    /// Like [`Hosts::exchange`], for an agent that must refuse to run. Returns its exit status and
    /// log.
    ///
    /// # Errors
    /// If it keeps running.
    pub(crate) fn exchange_in_vain(&mut self, number: u8, build: Build) -> Result<(i32, String)> {
        self.install(number, build)?;
        self.end_agent(number)?;
        let before = self.log_of(number).len();
        // It may serve briefly before it has read its log.
        drop(self.start_agent(number));
        let index = self.index(number);
        let mut agent = self.agents[index].take().context("it was started")?;
        let status = agent.wait(Duration::from_secs(30))?;
        let code = status.code().ok_or_else(|| anyhow!("{status}"))?;
        Ok((code, self.log_of(number).split_off(before)))
    }

    /// Runs a build's `etcd-manager` on a host, against the local agent's socket.
    #[expect(clippy::disallowed_methods, reason = "writes a spec that names the host's socket")]
    pub(crate) fn run_at_socket(
        &self,
        number: u8,
        build: Build,
        arguments: &[&str],
    ) -> Result<Said> {
        let spec = self.root.path().join(format!("at{number}.toml"));
        let index = format!("[agent]\nstate-dir = \"{}\"\n", self.state_dir(number).display());
        fs::write(&spec, fs::read_to_string(self.spec())? + &index)?;
        let spec = spec.display().to_string();
        let [program, _] = build.programs()?;
        joined(self.run_on(number, program, &[arguments, &["--file", &spec]].concat()))
    }

    /// Runs the `etcd-manager` of a build on the operator's machine.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn run_of(&self, build: Build, arguments: &[&str]) -> Result<Said> {
        let [program, _] = build.programs()?;
        joined(self.run_on(OPERATOR, program, arguments))
    }

    /// The `etcd-manager` of a machine, as that machine sees it.
    pub(super) fn program_of(&self, number: u8) -> PathBuf {
        match self.agents_have {
            _ if number == OPERATOR => self.manager(),
            _ if self.production.is_some() => Path::new(PROGRAMS).join("etcd-manager"),
            AgentsHave::OwnPrograms => {
                self.root.path().join(format!("bin{number}")).join("etcd-manager")
            }
            _ => self.manager(),
        }
    }
}
