//! Steps shared by the commands that send one request to an agent.

use std::path::Path;

use ops::{
    connect::{self, options::AgentOptions},
    outcome::{Failure, Outcome},
};
use spec::Loaded;
use tonic::transport::Channel;
use wire::agentpb::{PauseRequest, SpecResponse, agent_client::AgentClient};

use crate::{
    options::RequestArgs,
    ui::{Session, Ui},
};

const NO_APPLIED_SPEC: &str = "no spec has been applied yet";

pub(crate) async fn require_applied(
    agent: &mut AgentClient<Channel>,
) -> Result<SpecResponse, Failure> {
    connect::applied_spec(agent, "").await?.ok_or_else(|| Failure::failed(NO_APPLIED_SPEC))
}

/// Pauses or resumes.
pub(crate) async fn pause(
    request: PauseRequest,
    request_args: &RequestArgs,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let mut agent =
        agent_to_ask(&request_args.spec.file, &request_args.agent_options, session).await?;
    let request = PauseRequest { timeout_ms: request_args.timeout_ms(), ..request };
    let lines = agent.pause(request).await?.into_inner();
    session.follow(lines, request_args.output).await
}

/// Finds or starts the agent of the spec's cluster. If the spec file is missing, uses `--agent` or
/// this host's agent.
pub(crate) async fn agent_to_ask(
    file: &Path,
    agent_options: &AgentOptions,
    session: &mut Session,
) -> Result<AgentClient<Channel>, Failure> {
    if let Some(agent) = connect::known_agent(file, agent_options).await? {
        return Ok(agent);
    }
    let loaded = load(file, session)?;
    session.cluster.clone_from(&loaded.spec.name);
    session.find_or_start_agent(&loaded.spec, agent_options).await
}

/// Loads the spec and prints its warnings.
pub(crate) fn load(file: &Path, ui: &mut Ui) -> Result<Loaded, Failure> {
    let loaded = spec::load(file)?;
    ui.warnings(&loaded.warnings);
    Ok(loaded)
}
