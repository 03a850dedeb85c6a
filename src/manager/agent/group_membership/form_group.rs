//! Forms the control group in two phases: the agents on all hosts of the spec promise to the same
//! proposal, then each starts the group (see `control::local_agent`). Also builds the greeting with
//! which an agent describes itself.

use std::collections::BTreeSet;

use control::{Contact, ENTRY_VERSION, GroupProposal, GroupStatus, LocalAgent};
use futures::future::join_all;
use spec::ClusterSpec;
use wire::agentpb::{GreetResponse, GroupAgent, greet_response::AgentMembership};

use crate::{
    cluster::AgentContext,
    group::{AgentGroup, JoinError, connection::Target, peers::PeerError},
    group_membership::authorize,
};

/// The control group could not be formed. Each attempt starts from scratch, so all can be retried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormError {
    #[error(
        "this agent's host {own:?} is not in the spec, which lists {hosts}. Correct `host` in \
         agent.toml or in the spec"
    )]
    HostNotInSpec { own: String, hosts: String },
    /// The existing group must add this agent instead.
    #[error(
        "the agent on {host} ({address}) is already in control group {group:x}; run apply there \
         to add this host. If most agents have lost their state, run `etcd-manager control \
         recover`"
    )]
    GroupExists { host: String, address: String, group: u64 },
    #[error("the first apply needs the agents on all hosts, but some are unavailable: {}", .0.join("; "))]
    AgentsMissing(Vec<String>),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// Why a group is formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// For a new cluster. An agent that lost its records takes no part, because its old cluster may still exist (R2).
    Create,
    /// To adopt a cluster that exists. Every host of that cluster answers and none is in a group, so no other group manages it.
    Adopt,
}

impl Purpose {
    /// Promises to form the group.
    ///
    /// # Errors
    /// As [`LocalAgent::promise`].
    pub(crate) fn promise(
        self,
        local: &mut LocalAgent,
        proposal: GroupProposal,
        host: &str,
    ) -> Result<(), JoinError> {
        let lost = local.lost;
        local.lost &= self == Self::Create;
        let promised = local.promise(proposal, host);
        local.lost = lost;
        promised.map_err(JoinError::Refused)
    }
}

/// Checks that the group for an adoption exists or could be formed now. Changes nothing.
pub(crate) async fn check(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
) -> Result<(), FormError> {
    if cluster.control.membership().is_some() {
        return Ok(());
    }
    founders(cluster, group, spec, Purpose::Adopt).await.map(drop)
}

/// The addresses and greetings of the agents on all hosts, provided that none is in a group.
async fn founders(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    purpose: Purpose,
) -> Result<Vec<(String, GreetResponse)>, FormError> {
    let own = &group.file.host;
    let hosts = hosts(spec);
    if !hosts.contains(own) {
        let hosts = Vec::from_iter(hosts).join(", ");
        return Err(FormError::HostNotInSpec { own: own.clone(), hosts });
    }
    let handshakes = handshake_all(cluster, group, spec, &hosts, purpose).await?;
    let member =
        handshakes.iter().find(|(_, handshake)| handshake.membership() == AgentMembership::Seated);
    if let Some((address, handshake)) = member {
        let (host, address) = (handshake.host.clone(), address.clone());
        return Err(FormError::GroupExists { host, address, group: handshake.group });
    }
    Ok(handshakes)
}

/// Makes one attempt to form the group. On success, this agent is a member.
pub(crate) async fn form_group(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    purpose: Purpose,
) -> Result<(), FormError> {
    if cluster.control.membership().is_some() {
        return Ok(());
    }
    let own = &group.file.host;
    let handshakes = founders(cluster, group, spec, purpose).await?;
    let ballot = handshakes.iter().map(|(_, handshake)| handshake.ballot).max().unwrap_or(0) + 1;
    let contact = |(address, handshake): &(String, GreetResponse)| Contact {
        member: handshake.member,
        host: handshake.host.clone(),
        address: address.clone(),
    };
    let mut members: Vec<Contact> = handshakes.iter().map(contact).collect();
    members.sort_by_key(|member| member.member);
    let record = GroupProposal { ballot, group: rand::random_range(1..=u64::MAX), members };
    let others = record.members.iter().filter(|member| member.host != *own);
    let promises = others
        .map(|member| group.peers.prepare(Target::of(member), &record, purpose == Purpose::Adopt));
    for promise in join_all(promises).await {
        promise?;
    }
    let here = |local: &mut LocalAgent| purpose.promise(local, record.clone(), own);
    group.change_local_agent(&cluster.control, here).await?;
    let by_all = |local: &mut LocalAgent| {
        if !local.stands_by(&record) {
            return Err(JoinError::Outbid);
        }
        local.begin(record.clone()).map_err(JoinError::Refused)
    };
    group.change_local_agent(&cluster.control, by_all).await?;
    tracing::info!("formed control group {:x} with {} agents", record.group, record.members.len());
    begin_all(cluster, group, &mut BTreeSet::new()).await;
    // Skip the election timeout: all members are up and none leads yet.
    cluster.control.campaign();
    Ok(())
}

