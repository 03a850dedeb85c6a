//! `defrag`: asks the leader agent to defragment every member.

use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter},
};
use tonic::{Code, Status};
use wire::agentpb::DefragmentRequest;

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Defrag {
    /// Compact all history first. Old revisions become unreadable, and lagging watchers must
    /// resynchronise
    #[arg(long)]
    compact: bool,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(arguments: &Defrag, ui: &mut Ui) -> Result<Outcome, Failure> {
    let Defrag { compact, output, agent_options, spec } = arguments;
    let mut agent = connect::agent_for(&spec.file, agent_options).await?;
    let lines = agent.defragment(DefragmentRequest { compact: *compact }).await.map_err(refused)?;
    let interrupted =
        "interrupted; the agents continue defragmenting. Run `etcd-manager events` for the result";
    ui.follow_with_message(interrupted, lines.into_inner(), *output).await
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
