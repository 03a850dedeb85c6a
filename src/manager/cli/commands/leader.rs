//! `leader move`: has the agents transfer etcd's leadership.

use clap::{Args, Subcommand};
use ops::{
    connect,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use wire::agentpb::MoveLeaderRequest;

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Leader {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Make a healthy voter the leader
    Move(Move),
}

#[derive(Debug, Args)]
struct Move {
    /// Name of the new leader
    node: String,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(leader: &Leader, ui: &mut Ui) -> Result<Outcome, Failure> {
    let Verb::Move(arguments) = &leader.verb;
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.agent_options).await?;
    let request = MoveLeaderRequest { node: arguments.node.clone() };
    let lines = agent.move_leader(request).await?.into_inner();
    let interrupted = "interrupted; `etcd-manager status` shows the current leader";
    ui.follow_with_message(interrupted, lines, arguments.output).await
}
