//! `start`: starts stopped nodes.

use clap::Args;
use ops::outcome::{Failure, Outcome};
use wire::agentpb::StartRequest;

use crate::{options::RequestArgs, requests::agent_to_ask, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Node names [default: all nodes]
    pub(crate) nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(start: &Start, session: &mut Session) -> Result<Outcome, Failure> {
    let request_args = &start.request;
    let mut agent =
        agent_to_ask(&request_args.spec.file, &request_args.agent_options, session).await?;
    let request =
        StartRequest { nodes: start.nodes.clone(), timeout_ms: request_args.timeout_ms() };
    let lines = agent.start(request).await?.into_inner();
    session.follow(lines, start.request.output).await
}
