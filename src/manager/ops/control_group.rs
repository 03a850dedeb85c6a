//! Inspects and re-forms the control group, for `control recover` and `recover --lost`.

use std::{collections::BTreeSet, time::Duration};

use agent::{GroupVerdict, VoterState};
use serde_json::Value;
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{MajorityRequest, MajorityResponse, agent_client::AgentClient};

use crate::{
    connect::{self, options::AgentOptions},
    outcome::{Failure, HELD, REFUSED},
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The control group, as seen by the agent that would start the next one.
#[derive(Debug)]
pub struct Group<'a> {
    spec: &'a ClusterSpec,
    /// The hosts that the operator confirms to be permanently off.
    lost: &'a [String],
    agent_options: AgentOptions,
    pub found: MajorityResponse,
}

impl<'a> Group<'a> {
    /// Polls the agents. Changes nothing.
    pub async fn inspect(
        spec: &'a ClusterSpec,
        lost: &'a [String],
        agent_options: &AgentOptions,
    ) -> Result<Self, Failure> {
        let answers = Box::pin(connect::answering(spec, lost, agent_options));
        let (found, answers) =
            tokio::join!(Box::pin(inspect_group(spec, lost, agent_options)), answers);
        let (mut found, agent_options) = found?;
        if found.refused.is_empty() {
            found.refused = answers.unwrap_or_default();
        }
        Ok(Self { spec, lost, agent_options, found })
    }

    pub async fn agent(&self) -> Result<AgentClient<Channel>, Failure> {
        Box::pin(connect::first_agent(self.spec, &self.agent_options)).await
    }

    /// Abandons the group. Returns the ID of the new one.
    pub async fn begin(&self) -> Result<u64, Failure> {
        let mut agent = self.agent().await?;
        Ok(agent.begin_successor(request(self.lost, self.spec)).await?.into_inner().group)
    }

    /// The reasons for the verdict `wait`.
    pub fn obstacles(&self) -> Vec<String> {
        let obstacles = self.listed("unblocked_by");
        obstacles.iter().filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Whether an agent answers that has lost its control state.
    pub fn has_replaced_agents(&self) -> bool {
        self.listed("agents").iter().any(|agent| agent["state"] == VoterState::Replaced.as_str())
    }

    /// Whether the agent of a remaining host has yet to join.
    pub fn awaits_agents(&self) -> bool {
        self.found.awaited.iter().any(|host| !self.lost.contains(host))
    }

    fn listed(&self, field: &str) -> Vec<Value> {
        let document: Value = serde_json::from_str(&self.found.json).unwrap_or_default();
        document[field].as_array().cloned().unwrap_or_default()
    }

    /// Waits until group `number` has a leader and includes the agents of all hosts that are not lost.
    pub async fn await_agents(&self, number: u64, limit: Duration) -> Result<(), Failure> {
        let mut awaited = None;
        let all_there = async {
            loop {
                if let Some(missing) = self.missing(number).await {
                    let is_over = missing.is_empty();
                    awaited = Some(missing);
                    if is_over {
                        return;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let is_in_time = tokio::time::timeout(limit, all_there).await.is_ok();
        match awaited {
            Some(_) if is_in_time => Ok(()),
            Some(missing) => {
                let text = format!(
                    "the control group is recovered, but is still waiting for {}",
                    missing.join(", ")
                );
                Err(Failure::new(HELD, text))
            }
            None => Err(Failure::failed(format!(
                "control group {number:x} has no leader after {limit:?}. Check the agent's log, then run the same command to resume"
            ))),
        }
    }

    /// The hosts whose agents have not joined yet, or `None` until the group has a leader.
    async fn missing(&self, number: u64) -> Option<Vec<String>> {
        let found = ask(self.spec, &self.agent_options, &MajorityRequest::default()).await.ok()?;
        let mut awaited = found.awaited;
        awaited.retain(|host| !self.lost.contains(host));
        (found.group == number && GroupVerdict::Majority.is(&found.verdict)).then_some(awaited)
    }
}

fn request(lost: &[String], spec: &ClusterSpec) -> MajorityRequest {
    let hosts: BTreeSet<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
    let agents = hosts.into_iter().map(|host| format!("{host}:{}", spec.agent.port));
    MajorityRequest { confirm_lost: lost.to_vec(), agents: agents.collect() }
}

/// Gets the state of the group from the agent that would start the new one, and returns how to
/// reach that agent.
async fn inspect_group(
    spec: &ClusterSpec,
    lost: &[String],
    agent_options: &AgentOptions,
) -> Result<(MajorityResponse, AgentOptions), Failure> {
    let AgentOptions { agent, tls } = agent_options;
    let at = |agent: Option<String>| AgentOptions { agent, tls: tls.clone() };
    let request = request(lost, spec);
    let mut agent_options = at(agent.clone());
    let mut found = ask(spec, &agent_options, &request).await;
    if agent.is_none() {
        // This machine's agent may have lost its state. Another agent then knows the group.
        let is_lost = |address: &str| {
            address.rsplit_once(':').is_some_and(|(host, _)| lost.iter().any(|it| it == host))
        };
        for address in request.agents.iter().filter(|address| !is_lost(address)) {
            if !found.as_ref().is_err_and(|failure| failure.code == REFUSED) {
                break;
            }
            agent_options = at(Some(address.clone()));
            found = ask(spec, &agent_options, &request).await.or(found);
        }
    }
    let found = found?;
    if found.is_successor || found.successor_address.is_empty() {
        return Ok((found, agent_options));
    }
    let agent_options = at(Some(found.successor_address));
    Ok((ask(spec, &agent_options, &request).await?, agent_options))
}

async fn ask(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    request: &MajorityRequest,
) -> Result<MajorityResponse, Failure> {
    let mut agent = Box::pin(connect::first_agent(spec, agent_options)).await?;
    Ok(agent.majority(request.clone()).await?.into_inner())
}
