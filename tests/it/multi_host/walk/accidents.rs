//! Performs the operation and the accidents of a step, then makes the hosts and the network work again.
#![expect(clippy::disallowed_methods, reason = "accidents damage files at chosen times")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread::{JoinHandle, sleep},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{
    claims,
    links::Filter,
    operator,
    steps::{Accident, Fault, Operation, Step},
};
use crate::{
    harness::{
        ctl::Said,
        hosts::{Build, Hosts, OPERATOR, joined},
        wait,
    },
    multi_host::disaster::wipe,
};

/// The `--timeout` of an operation, and how long it may take in all.
const TIMEOUT: &str = "20s";
const COMMAND_MAX: Duration = Duration::from_secs(90);
/// A partition or a killed agent lasts long enough for an election.
const OUTAGE: Duration = Duration::from_secs(5);
/// The time that the agents get to notice a partial failure.
const SETTLING: Duration = Duration::from_secs(20);
/// The directories that a snapshot of a host covers.
const REVERTED: [&str; 2] = ["/var/lib/etcd-manager", "/var/backups/etcd"];

/// The hosts during a step.
pub(super) struct Site<'a> {
    hosts: &'a mut Hosts,
    /// The revision before the step.
    revision: i64,
    commands: Vec<(String, JoinHandle<Result<Said>>)>,
    without_agent: BTreeSet<u8>,
    erased: BTreeSet<u8>,
    cut_off: BTreeSet<u8>,
    faults: Vec<Fault>,
    filters: Vec<Filter>,
}

impl<'a> Site<'a> {
    pub(super) fn new(hosts: &'a mut Hosts, revision: i64) -> Self {
        let [without_agent, erased, cut_off] = Default::default();
        let (commands, faults, filters) = Default::default();
        Self { hosts, revision, commands, without_agent, erased, cut_off, faults, filters }
    }

    pub(super) fn disturb(mut self, step: &Step) -> Result<()> {
        for (_, accident) in &step.accidents {
            if let Accident::Revert(number) = accident {
                self.take_snapshot(*number)?;
            }
        }
        self.start(&step.operation)?;
        for (delay_ms, accident) in &step.accidents {
            sleep(Duration::from_millis(*delay_ms));
            self.cause(accident)?;
        }
        self.repair()
    }

    fn start(&mut self, operation: &Operation) -> Result<()> {
        let command = match operation {
            Operation::Apply(value) => {
                self.hosts.set(&format!("[defaults.flags]\nmax-txn-ops = {value}"))?;
                "apply".to_owned()
            }
            Operation::RestartAll => "restart --all".to_owned(),
            Operation::Stop(number) => format!("stop {}", self.hosts.node(*number)),
            Operation::Replace(number) => format!("member replace {}", self.hosts.node(*number)),
            Operation::MoveLeader(number) => format!("leader move {}", self.hosts.node(*number)),
            Operation::Drain(number) => format!("drain {}", self.hosts.host(*number)),
            Operation::Patch(number) => patch_command(self.hosts, *number),
            Operation::Undrain(number) => format!("undrain {}", self.hosts.host(*number)),
            Operation::Prefer(number) => {
                prefer(self.hosts, *number)?;
                "apply".to_owned()
            }
            Operation::Usage => "backup usage".to_owned(),
            Operation::Wait => format!("status --wait --timeout {TIMEOUT}"),
            Operation::Backup => "backup create".to_owned(),
            Operation::Defragment => "defrag".to_owned(),
            Operation::Restore => {
                format!("restore --allow-weaker-auth --revision {}", self.revision)
            }
            Operation::Recover(victims) => {
                self.reboot(victims, lose_disk)?;
                self.hosts.leader()?;
                "recover".to_owned()
            }
        };
        self.spawn(command);
        Ok(())
    }

    fn spawn(&mut self, command: String) {
        let running = self.hosts.run_in_background(&operator::arguments(&command, TIMEOUT));
        self.commands.push((command, running));
    }

    fn cause(&mut self, accident: &Accident) -> Result<()> {
        match accident {
            Accident::PowerLoss => self.reboot(&self.hosts.numbers.clone(), |_, _| Ok(()))?,
            Accident::Reboot(number) => self.reboot(&[*number], |_, _| Ok(()))?,
            Accident::LostDisks(victims) => self.reboot(victims, lose_disk)?,
            Accident::Revert(number) => self.reboot(&[*number], revert)?,
            Accident::Reinstall(number) => {
                if self.erased.insert(*number) {
                    self.hosts.erase(*number)?;
                }
            }
            Accident::Partition(number) => {
                self.hosts.network.cut(*number)?;
                self.cut_off.insert(*number);
            }
            Accident::KillAgent(number) => {
                self.hosts.kill_agent(*number);
                self.without_agent.insert(*number);
            }
            Accident::Interrupt => self.signal(OPERATOR, Signal::SIGINT)?,
            Accident::BadSetting => {
                let token = "jwt,priv-key=/etc/etcd/missing.key,sign-method=RS256";
                self.hosts.set(&format!("[defaults.flags]\nauth-token = \"{token}\""))?;
                self.spawn("apply".to_owned());
            }
            Accident::Second(operation) => self.start(operation)?,
            Accident::Partial(fault) => self.impair(*fault)?,
        }
        Ok(())
    }

