//! `uninstall`: removes the manager from hosts over SSH.

use std::path::PathBuf;

use clap::Args;
use ops::{
    outcome::{Failure, Outcome},
    provision::ssh::{SshOptions, removal::Removal, shell::user_name},
};

use crate::{
    options::{AgentArgs, SpecOption, parsed::Parsed},
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct Uninstall {
    /// Addresses or names of the hosts
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<String>,
    /// Log in as root, or as a user who may use sudo
    #[arg(long, value_name = "USER", value_parser = user_name)]
    ssh: String,
    /// Directory with an etcd-manager and etcd-node that run on the hosts; repeatable [default: the
    /// directory of this program]
    #[arg(long, value_name = "DIR")]
    programs: Vec<PathBuf>,
    /// Check the hosts and list the steps, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    spec: SpecOption,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: Uninstall, session: &mut Session) -> Result<Outcome, Failure> {
    let Uninstall { hosts, ssh, programs, dry_run, spec, agent_options } = arguments;
    let removal = Removal {
        hosts: &hosts,
        options: &SshOptions { ssh: Some(ssh), programs, ..SshOptions::default() },
        file: &spec.file,
        agent_options: &agent_options,
        is_dry_run: dry_run,
    };
    removal.run(session).await
}
