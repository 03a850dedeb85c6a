//! Hosts with their own programs, which are replaced as in a package upgrade: at the same path,
//! while the old ones run.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::Signal;

use super::{AgentsHave, Hosts, OPERATOR, joined};
use crate::harness::{
    ctl::Said,
    oracle::{self, Kind},
    release::Release,
};

/// A build of the programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// The programs of a release.
    Released(Release),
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
            Self::Released(release) => {
                [release.program("etcd-manager")?, release.program("etcd-node")?]
            }
            Self::This => [oracle::manager(), oracle::server(Kind::Ours)?],
        })
    }
}

impl Hosts {
    /// The same as [`Hosts::with_spare`], with every agent running a release.
    ///
    /// # Errors
    /// As [`Hosts::new`].
    pub(crate) fn of_release(release: Release, count: u8, spare: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::without_agents(count, spare)?;
        hosts.agents_have = AgentsHave::OwnPrograms;
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.install(number, Build::Released(release))?;
            hosts.start_agent(number)?;
        }
        Ok(hosts)
    }

    /// Installs a build's programs on a host. Running processes are not affected.
    #[expect(clippy::disallowed_methods, reason = "simulates a package upgrade")]
    pub(crate) fn install(&self, number: u8, build: Build) -> Result<()> {
        for program in build.programs()? {
            let name = program.file_name().context("a program's name")?;
            let place = self.program_of(number).with_file_name(name);
            let folder = place.parent().context("the path has no parent directory")?;
            fs::create_dir_all(folder)?;
            // Hard-link one copy for all hosts. The programs are large, and reinstalling a build
            // must not look like a new file.
            let shared = folder.with_file_name(format!("{build:?}"));
            fs::create_dir_all(&shared)?;
            let shared = shared.join(name);
            if !shared.exists() && fs::hard_link(&program, &shared).is_err() {
                fs::copy(&program, &shared)?;
            }
            let new = place.with_extension("new");
            fs::hard_link(&shared, &new)?;
            fs::rename(&new, &place)?;
            // A rename does nothing if both names link to one file, as when a build is reinstalled.
            if new.exists() {
                fs::remove_file(&new)?;
            }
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
        let place = self.place(number);
        let mut agent = self.agents[place].take().context("it runs")?;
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
        let place = self.place(number);
        let mut agent = self.agents[place].take().context("it was started")?;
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
        let place = format!("[agent]\nstate-dir = \"{}\"\n", self.state_dir(number).display());
        fs::write(&spec, fs::read_to_string(self.spec())? + &place)?;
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

    /// The `etcd-manager` of a host.
    pub(super) fn program_of(&self, number: u8) -> PathBuf {
        match self.agents_have {
            AgentsHave::OwnPrograms => {
                self.root.path().join(format!("bin{number}")).join("etcd-manager")
            }
            _ => self.manager(),
        }
    }
}
