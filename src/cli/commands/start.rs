//! `start`: starts stopped nodes.

use clap::Args;
use ops::{
    environment::Environment,
    outcome::{Failure, Outcome},
};
use wire::agentpb::StartRequest;

use crate::{options::RequestArgs, requests::agent_to_ask, ui::Ui};

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Node names [default: all nodes]
    pub(crate) nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(
    start: &Start,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let asking = &start.request;
    let mut agent = agent_to_ask(&asking.spec.file, &asking.reach, environment, ui).await?;
    let request = StartRequest { nodes: start.nodes.clone(), timeout_ms: asking.timeout_ms() };
    let lines = agent.start(request).await?.into_inner();
    ui.follow(lines, start.request.output).await
}
