//! The status of a host whose members outlived the agent's state.

use std::collections::BTreeSet;

use control::ControlState;
use futures::future::join_all;
use host::{FoundMember, Orphans};
use plan::{DataDir, Fact, Member, NodeObservation, Observation, Process};
use spec::host_and_port;

use crate::{
    cluster::AgentContext,
    group::connection::Target,
    hosts::HostAnswer,
    status::{Advice, StatusReport},
};

/// Fills the report if this host has members of a cluster that is missing from the control state.
/// Returns whether it has.
pub(super) async fn describe(
    cluster: &AgentContext,
    state: &ControlState,
    report: &mut StatusReport,
) -> bool {
    if state.lineage().is_some() || state.destroyed.is_some() {
        return false;
    }
    let Orphans { names, running, without_record } = host::find_orphans(&cluster.host).await;
    if names.is_empty() {
        return false;
    }
    let serving = running.iter().find_map(|found| Some((found, found.members.as_ref().ok()?)));
    let condition = if serving.is_some() {
        "has a quorum and is serving"
    } else {
        "is not serving on this host"
    };
    report.warnings.extend(without_record.iter().map(|name| {
        format!(
            "{name}: its record is lost too, so it exits at the next write. Adopt the cluster now"
        )
    }));
    let all_run = running.len() == names.len();
    report.unmanaged = names.into_iter().collect();
    let situation = format!(
        "this agent has lost its state, and does not manage {}. The cluster {condition}",
        report.unmanaged.join(", ")
    );
    let members = serving.map(|(_, members)| members.as_slice()).unwrap_or_default();
    if let Some((found, _)) = serving {
        let voters = members.iter().filter(|member| !member.learner).count();
        report.quorum.voters = u32::try_from(voters).unwrap_or(u32::MAX);
        // A linearizable member list proves a quorum, and no more.
        report.quorum.tolerance = 0;
        report.cluster_id = Some(base::ClusterId::new(found.ids.0).to_string());
    }
    let endpoint =
        serving.filter(|_| all_run).and_then(|(found, members)| client_url(found, members));
    report.advice = Some(match (host_with_state(cluster, members).await, endpoint) {
        (Some(host), _) => Advice::run(
            format!(
                "{situation}. The agent on {host} still has the state, and a majority of agents admits this one automatically. If most have lost theirs, recover the control group on that host or from the workstation"
            ),
            "control recover",
        ),
        (None, Some(url)) => Advice::run(
            format!(
                "{situation}. Adopt it again from the workstation that has its spec file; no member is restarted"
            ),
            &format!("adopt cluster.toml --endpoints {url}"),
        ),
        (None, None) => Advice::run(
            format!(
                "{situation}. Adopt it again from the workstation that has its spec file; stopped members are started"
            ),
            "adopt cluster.toml --stopped",
        ),
    });
    true
}

/// Marks the members on hosts whose agent has lost its state as unknown, and returns their names.
/// Such an agent reports them as never started, although they may be running.
pub(super) fn mark_unknown(
    observation: &mut Observation,
    state: &ControlState,
    answers: &[HostAnswer],
) -> Vec<String> {
    if state.formed_lineage().is_none() {
        return Vec::new();
    }
    let facts = answers.iter().flat_map(|answer| &answer.facts).filter(|facts| facts.lacks_cluster);
    let names: BTreeSet<&String> =
        facts.flat_map(|facts| &facts.nodes).map(|node| &node.name).collect();
    let is_unobserved = |node: &&mut NodeObservation| {
        names.contains(&node.name)
            && matches!(node.process, Fact::Known(Process::Stopped { ended: None }))
            && matches!(node.data_dir, Fact::Known(DataDir::Formed { .. }))
    };
    let reason = || "its agent has lost its state, so the member's state is unknown".to_owned();
    let mut marked = Vec::new();
    for node in observation.nodes.iter_mut().filter(is_unobserved) {
        node.process = Fact::Unknown(reason());
        node.health = Fact::Unknown(reason());
        node.status = Fact::Unknown(reason());
        marked.push(node.name.clone());
    }
    marked
}

fn client_url<'a>(found: &FoundMember, members: &'a [Member]) -> Option<&'a String> {
    members.iter().find(|member| member.id.get() == found.ids.1)?.client_urls.first()
}

/// Another member's host whose agent still manages a cluster.
async fn host_with_state(cluster: &AgentContext, members: &[Member]) -> Option<String> {
    let group = cluster.group.as_ref()?;
    let urls = members.iter().flat_map(|member| &member.peer_urls);
    let hosts: BTreeSet<&str> = urls.filter_map(|url| Some(host_and_port(url)?.0)).collect();
    let others = hosts.into_iter().filter(|host| *host != group.file.host);
    let handshakes = others.map(|host| async move {
        let address = format!("{host}:{}", group.file.listen.port());
        let handshake = group.peers.handshake(Target { host, address: &address }).await.ok()?;
        (!handshake.cluster.is_empty()).then_some(handshake.host)
    });
    join_all(handshakes).await.into_iter().flatten().next()
}