/// Tells the other founders to start the group. Any founder may repeat this at any time.
/// Members that confirm are added to `informed`, and are not called again.
pub(crate) async fn begin_all(
    cluster: &AgentContext,
    group: &AgentGroup,
    informed: &mut BTreeSet<u64>,
) {
    let GroupStatus::Founder { proposal } = group.local_agent().await.status else { return };
    let Some((own, _)) = cluster.control.membership() else { return };
    let others =
        proposal.members.iter().filter(|it| it.member != own && !informed.contains(&it.member));
    let begins = others.map(|member| {
        let proposal = &proposal;
        async move {
            let started = group.peers.begin(Target::of(member), proposal).await;
            if let Err(reason) = &started {
                tracing::debug!("cannot tell {} that the group is formed: {reason}", member.host);
            }
            started.is_ok().then_some(member.member)
        }
    });
    let confirmed = join_all(begins).await;
    informed.extend(confirmed.into_iter().flatten());
}

pub(crate) fn hosts(spec: &ClusterSpec) -> BTreeSet<String> {
    spec.nodes.iter().map(|node| node.host.clone()).collect()
}

/// Greets all hosts. Each must answer with the host name that the spec gives it.
async fn handshake_all(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    hosts: &BTreeSet<String>,
    purpose: Purpose,
) -> Result<Vec<(String, GreetResponse)>, FormError> {
    let calls = hosts.iter().map(|host| async move {
        if *host == group.file.host {
            // On the machine itself, its own name may resolve to another address.
            let handshake = handshake(cluster, group, false).await;
            return (host, group.address(), Ok(handshake));
        }
        let address = format!("{host}:{}", spec.agent.port);
        let handshake = group.peers.invite(Target { host, address: &address }, &spec.name).await;
        (host, address, handshake.and_then(crate::group::peers::supported))
    });
    let mut handshakes = Vec::new();
    let mut missing = Vec::new();
    let is_barred = |handshake: &GreetResponse| handshake.lost && purpose == Purpose::Create;
    for (host, address, handshake) in join_all(calls).await {
        match handshake {
            Ok(handshake) if handshake.host == *host && !is_barred(&handshake) => {
                handshakes.push((address, handshake));
            }
            Ok(handshake) if is_barred(&handshake) => {
                missing.push(format!(
                    "{host} ({address}) has lost its control state (run `etcd-manager status` \
                     there)"
                ));
            }
            Ok(handshake) => {
                missing.push(format!(
                    "the agent at {address} has the host name {:?}, expected {host:?}",
                    handshake.host
                ));
            }
            Err(reason) => missing.push(format!("{host} ({address}): {reason}")),
        }
    }
    if missing.is_empty() {
        return Ok(handshakes);
    }
    Err(FormError::AgentsMissing(missing))
}

/// Describes this agent, its group and its cluster. A stranger gets neither the member list nor the
/// spec digest.
pub(crate) async fn handshake(
    cluster: &AgentContext,
    group: &AgentGroup,
    is_stranger: bool,
) -> GreetResponse {
    let local = group.local_agent().await;
    let (membership, number, ballot) = match &local.status {
        GroupStatus::Unassigned => (AgentMembership::Blank, 0, 0),
        GroupStatus::Promised { proposal } => {
            (AgentMembership::Promised, proposal.group, proposal.ballot)
        }
        GroupStatus::Founder { proposal } => (AgentMembership::Seated, proposal.group, 0),
        GroupStatus::Enlisted { group, .. } => (AgentMembership::Seated, *group, 0),
    };
    let own_spec = group.file.spec.as_ref().filter(|_| !is_stranger);
    let digest = own_spec.and_then(|path| spec::load(path).ok());
    let state = cluster.control.state();
    let lineage = state.lineage();
    let (log_term, log_index) = cluster.control.log_end().unwrap_or_default();
    let known = if is_stranger { Vec::new() } else { authorize::members(cluster, group) };
    let agents = known.into_iter().map(|Contact { member, host, .. }| GroupAgent { member, host });
    GreetResponse {
        host: group.file.host.clone(),
        version: control::build_name().to_owned(),
        member: local.member,
        membership: membership.into(),
        group: number,
        ballot,
        entry_version: ENTRY_VERSION,
        lost: local.lost,
        spec_digest: digest.map_or_default(|loaded| loaded.digest),
        process_nonce: cluster.control.process_nonce(),
        applied: state.applied,
        agents: agents.collect(),
        log_term,
        log_index,
        cluster: lineage.map_or_default(|lineage| lineage.uuid.to_string()),
        lineage: lineage.map_or(0, |lineage| lineage.epoch.get()),
        epoch: cluster.host.known_epoch(),
        has_run_since_boot: cluster.host.has_run_since_boot() == Some(true),
        former: state.group.former.iter().copied().collect(),
        cluster_id: lineage.map_or(0, |lineage| lineage.cluster_id().get()),
        boot_id: cluster.host.boot_id().unwrap_or_default(),
        serves: cluster.host.serves(),
        keeps_nodes_down: group.superseded.keeps_nodes_down().is_some(),
        must_choose: group.superseded.choice().is_some(),
    }
}