    fn impair(&mut self, fault: Fault) -> Result<()> {
        self.filters.extend(Filter::install(self.hosts, fault, self.faults.len())?);
        self.faults.push(fault);
        // The operation or an earlier accident may have ended the process.
        if let Fault::HungNode(number) = fault
            && let Some(pid) = self.hosts.running_node(number)?
        {
            kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap_or_default();
        }
        if let Fault::HungAgent(number) = fault
            && !self.hosts.is_dead(number)
        {
            self.hosts.signal_agent(number, Signal::SIGSTOP)?;
        }
        Ok(())
    }

    /// Checks the claims of `status` during the partial failures, and ends them.
    fn end_faults(&mut self) -> Result<()> {
        if self.faults.is_empty() {
            return Ok(());
        }
        sleep(SETTLING);
        let checked = claims::check(self.hosts, &self.faults);
        self.filters.drain(..).try_for_each(Filter::remove)?;
        self.hosts.numbers.iter().try_for_each(|number| self.signal(*number, Signal::SIGCONT))?;
        checked
    }

    /// Powers the hosts off together, applies `fault` to each, and boots them.
    fn reboot(&mut self, victims: &[u8], fault: fn(&Hosts, u8) -> Result<()>) -> Result<()> {
        let victims = victims.iter().copied().filter(|it| !self.erased.contains(it));
        victims.clone().try_for_each(|number| self.hosts.power_off(number))?;
        for number in victims {
            fault(self.hosts, number)?;
            self.without_agent.remove(&number);
            self.hosts.begin_agent(number)?;
        }
        Ok(())
    }

    fn signal(&self, machine: u8, signal: Signal) -> Result<()> {
        for pid in self.hosts.network.processes(machine)? {
            // The process may have exited since it was listed.
            kill(Pid::from_raw(pid), signal).unwrap_or_default();
        }
        Ok(())
    }

    fn take_snapshot(&self, number: u8) -> Result<()> {
        self.signal(number, Signal::SIGSTOP)?;
        for dir in REVERTED.map(|dir| self.hosts.file(number, dir)) {
            let copied = Command::new("cp").arg("-a").args([&dir, &snapshot_of(&dir)]).status()?;
            ensure!(copied.success(), "cannot copy {}", dir.display());
        }
        self.signal(number, Signal::SIGCONT)
    }

    /// Provides what R19 assumes: working hosts, and a valid spec file.
    fn repair(mut self) -> Result<()> {
        let Self { hosts, without_agent, erased, cut_off, .. } = &mut self;
        if !(without_agent.is_empty() && cut_off.is_empty()) {
            sleep(OUTAGE);
        }
        cut_off.iter().try_for_each(|number| hosts.network.heal(*number))?;
        without_agent.difference(erased).try_for_each(|number| hosts.begin_agent(*number))?;
        self.end_faults()?;
        let Self { hosts, commands, erased, .. } = self;
        erased.iter().try_for_each(|number| hosts.join(*number, Build::This))?;
        for (command, running) in commands {
            let has_returned = || running.is_finished().then_some(()).ok_or("it still runs");
            wait::until_blocking(COMMAND_MAX, &format!("`{command}` returns"), has_returned)?;
            let output = joined(running)?;
            operator::show(&command, &output);
            let patched = hosts.numbers.iter().find(|it| command == patch_command(hosts, **it));
            if let Some(number) = patched.copied().filter(|_| output.code == 0) {
                hosts.power_off(number)?;
                hosts.begin_agent(number)?;
            }
        }
        hosts.edit_spec(|spec| {
            spec["defaults"]["flags"].as_table_mut().context("flags")?.remove("auth-token");
            Ok(())
        })
    }
}

fn patch_command(hosts: &Hosts, number: u8) -> String {
    format!("drain {} --until-reboot", hosts.host(number))
}

fn prefer(hosts: &Hosts, number: u8) -> Result<()> {
    let name = hosts.node(number);
    hosts.edit_spec(|spec| {
        for node in spec["node"].as_array_mut().context("the nodes")? {
            let value = if node["name"].as_str() == Some(&name) { "prefer" } else { "any" };
            node.as_table_mut().context("a node")?.insert("leader".to_owned(), value.into());
        }
        Ok(())
    })
}

/// Empties the cluster's directory: the data, and whatever is staged or archived next to it.
fn lose_disk(hosts: &Hosts, number: u8) -> Result<()> {
    wipe(hosts.data_dir(number).parent().context("the cluster's directory")?)
}

fn snapshot_of(dir: &Path) -> PathBuf {
    dir.with_extension("snapshot")
}

fn revert(hosts: &Hosts, number: u8) -> Result<()> {
    for dir in REVERTED.map(|dir| hosts.file(number, dir)) {
        wipe(&dir)?;
        fs::rename(snapshot_of(&dir), dir)?;
    }
    Ok(())
}
