//! Checks the claim that a host is permanently off, by looking for any sign of life from it (R1).

use std::time::Duration;

use base::MemberId;
use client::ClientOptions;
use control::recovery::VoterLocation;
use futures::future::join_all;
use hyper::Uri;
use lineage::VoterReport;
use spec::ClusterSpec;

use crate::{
    cluster::AgentContext,
    group_membership::succession::is_up,
    recovery::{error::RecoveryError, preview::Preview},
};

/// Request timeout for probing a member.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Accepts the claim of an operator or of the fence program that `hosts` are permanently off,
/// unless one of them responds.
pub(crate) async fn confirm(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    preview: Preview,
    hosts: &[String],
) -> Result<Preview, RecoveryError> {
    // Probe concurrently, because each probe of a dead host runs into its timeout.
    let probes = hosts.iter().map(|host| sign_of_life(cluster, spec, &preview, host));
    if let Some(answers) = join_all(probes).await.into_iter().flatten().next() {
        return Err(RecoveryError::HostIsUp(answers));
    }
    Ok(hosts.iter().fold(preview, |preview, host| preview.without(host)))
}

/// Describes how a host responds, if it does.
async fn sign_of_life(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    preview: &Preview,
    host: &str,
) -> Option<String> {
    if cluster.group.is_none() {
        return Some(format!("{host} is this machine"));
    }
    // The host's agent will be removed from the group, so it must be off even if it has no voter.
    if cluster.host.name() == Some(host) {
        return Some(format!("the agent that handles this request runs on {host}"));
    }
    let voters = preview.request.voters.iter().filter(|(_, location)| location.host == host);
    let voters: Vec<(MemberId, &VoterLocation)> =
        voters.map(|(member, location)| (*member, location)).collect();
    if voters
        .iter()
        .any(|(member, _)| matches!(preview.reports.get(member), Some(VoterReport::Attested(_))))
    {
        return Some(format!("the agent on {host} is reachable"));
    }
    let at_agent = async {
        let address = cluster.host.address_of(host, Some(spec))?;
        is_up(&address).await.then(|| format!("{host} responds at {address}"))
    };
    let at_voters = join_all(voters.into_iter().map(|(member, location)| async move {
        let (address, serves) =
            tokio::join!(answering(location), serves(cluster, spec, &location.node, member));
        let serves = serves.then(|| format!("{} on {host} is serving clients", location.node));
        address.map(|address| format!("{host} responds at {address}")).or(serves)
    }));
    let (at_agent, at_voters) = tokio::join!(at_agent, at_voters);
    at_agent.or_else(|| at_voters.into_iter().flatten().next())
}

/// The first peer address of a voter at which a machine responds (R1). A node serves its peer port
/// even without a quorum. A refused connection also shows that the machine is on.
async fn answering(location: &VoterLocation) -> Option<String> {
    let authority = |url: &String| Some(url.parse::<Uri>().ok()?.authority()?.to_string());
    let addresses = location.peer_urls.iter().filter_map(authority);
    let tries = addresses.map(|address| async move { is_up(&address).await.then_some(address) });
    join_all(tries).await.into_iter().flatten().next()
}

/// Whether this member answers at its client URLs, which may be on another network.
async fn serves(cluster: &AgentContext, spec: &ClusterSpec, node: &str, member: MemberId) -> bool {
    let state = cluster.control.state();
    let (Some(node), Some(lineage)) = (spec.node(node), state.lineage()) else { return false };
    let launch = spec::launch(spec, node, lineage, &cluster.host.settings.manager);
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    let Ok(client) = host::client_of(&cluster.host, &[launch], options) else { return false };
    client.status().await.is_ok_and(|status| status.member == member)
}
