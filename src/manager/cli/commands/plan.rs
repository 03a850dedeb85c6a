//! `plan`: shows the settings that `apply` would change, and its steps.

use clap::Args;
use ops::{
    outcome::{Failure, Outcome},
    provision::ssh::Setup,
    reporter::Output,
};

use crate::{
    apply_spec::{current, preview},
    options::{AgentArgs, SpecArgument, SshArgs, output_format, parsed::Parsed},
    ui::{Session, confirm},
};

#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Exit with status 10 if there are changes, and 0 if there are none
    #[arg(long)]
    exit_code: bool,
    /// Accept a spec that undoes later revisions on purpose, as after `git revert`
    #[arg(long)]
    revert: bool,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
}

pub(crate) async fn run(plan: &Plan, session: &mut Session) -> Result<Outcome, Failure> {
    let loaded = current(&plan.spec.file(), &plan.agent_options, session).await?.loaded;
    if plan.revert {
        confirm::allow_revert(&loaded, session);
    }
    let setup = Setup::new(&loaded.spec, &plan.ssh, &plan.agent_options, plan.output);
    Box::pin(preview(&loaded, setup, plan.exit_code, session)).await
}
