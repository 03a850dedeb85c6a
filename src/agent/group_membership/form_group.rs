//! Forms the control group in two phases: the agents on all hosts of the spec promise to the same
//! proposal, then each starts the group (see `control::local_agent`). Also builds the greeting with
//! which an agent describes itself.

use std::collections::BTreeSet;

use control::{Contact, ENTRY_VERSION, GroupProposal, GroupStatus, LocalAgent};
use futures::future::join_all;
use spec::ClusterSpec;
use wire::agentpb::{GreetResponse, GroupAgent, greet_response::Standing};

use crate::{
    cluster::Cluster,
    group::{AgentGroup, JoinError, connection::Target, peers::PeerError},
    group_membership::calls,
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
    cluster: &Cluster,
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
    cluster: &Cluster,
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
    let greetings = greet_all(cluster, group, spec, &hosts, purpose).await?;
    let member = greetings.iter().find(|(_, greeting)| greeting.standing() == Standing::Seated);
    if let Some((address, greeting)) = member {
        let (host, address) = (greeting.host.clone(), address.clone());
        return Err(FormError::GroupExists { host, address, group: greeting.group });
    }
    Ok(greetings)
}

/// Makes one attempt to form the group. On success, this agent is a member.
pub(crate) async fn form_group(
    cluster: &Cluster,
    group: &AgentGroup,
    spec: &ClusterSpec,
    purpose: Purpose,
) -> Result<(), FormError> {
    if cluster.control.membership().is_some() {
        return Ok(());
    }
    let own = &group.file.host;
    let greetings = founders(cluster, group, spec, purpose).await?;
    let ballot = greetings.iter().map(|(_, greeting)| greeting.ballot).max().unwrap_or(0) + 1;
    let contact = |(address, greeting): &(String, GreetResponse)| Contact {
        member: greeting.member,
        host: greeting.host.clone(),
        address: address.clone(),
    };
    let mut members: Vec<Contact> = greetings.iter().map(contact).collect();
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
    begin_all(cluster, group).await;
    // Skip the election timeout: all members are up and none leads yet.
    cluster.control.campaign();
    Ok(())
}

/// Tells the other founders to start the group. Any founder may repeat this at any time.
pub(crate) async fn begin_all(cluster: &Cluster, group: &AgentGroup) {
    let GroupStatus::Founder { proposal } = group.local_agent().await.status else { return };
    let Some((own, _)) = cluster.control.membership() else { return };
    let begins = proposal.members.iter().filter(|member| member.member != own).map(|member| {
        let proposal = &proposal;
        async move {
            let begun = group.peers.begin(Target::of(member), proposal).await;
            if let Err(reason) = begun {
                tracing::debug!("cannot tell {} that the group is formed: {reason}", member.host);
            }
        }
    });
    join_all(begins).await;
}

pub(crate) fn hosts(spec: &ClusterSpec) -> BTreeSet<String> {
    spec.nodes.iter().map(|node| node.host.clone()).collect()
}

/// Greets all hosts. Each must answer with the host name that the spec gives it.
async fn greet_all(
    cluster: &Cluster,
    group: &AgentGroup,
    spec: &ClusterSpec,
    hosts: &BTreeSet<String>,
    purpose: Purpose,
) -> Result<Vec<(String, GreetResponse)>, FormError> {
    let calls = hosts.iter().map(|host| async move {
        if *host == group.file.host {
            // On the machine itself, its own name may resolve to another address.
            let greeting = greeting(cluster, group, false).await;
            return (host, group.address(), Ok(greeting));
        }
        let address = format!("{host}:{}", spec.agent.port);
        let greeting = group.peers.greet(Target { host, address: &address }).await;
        (host, address, greeting)
    });
    let mut greetings = Vec::new();
    let mut missing = Vec::new();
    let is_barred = |greeting: &GreetResponse| greeting.lost && purpose == Purpose::Create;
    for (host, address, greeting) in join_all(calls).await {
        match greeting {
            Ok(greeting) if greeting.host == *host && !is_barred(&greeting) => {
                greetings.push((address, greeting));
            }
            Ok(greeting) if is_barred(&greeting) => {
                missing.push(format!(
                    "{host} ({address}) has lost its control state (run `etcd-manager status` \
                     there)"
                ));
            }
            Ok(greeting) => {
                missing.push(format!(
                    "the agent at {address} has the host name {:?}, expected {host:?}",
                    greeting.host
                ));
            }
            Err(reason) => missing.push(format!("{host} ({address}): {reason}")),
        }
    }
    if missing.is_empty() {
        return Ok(greetings);
    }
    Err(FormError::AgentsMissing(missing))
}

/// Describes this agent, its group and its cluster. A stranger gets neither the member list nor the
/// spec digest.
pub(crate) async fn greeting(
    cluster: &Cluster,
    group: &AgentGroup,
    is_stranger: bool,
) -> GreetResponse {
    let local = group.local_agent().await;
    let (standing, number, ballot) = match &local.status {
        GroupStatus::Unassigned => (Standing::Blank, 0, 0),
        GroupStatus::Promised { proposal } => (Standing::Promised, proposal.group, proposal.ballot),
        GroupStatus::Founder { proposal } => (Standing::Seated, proposal.group, 0),
        GroupStatus::Enlisted { group, .. } => (Standing::Seated, *group, 0),
    };
    let own_spec = group.file.spec.as_ref().filter(|_| !is_stranger);
    let digest = own_spec.and_then(|path| spec::load(path).ok());
    let state = cluster.control.state();
    let lineage = state.lineage();
    let (log_term, log_index) = cluster.control.log_end().unwrap_or_default();
    let known = if is_stranger { Vec::new() } else { calls::members(cluster, group) };
    let agents = known.into_iter().map(|Contact { member, host, .. }| GroupAgent { member, host });
    GreetResponse {
        host: group.file.host.clone(),
        version: control::BUILD.to_owned(),
        member: local.member,
        standing: standing.into(),
        group: number,
        ballot,
        entry_version: ENTRY_VERSION,
        lost: local.lost,
        spec_digest: digest.map(|loaded| loaded.digest).unwrap_or_default(),
        process_nonce: cluster.control.process_nonce(),
        applied: state.applied,
        agents: agents.collect(),
        log_term,
        log_index,
        cluster: lineage.map(|lineage| lineage.uuid.to_string()).unwrap_or_default(),
        lineage: lineage.map_or(0, |lineage| lineage.epoch.get()),
        epoch: cluster.host.known_epoch(),
        has_run_since_boot: cluster.host.has_run_since_boot() == Some(true),
        former: state.group.former.iter().copied().collect(),
        cluster_id: lineage.map_or(0, |lineage| lineage.cluster_id().get()),
        serves: cluster.host.serves(),
        keeps_nodes_down: group.superseded.keeps_nodes_down().is_some(),
        must_choose: group.superseded.choice().is_some(),
    }
}
