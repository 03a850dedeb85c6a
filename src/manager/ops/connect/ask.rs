//! The read-only calls that many commands make.

use agent::StatusReport;
use spec::Lineage;
use tonic::transport::Channel;
use wire::agentpb::{SpecRequest, SpecResponse, StatusRequest, agent_client::AgentClient};

use crate::outcome::Failure;

/// Fetches the applied spec and how `text` relates to it. Returns `None` if no spec is applied.
pub async fn applied_spec(
    agent: &mut AgentClient<Channel>,
    text: &str,
) -> Result<Option<SpecResponse>, Failure> {
    let answer = agent.spec(SpecRequest { text: text.to_owned() }).await?.into_inner();
    Ok(Some(answer).filter(|spec| !spec.text.is_empty()))
}

pub async fn status(agent: &mut AgentClient<Channel>) -> Result<StatusReport, Failure> {
    let answer = agent.status(StatusRequest {}).await?.into_inner();
    serde_json::from_str(&answer.json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's status: {error}")))
}

/// Fetches the generation record. Returns `None` before the first bootstrap.
pub async fn lineage(agent: &mut AgentClient<Channel>) -> Result<Option<Lineage>, Failure> {
    let json = agent.status(StatusRequest {}).await?.into_inner().lineage_json;
    if json.is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&json).map(Some).map_err(|error| {
        Failure::failed(format!("cannot parse the agent's cluster record: {error}"))
    })
}
