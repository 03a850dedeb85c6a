//! Selects the nodes from which snapshots and deltas can be read.

use plan::{Fact, NodeObservation, Process, Role};
use spec::Launch;

use super::{
    error::{BackupError, Refusal, Transient},
    zones::are_near,
};
use crate::{cluster::AgentContext, hosts};

/// The healthy voters, in order of preference: followers before the leader, to spare it the load,
/// and then local nodes and those in this host's zone first.
pub(super) async fn sources(cluster: &AgentContext) -> Result<Vec<(String, Launch)>, BackupError> {
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?.ok_or(Refusal::NoSpec)?;
    let observation = hosts::observe(cluster, &spec).await;
    let mut nodes: Vec<(&NodeObservation, Role, &Launch)> =
        observation.nodes.iter().filter_map(source).collect();
    // Members report their role only to a user.
    if let (true, Some(Fact::Known(why))) = (nodes.is_empty(), &observation.missing_rights) {
        return Err(Transient::Member(why.clone()).into());
    }
    let own = cluster.host.name().unwrap_or_default();
    let is_near = |name| spec.node(name).is_some_and(|node| are_near(&spec, own, &node.host));
    nodes.sort_by_key(|&(node, role, _)| {
        (role == Role::Leader, !cluster.host.keeps(&node.name), !is_near(&node.name))
    });
    Ok(nodes.into_iter().map(|(node, _, launch)| (node.name.clone(), launch.clone())).collect())
}

fn source(node: &NodeObservation) -> Option<(&NodeObservation, Role, &Launch)> {
    let Fact::Known(Process::Running(running)) = &node.process else { return None };
    let role = node.status.known()?.role;
    let is_fit = node.is_healthy() && role != Role::Learner;
    is_fit.then_some((node, role, &running.launch))
}
