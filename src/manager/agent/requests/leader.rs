//! Implements `leader move`: transfers etcd's leadership to a healthy voter.

use std::sync::Arc;

use base::ErrorChain;
use client::ClientOptions;
use host::{MOVE_LEADER_MAX, MOVE_LEADER_PAUSE};
use plan::{Fact, NodeObservation, Process, Role};
use spec::ClusterSpec;
use wire::agentpb::progress::Outcome;

use crate::{
    admission::Operation,
    cluster::AgentContext,
    hosts,
    progress::{ProgressStream, in_task},
    requests::requester,
};

/// Moves the leadership to `node`, and streams the result. Runs on the leader agent.
pub(crate) fn begin(
    cluster: &Arc<AgentContext>,
    spec: Arc<ClusterSpec>,
    node: String,
    requester: String,
) -> ProgressStream {
    let cluster = cluster.clone();
    in_task(|progress| async move {
        let (outcome, text) = match transfer(&cluster, &spec, &node, &requester).await {
            Ok(text) => (Outcome::Converged, text),
            Err((outcome, why)) => (outcome, format!("cannot make {node} the leader: {why}")),
        };
        let preferred = spec.nodes.iter().max_by_key(|other| other.leader);
        if let Some(other) = preferred.filter(|it| it.leader > spec.leader_preference(&node))
            && outcome == Outcome::Converged
        {
            let warning = format!(
                "warning: {} has a higher leader preference, so the agents will move leadership away from {node} again. To keep it there, change `leader` in the spec, or run `etcd-manager pause`",
                other.name
            );
            progress.note(warning).await;
        }
        progress.end(outcome, text).await;
    })
}

async fn transfer(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    node: &str,
    requester: &str,
) -> Result<String, (Outcome, String)> {
    let refused = |why: &str| (Outcome::Refused, format!("{why}; see `etcd-manager status`"));
    cluster
        .admit(Operation::LeaderTransfer)
        .map_err(|blocked| (Outcome::Refused, blocked.to_string()))?;
    let observation = hosts::observe(cluster, spec).await;
    let target = observation.node(node).filter(|target| target.is_healthy());
    let target = target.and_then(|target| target.status.known());
    let target = target.ok_or_else(|| refused("it is not healthy"))?;
    if target.role == Role::Leader {
        return Ok(format!("{node} is already the leader"));
    }
    if target.role == Role::Learner {
        return Err(refused("it is a learner"));
    }
    let leads = |other: &&NodeObservation| {
        other.status.known().is_some_and(|status| Some(status.member) == target.leader)
    };
    let leader = observation.nodes.iter().find(leads);
    let Some(NodeObservation { name, process: Fact::Known(Process::Running(process)), .. }) =
        leader
    else {
        return Err(refused("the current leader is unknown or unreachable"));
    };
    requester::record(cluster, requester, format!("move leadership from {name} to {node}")).await;
    let options = ClientOptions { request_timeout: MOVE_LEADER_MAX, ..ClientOptions::default() };
    let client = host::client_of(&cluster.host, std::slice::from_ref(&process.launch), options)
        .map_err(|error| (Outcome::Failed, error.to_string()))?;
    host::hand_over(&client, target.member)
        .await
        .map_err(|error| (Outcome::Failed, ErrorChain(&error).to_string()))?;
    // The old leader may know the result before the new one reports it.
    let is_confirmed = async {
        while !is_leader(cluster, spec, node).await {
            tokio::time::sleep(MOVE_LEADER_PAUSE).await;
        }
    };
    tokio::time::timeout(MOVE_LEADER_MAX, Box::pin(is_confirmed)).await.map_err(|_elapsed| {
        (Outcome::Failed, "it has not confirmed the transfer; see `etcd-manager status`".to_owned())
    })?;
    Ok(format!("moved leadership from {name} to {node}"))
}

async fn is_leader(cluster: &AgentContext, spec: &ClusterSpec, node: &str) -> bool {
    let observation = hosts::observe(cluster, spec).await;
    let status = observation.node(node).and_then(|node| node.status.known());
    status.is_some_and(|status| status.role == Role::Leader)
}
