//! `leader move`: has the agents transfer etcd's leadership.

use clap::{Args, Subcommand};
use tonic::Code;
use wire::agentpb::{HelloRequest, MoveLeaderRequest};

use crate::{
    connect,
    options::{AgentOption, Output, SpecOption},
    outcome::{Failure, Outcome, REFUSED},
    screen::{self, Screen},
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
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    reach: AgentOption,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(leader: &Leader, screen: &mut Screen) -> Result<Outcome, Failure> {
    let Verb::Move(arguments) = &leader.verb;
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.reach).await?;
    let lines = match agent.move_leader(MoveLeaderRequest { node: arguments.node.clone() }).await {
        Ok(lines) => lines.into_inner(),
        Err(status) if status.code() == Code::Unimplemented => {
            let host = agent.hello(HelloRequest {}).await?.into_inner().host;
            let host = if host.is_empty() { "this machine" } else { &host };
            let text =
                format!("the agent on {host} is too old for `leader move`; upgrade it first");
            return Err(Failure::new(REFUSED, text));
        }
        Err(status) => return Err(status.into()),
    };
    let interrupted = "interrupted; `etcd-manager status` shows the current leader";
    screen::follow_with_message(interrupted, lines, arguments.output, screen).await
}
