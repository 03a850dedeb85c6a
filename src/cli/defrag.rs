//! `defrag`: asks the leader agent to defragment every member.

use clap::Args;
use tonic::{Code, Status};
use wire::agentpb::DefragmentRequest;

use crate::{
    connect,
    options::{AgentOption, Output, SpecOption},
    outcome::{Failure, Outcome, REFUSED},
    screen::{self, Screen},
};

#[derive(Debug, Args)]
pub(crate) struct Defrag {
    /// Compact all history first. Old revisions become unreadable, and lagging watchers must
    /// resynchronise
    #[arg(long)]
    compact: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    reach: AgentOption,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn defrag(arguments: &Defrag, screen: &mut Screen) -> Result<Outcome, Failure> {
    let Defrag { compact, output, reach, spec } = arguments;
    let mut agent = connect::agent_for(&spec.file, reach).await?;
    let lines = agent.defragment(DefragmentRequest { compact: *compact }).await.map_err(refused)?;
    let interrupted =
        "interrupted; the agents continue defragmenting. Run `etcd-manager events` for the result";
    screen::follow_with_message(interrupted, lines.into_inner(), *output, screen).await
}

fn refused(status: Status) -> Failure {
    if status.code() == Code::Unimplemented {
        return Failure::new(
            REFUSED,
            "the agent is too old to defragment members; upgrade it first",
        );
    }
    status.into()
}
