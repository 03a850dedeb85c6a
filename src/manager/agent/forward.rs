//! Forwards calls of the operator API to the agents of other hosts.

use std::time::Duration;

use futures::future::join_all;
use serde::de::DeserializeOwned;
use tonic::{Status, transport::Channel};
use wire::agentpb::agent_client::AgentClient;

use crate::{
    cluster::AgentContext,
    group::connection::{self, Target},
};

/// The agents that [`ask_all`] calls.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hosts<'a> {
    /// The other members of the control group, whether or not they have a node.
    Group,
    /// These hosts of the cluster.
    Named(&'a [String]),
}

/// Calls all agents concurrently, each within `limit`. `call` receives a client and its host.
/// Returns every host in order, with its answer or the reason why it gave none.
pub(crate) async fn ask_all<T, F>(
    cluster: &AgentContext,
    hosts: Hosts<'_>,
    limit: Option<Duration>,
    call: impl Fn(AgentClient<Channel>, String) -> F,
) -> Vec<(String, Result<T, String>)>
where
    F: Future<Output = Result<T, Status>>,
{
    let callees: Vec<(String, Option<String>)> = match hosts {
        Hosts::Named(hosts) => hosts.iter().map(|host| (host.clone(), None)).collect(),
        Hosts::Group => {
            let (state, own) = (cluster.control.state(), cluster.host.name().unwrap_or_default());
            let others = state.group.agents.values().filter(|agent| agent.host != own);
            others.map(|agent| (agent.host.clone(), Some(agent.address.clone()))).collect()
        }
    };
    let call = &call;
    join_all(callees.into_iter().map(|(host, address)| async move {
        let answer = async {
            let agent = match &address {
                Some(address) => agent_at(cluster, Target { host: &host, address }),
                None => agent_of(cluster, &host),
            };
            let answer = Box::pin(call(agent?, host.clone()));
            match limit {
                Some(limit) => within(limit, answer).await,
                None => answer.await,
            }
        };
        let answer = answer.await.map_err(|status| connection::reason(&status));
        (host, answer)
    }))
    .await
}

/// Fails a call that has no response within `limit`.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_elapsed| format!("no response within {} s", limit.as_secs());
    tokio::time::timeout(limit, call).await.map_err(late).map_err(Status::deadline_exceeded)?
}

/// Parses the JSON in another agent's response.
pub(crate) fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Status> {
    serde_json::from_str(json)
        .map_err(|error| Status::internal(format!("cannot parse its response: {error}")))
}

/// A client for another host of the cluster.
pub(crate) fn agent_of(cluster: &AgentContext, host: &str) -> Result<AgentClient<Channel>, Status> {
    let spec = cluster.spec().ok().flatten();
    let hosts = spec.as_ref().map_or_default(|spec| cluster.hosts(spec));
    let is_known = cluster.host.name() != Some(host) && hosts.iter().any(|it| it == host);
    match cluster.host.address_of(host, spec.as_deref()) {
        Some(address) if is_known && cluster.group.is_some() => {
            agent_at(cluster, Target { host, address: &address })
        }
        _ => Err(Status::unavailable(format!("the address of host {host:?} is not known"))),
    }
}

/// A client for the agent at a known address.
pub(crate) fn agent_at(
    cluster: &AgentContext,
    target: Target<'_>,
) -> Result<AgentClient<Channel>, Status> {
    let alone = || Status::internal("this agent is not in a control group");
    let group = cluster.group.as_ref().ok_or_else(alone)?;
    group.peers.agent(target).map_err(|error| Status::unavailable(error.to_string()))
}
