//! Runs `etcd-manager` on a test's machines.

use std::{path::PathBuf, process::Command, thread::JoinHandle};

use anyhow::{Context, Result, ensure};

use super::{Hosts, OPERATOR, joined};
use crate::harness::{ctl::Said, manager::confirmed};

impl Hosts {
    /// Runs `etcd-manager` on the operator's machine.
    ///
    /// # Errors
    /// If it cannot be started. A non-zero exit status is not an error.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<Said> {
        joined(self.run_in_background(arguments))
    }

    /// Like [`Hosts::run`], for a command that must succeed. Returns its standard output.
    pub(crate) fn succeed(&self, arguments: &[&str]) -> Result<String> {
        let output = self.run(arguments)?;
        ensure!(output.code == 0, "{arguments:?}: {output:?}");
        Ok(output.out)
    }

    /// Runs a shell command as root on a host. It must succeed.
    pub(crate) fn shell(&self, number: u8, command: &str) -> Result<()> {
        let output = joined(self.run_on(number, "/bin/sh".into(), &["-c", command]))?;
        ensure!(output.code == 0, "{command}: {output:?}");
        Ok(())
    }

    /// Like [`Hosts::run`], in the background.
    pub(crate) fn run_in_background(&self, arguments: &[&str]) -> JoinHandle<Result<Said>> {
        self.run_on(OPERATOR, self.manager(), &confirmed(arguments))
    }

    /// A machine's contexts file, which replaces that of the user who runs the tests.
    pub(crate) fn contexts_of(&self, machine: u8) -> PathBuf {
        self.root.path().join(format!("contexts{machine}.toml"))
    }

    /// Runs any program on any machine, in the background.
    #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
    pub(crate) fn run_on(
        &self,
        machine: u8,
        program: PathBuf,
        arguments: &[&str],
    ) -> JoinHandle<Result<Said>> {
        let mut arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        let contexts = self.contexts_of(machine).display().to_string();
        let mut variables = vec![("ETCD_MANAGER_CONTEXTS".to_owned(), contexts)];
        if arguments.first().is_some_and(|command| command != "pki") {
            let shown = self.shown().into_iter();
            if self.shows_by_variables {
                let name = |option: &str| format!("ETCD_MANAGER_{}", option.to_uppercase());
                variables.extend(shown.map(|(option, file)| (name(option), file)));
            } else {
                arguments.extend(shown.flat_map(|(option, file)| [format!("--{option}"), file]));
            }
        }
        let dir = self.root.path().to_owned();
        let apart = self.machine(machine);
        self.network.on(machine, move || {
            apart?.enter()?;
            let output = Command::new(program)
                .args(arguments)
                .envs(variables)
                .current_dir(dir)
                .output()
                .context("run etcd-manager")?;
            Ok(output.into())
        })
    }
}
