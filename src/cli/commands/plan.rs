//! `plan`: shows the steps that `apply` would take.

use clap::Args;
use ops::{
    environment::Environment,
    outcome::{Failure, Outcome},
    provision::ssh::Setup,
    reporter::Output,
};

use crate::{
    apply_spec::{current, preview},
    options::{AgentArgs, SpecArgument, SshArgs, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
}

pub(crate) async fn run(
    plan: &Plan,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let loaded = current(&plan.spec.file(), &plan.agent_options, ui).await?.loaded;
    let setup = Setup::new(&loaded.spec, &plan.ssh, &plan.agent_options, plan.output);
    Box::pin(preview(&loaded, setup, environment, ui)).await
}
