//! The read-only calls that many commands make.

use agent::StatusReport;
use spec::Lineage;
use tonic::{Code, transport::Channel};
use wire::agentpb::{SpecRequest, SpecResponse, StatusRequest, agent_client::AgentClient};

use crate::outcome::Failure;

/// Fetches the applied spec and how `text` relates to it. Returns `None` if no spec is applied or
/// the agent is too old to report it.
pub async fn applied_spec(
    agent: &mut AgentClient<Channel>,
    text: &str,
) -> Result<Option<SpecResponse>, Failure> {
    match agent.spec(SpecRequest { text: text.to_owned() }).await {
        Ok(answer) => Ok(Some(answer.into_inner()).filter(|spec| !spec.text.is_empty())),
        // Older agents deny the reader role every call that they do not know.
        Err(status) if [Code::Unimplemented, Code::PermissionDenied].contains(&status.code()) => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
    }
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
