//! `flags`: prints a node's settings as an etcd command line.

use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome},
};

use crate::{
    options::{AgentArgs, SpecOption, parsed::Parsed},
    ui::Session,
    variables::{command, lineage, node, or_find, program::ProgramOption},
};

#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// Node name
    pub(crate) node: String,
    #[command(flatten)]
    program: ProgramOption,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

pub(crate) async fn run(flags: &Flags, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (spec, agent) = connect::spec_or_applied(&flags.spec.file, &flags.agent_options).await?;
    let node = node(&spec, &flags.node)?;
    let agent = or_find(agent, &spec, &flags.agent_options).await;
    let lineage = lineage(&spec, agent.clone(), session).await?;
    let program = Box::pin(flags.program.resolve(&spec, node, agent, session)).await;
    let words = spec::command_line(&spec, node, &lineage, &environment.manager, program);
    session.print(&command(&words));
    Ok(Outcome::Done)
}
