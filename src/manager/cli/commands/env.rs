//! `env`: prints a node's environment variables.

use clap::{Args, ValueEnum};
use ops::{
    connect,
    outcome::{Failure, Outcome},
    provision::eject::systemd,
};

use crate::{
    options::{AgentArgs, SpecOption, parsed::Parsed},
    ui::Session,
    variables::{json, lineage, node, or_find, program::ProgramOption, shell},
};

#[derive(Debug, Args)]
pub(crate) struct Env {
    /// Node name
    pub(crate) node: String,
    /// Output format
    #[arg(long = "output", value_name = "OUTPUT", value_enum, default_value_t)]
    pub(crate) format: Form,
    #[command(flatten)]
    program: ProgramOption,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

/// The value of `env --output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Form {
    /// `export NAME='value'`
    #[default]
    Shell,
    /// For systemd's `EnvironmentFile=`
    Systemd,
    /// A JSON object
    Json,
}

pub(crate) async fn run(env: &Env, session: &mut Session) -> Result<Outcome, Failure> {
    let (spec, agent) = connect::spec_or_applied(&env.spec.file, &env.agent_options).await?;
    let node = node(&spec, &env.node)?;
    let agent = or_find(agent, &spec, &env.agent_options).await;
    let lineage = lineage(&spec, agent.clone(), session).await?;
    let mut variables = spec::environment(&spec, node, &lineage);
    if let Some(program) = Box::pin(env.program.resolve(&spec, node, agent, session)).await {
        variables = program.translate_environment(&variables);
    }
    session.print(&match env.format {
        Form::Shell => shell(&variables),
        Form::Systemd => systemd(&variables),
        Form::Json => json(&variables),
    });
    Ok(Outcome::Done)
}
