//! A cluster on several simulated hosts, each with its own agent, plus an operator's machine.
//!
//! Use [`Hosts::new`], the production profile. Every other constructor builds a cluster that `init`
//! would not create, so a new test that uses one states why.

mod advice;
mod bucket;
mod builds;
mod files;
mod killing;
mod load;
mod machines;
mod production;
mod programs;
mod queries;
mod running;
mod secured;
mod workstation;

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::{child::Process, manager, mount::SmallDisk, netns, netns::Network, phrases, wait};
pub(crate) use bucket::BUCKET;
pub(crate) use builds::Build;
pub(crate) use load::Load;
pub(crate) use netns::joined;
pub(crate) use production::Profile;

/// The operator's machine.
pub(crate) const OPERATOR: u8 = 100;

/// An optional feature of a test's agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum AgentsHave {
    #[default]
    Nothing,
    /// Each agent watches its own spec file.
    OwnSpecs,
    /// The test can kill an agent at a chosen write to its journal.
    KillSwitch,
    /// Certificates.
    Tls,
    /// Each host has its own programs, from a release or the current build.
    OwnPrograms,
}

/// Hosts with agents. Dropping this kills all their processes.
#[derive(Debug)]
pub(crate) struct Hosts {
    /// Declared before `root`, so that they are unmounted before it is deleted.
    disks: BTreeMap<u8, SmallDisk>,
    root: TempDir,
    pub(crate) network: Network,
    /// Host numbers in the spec: 15 is 10.0.34.15. [`Hosts::node`] names its node.
    pub(crate) numbers: Vec<u8>,
    /// All hosts with an agent.
    all: Vec<u8>,
    agents: Vec<Option<Process>>,
    agents_have: AgentsHave,
    /// The directory of the operator's client certificate. `None` means no TLS.
    pub(crate) shows: Option<PathBuf>,
    /// The nodes' program. `None` means etcd-node.
    binary: Option<PathBuf>,
    /// The parent directory of the data directories.
    pub(crate) data_dir: &'static str,
    pub(crate) peer_port: u16,
    /// Whether the operator passes the certificate in environment variables instead of options.
    pub(crate) shows_by_variables: bool,
    /// Further lines for `[allow]` of each `agent.toml`.
    pub(crate) allow: String,
    /// A host whose wall clock is wrong, and its offset in seconds.
    pub(crate) wrong_clock: Option<(u8, i64)>,
    /// Spec names of the hosts that are not named by their first address.
    pub(crate) names: BTreeMap<u8, String>,
    /// Explicit `listen` addresses, by host.
    pub(crate) listens: BTreeMap<u8, String>,
    /// Whether each machine has an `/etc` and a data disk of its own.
    are_apart: bool,
    /// Replaces the `etcd-manager` under test.
    manager: Option<PathBuf>,
    /// `None` for the fixtures that are not the production profile.
    production: Option<production::Production>,
}

impl Hosts {
    /// Creates hosts 15, 16 and so on, each with an agent that has no cluster yet, and writes a
    /// spec with one node per host. `extra` is inserted before the nodes.
    ///
    /// This is an exception to [`Hosts::new`]: the hosts share their files, and use neither TLS nor
    /// authentication.
    ///
    /// # Errors
    /// If namespaces or processes cannot be created.
    pub(crate) fn plaintext(count: u8, extra: &str) -> Result<Self> {
        Self::with_spare(count, 0, extra)
    }

