//! Explains why an agent rejects a spec that this program accepts. A current agent names the hosts
//! that are too old, but an old one can only report the new syntax as a mistake.

use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use crate::outcome::{BAD_SPEC, Failure, Outcome, REFUSED};

/// A spec of this entry version or a later one has syntax that release e3bad29 lacks.
const RECENT_VERSION: u32 = 12;

/// Turns an agent's verdict that `spec` is invalid into a refusal that names the agent's host.
pub async fn explain(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    failure: Failure,
) -> Failure {
    if failure.code != BAD_SPEC || spec.entry_version < RECENT_VERSION {
        return failure;
    }
    let Ok(hello) = agent.hello(HelloRequest {}).await else { return failure };
    let host = Some(hello.into_inner().host).filter(|host| !host.is_empty());
    let text = format!(
        "{}\nthe spec is valid, but the agent on {} is too old to read it; nothing was changed. \
         Upgrade all agents first",
        failure.text,
        host.as_deref().unwrap_or("this machine")
    );
    Failure::new(REFUSED, text.trim_start())
}

/// Like [`explain`], for a verdict that has been printed already.
pub async fn check(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    outcome: Outcome,
) -> Result<Outcome, Failure> {
    let failure = explain(agent, spec, Failure::new(outcome.code(), "")).await;
    if failure.text.is_empty() { Ok(outcome) } else { Err(failure) }
}