    /// Like [`Hosts::with_spare`], with another program for the nodes, which `agent.toml` allows.
    pub(crate) fn of_binary(
        binary: PathBuf,
        (count, spare): (u8, u8),
        extra: &str,
    ) -> Result<Self> {
        let mut hosts = Self::without_agents(count, spare)?;
        hosts.binary = Some(binary);
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.start_agent(number)?;
        }
        Ok(hosts)
    }

    /// Like [`Hosts::plaintext`], with `spare` more hosts that run agents but are not in the spec.
    pub(crate) fn with_spare(count: u8, spare: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::without_agents(count, spare)?;
        hosts.write_spec(extra)?;
        for number in hosts.all.clone() {
            hosts.start_agent(number)?;
        }
        Ok(hosts)
    }

    /// Creates hosts whose agents watch their own spec files. No agent is started and no spec is
    /// written.
    pub(crate) fn with_own_specs(count: u8) -> Result<Self> {
        let mut hosts = Self::without_agents(count, 0)?;
        hosts.agents_have = AgentsHave::OwnSpecs;
        Ok(hosts)
    }

    /// Creates hosts without starting agents or writing a spec.
    pub(crate) fn without_agents(count: u8, spare: u8) -> Result<Self> {
        let numbers: Vec<u8> = (15..15 + count).collect();
        let all: Vec<u8> = (15..15 + count + spare).collect();
        let network = Network::new(&[&all[..], &[OPERATOR]].concat())?;
        let root = tempfile::Builder::new().prefix("em-").tempdir()?;
        let agents = all.iter().map(|_| None).collect();
        Ok(Self {
            disks: BTreeMap::new(),
            root,
            network,
            numbers,
            all,
            agents,
            agents_have: AgentsHave::default(),
            shows: None,
            binary: None,
            data_dir: "data",
            peer_port: 2380,
            shows_by_variables: false,
            allow: String::new(),
            wrong_clock: None,
            names: BTreeMap::new(),
            listens: BTreeMap::new(),
            are_apart: false,
            manager: None,
            production: None,
        })
    }

    /// Writes a host's own copy of the spec, with `extra` before the nodes.
    #[expect(clippy::disallowed_methods, reason = "simulates a configuration management tool")]
    pub(crate) fn write_own_spec(&self, number: u8, extra: &str) -> Result<()> {
        fs::write(self.own_spec(number), self.spec_text(extra)?).context("write the host's spec")
    }

    pub(crate) fn own_spec(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("cluster{number}.toml"))
    }

    /// Rewrites the operator's spec from scratch, with `extra` and the nodes of `numbers`.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    pub(crate) fn write_spec(&self, extra: &str) -> Result<()> {
        fs::write(self.spec(), self.spec_text(extra)?).context("write cluster.toml")
    }

    fn spec_text(&self, extra: &str) -> Result<String> {
        if let Some(production) = &self.production {
            return self.production_spec(production, extra);
        }
        let root = self.root.path().display();
        let binary = self.binary.as_ref().map_or_else(String::new, |binary| {
            format!("[defaults]\nbinary = \"{}\"\n", binary.display())
        });
        let plaintext = if extra.contains("[tls]") { "" } else { "\n[tls]\nmode = \"off\"\n" };
        let extra = super::choices::declined(&format!("{extra}{plaintext}"));
        let mut spec =
            format!("[cluster]\nname = \"many\"\ndir = \"{root}/data\"\n\n{binary}{extra}\n");
        for number in &self.numbers {
            let host = self.host(*number);
            let port = self.peer_port;
            write!(
                spec,
                "\n[[node]]\nname = \"n{number}\"\nhost = \"{host}\"\npeer-port = {port}\ndata-dir = \"{root}/{}/n{number}\"\n",
                self.data_dir
            )?;
        }
        Ok(spec)
    }

    /// The operator's spec.
    pub(crate) fn spec(&self) -> PathBuf {
        self.root.path().join("cluster.toml")
    }

    /// The state dir of a host's agent.
    pub(crate) fn state_dir(&self, number: u8) -> PathBuf {
        if self.production.is_some() {
            return self.file(number, production::STATE_ROOT).join("agent");
        }
        self.root.path().join(format!("agent{number}"))
    }

    /// The data dir of a host's node.
    pub(crate) fn data_dir(&self, number: u8) -> PathBuf {
        if self.production.is_some() {
            return self.file(number, self.data_dir_on_host(number));
        }
        self.root.path().join(format!("{}/n{number}", self.data_dir))
    }

    /// The name of a host's node. `init` numbers the nodes from 1.
    pub(crate) fn node(&self, number: u8) -> String {
        format!("n{}", if self.production.is_some() { number - 14 } else { number })
    }

    fn index(&self, number: u8) -> usize {
        self.all.iter().position(|known| *known == number).expect("the host belongs to this test")
    }

    /// A host's name in the spec.
    pub(crate) fn host(&self, number: u8) -> String {
        self.names.get(&number).cloned().unwrap_or_else(|| netns::address(number))
    }

    /// Starts a host's agent and waits until it serves, or waits to be enrolled.
    pub(crate) fn start_agent(&mut self, number: u8) -> Result<()> {
        let ready = [phrases::agent::LISTENING, phrases::agent::APPLY_ON_OPERATOR_MACHINE];
        let serves = |text: String| ready.iter().flat_map(|it| text.matches(it)).count();
        let before = serves(self.log_of(number));
        self.begin_agent(number)?;
        let up = wait::until_blocking(Duration::from_secs(20), "the agent serves", || {
            let log = self.log_of(number);
            if serves(log.clone()) > before {
                return Ok(true);
            }
            if self.is_dead(number) { Ok(false) } else { Err(log) }
        })?;
        ensure!(up, "the agent of host {number} exited: {}", self.log_of(number));
        Ok(())
    }

    /// Starts a host's agent without waiting for it.
    pub(crate) fn begin_agent(&mut self, number: u8) -> Result<()> {
        let config = match self.production {
            Some(_) => production::AGENT_CONFIG.into(),
            None => self.write_agent_config(number)?,
        };
        let machine = self.machine(number)?;
        let log = self.root.path().join(format!("agent{number}.log"));
        let (environment, program) = (self.environment_of(number)?, self.program_of(number));
        let started = self.network.on(number, move || {
            machine.enter()?;
            let config = config.display().to_string();
            let arguments = ["agent".to_owned(), "--config".to_owned(), config];
            Process::start(&program, &arguments, &environment, &log)
        });
        let process = joined(started)?;
        let index = self.index(number);
        self.agents[index] = Some(process);
        Ok(())
    }

    /// Writes the `agent.toml` of a host that has not run `join`, and returns its path.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    fn write_agent_config(&self, number: u8) -> Result<PathBuf> {
        let config = self.root.path().join(format!("agent{number}.toml"));
        let how = if self.agents_have == AgentsHave::Tls { "" } else { "insecure = true\n" };
        let text = format!(
            "[agent]\nhost = \"{}\"\nstate-dir = \"{}\"\n{how}",
            self.host(number),
            self.state_dir(number).display()
        );
        let mut own = String::new();
        if let Some(listen) = self.listens.get(&number) {
            writeln!(own, "listen = \"{listen}\"")?;
        }
        if self.agents_have == AgentsHave::OwnSpecs {
            writeln!(own, "spec = \"{}\"", self.own_spec(number).display())?;
        }
        writeln!(own, "[allow]\n{}", self.allow)?;
        if let Some(binary) = &self.binary {
            writeln!(own, "binaries = \"{}\"", binary.display())?;
        }
        if self.agents_have == AgentsHave::Tls {
            writeln!(own, "[tls]\ndir = \"{}\"", self.pki().display())?;
        }
        fs::write(&config, text + &own)?;
        Ok(config)
    }

    /// Sends SIGKILL to a host's agent. Its node keeps running.
    pub(crate) fn kill_agent(&mut self, number: u8) {
        let index = self.index(number);
        if let Some(mut agent) = self.agents[index].take() {
            agent.kill();
        }
    }

    /// Sends a signal to a host's agent.
    pub(crate) fn signal_agent(&self, number: u8, signal: Signal) -> Result<()> {
        let agent = self.agents[self.index(number)].as_ref();
        agent.context("no agent runs")?.signal(signal)
    }

    /// Simulates the loss of an agent's state disk. The agent must not be running.
    #[expect(clippy::disallowed_methods, reason = "simulates a lost disk")]
    pub(crate) fn lose_state(&self, number: u8) -> Result<()> {
        let state = self.state_dir(number);
        fs::rename(&state, state.with_extension("lost")).context("move the agent's state away")
    }

    /// Copies a host's control state. Its agent must not be running.
    pub(crate) fn copy_control_state(&self, number: u8) -> Result<PathBuf> {
        let keep = self.root.path().join(format!("control{number}"));
        copy_dir(&self.state_dir(number).join("control"), &keep)?;
        Ok(keep)
    }

    /// Replaces a host's control state with an earlier copy.
    #[expect(clippy::disallowed_methods, reason = "simulates a replaced disk")]
    pub(crate) fn put_control_state_back(&self, number: u8, keep: &Path) -> Result<()> {
        let live = self.state_dir(number).join("control");
        fs::rename(&live, live.with_extension("newer"))?;
        fs::rename(keep, &live).context("restore the control state")
    }

    /// The directory of a host's member records in the production profile.
    pub(crate) fn records_dir(&self, number: u8) -> PathBuf {
        self.state_dir(number).with_file_name("nodes")
    }

    /// The high-water mark of a host's control member, which is stored outside its state directory.
    pub(crate) fn control_mark(&self, number: u8) -> Result<String> {
        let mark = self.records_dir(number).join(format!("control-{}", netns::address(number)));
        fs::read_to_string(&mark).with_context(|| mark.display().to_string())
    }

    /// The log of a host's agent.
    pub(crate) fn log_of(&self, number: u8) -> String {
        let path = self.root.path().join(format!("agent{number}.log"));
        fs::read_to_string(path).unwrap_or_default()
    }

    /// Kills a host's agent, shims and node. With the production profile, the host has a new boot
    /// ID when [`Hosts::start_agent`] boots it again.
    pub(crate) fn power_off(&mut self, number: u8) -> Result<()> {
        self.kill_agent(number);
        if self.production.is_some() {
            self.network.kill_processes(number)?;
            return self.new_boot_id(number);
        }
        let markers = [
            self.state_dir(number).display().to_string(),
            self.root.path().join(format!("data/n{number}")).display().to_string(),
        ];
        let gone = || {
            let all = manager::processes_of(&markers)?;
            manager::kill_all(&all);
            if all.is_empty() { Ok(()) } else { Err(anyhow!("{all:?}")) }
        };
        wait::until_blocking(Duration::from_secs(20), "the host is off", gone)
    }

    /// Runs `apply`, which must succeed.
    pub(crate) fn apply(&self) -> Result<()> {
        let said = self.run(&["apply", "cluster.toml", "--timeout", "90s"])?;
        ensure!(said.code == 0, "apply: {said:?}");
        Ok(())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(said) = self.run(&["status"])
        {
            {
                eprintln!("status at the failure:\n{}{}", said.out, said.err);
            }
        }
        self.agents.clear();
        if self.production.is_some() {
            for number in self.all.iter().chain(&[OPERATOR]) {
                drop(self.network.kill_processes(*number));
            }
        }
        let markers = [self.root.path().display().to_string()];
        let gone =
            wait::until_blocking(Duration::from_secs(20), "all processes have exited", || {
                let left = manager::processes_of(&markers).unwrap_or_default();
                manager::kill_all(&left);
                if left.is_empty() { Ok(()) } else { Err(left) }
            });
        drop(gone);
        super::logs::collect_all(self.root.path());
    }
}

/// Copies a directory recursively.
pub(crate) fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
        }
    }
    Ok(())
}
