//! Keeps the control group in line with the spec. The leader adds the agents of new hosts, and
//! agents that lost their state, first as learners. It removes the agents of hosts that have left
//! the spec. It commits one change at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use control::{
    AgentRecord, Contact, ControlState, ENTRY_VERSION, ENTRY_VERSION_LEAST, Entry, NodeRecord,
    recovery::Recovery,
};
use futures::future::join_all;
use plan::{Fact, Member};
use prost::bytes::Bytes;
use spec::{ClusterSpec, Lineage};
use tokio::time::Instant;
use wire::{
    agentpb::{GreetResponse, greet_response::AgentMembership},
    raftpb::{ConfChange, ConfChangeType},
};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
    group::{AgentGroup, connection::Target, contacts},
    group_membership::{clones, form_group},
    hosts,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a departing host may be unreachable before the leader stops waiting for it to archive
/// its data.
const UNREACHABLE_MAX: Duration = Duration::from_secs(20);
/// Interval for checking whether lost hosts have come back.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for committing the removal of an agent.
const DISMISSED_MAX: Duration = Duration::from_secs(10);
/// A learner agent is promoted when it is at most this many entries behind.
const LAG_MAX: u64 = 10;

/// The removal of a lost host's agent was not committed in time. It can be retried.
#[derive(Debug, thiserror::Error)]
#[error(
    "timed out removing the lost hosts from the control group. Check that a majority of the \
     agents is running, then try again"
)]
pub(crate) struct DismissTimeout;

/// Maintains the group.
#[derive(Debug, Default)]
pub(crate) struct GroupMembership {
    /// Since when each agent has been unreachable.
    unreachable: BTreeMap<String, Instant>,
    /// When lost hosts were last looked for.
    inspected: Option<Instant>,
    /// The other founders that know that the group is formed.
    informed: BTreeSet<u64>,
    /// By voter, the heartbeat session and the applied index at which a greeting found nothing to
    /// change. Another greeting would find the same.
    confirmed: BTreeMap<u64, (u64, u64)>,
}

impl Periodic for GroupMembership {
    const NAME: &'static str = "group membership";
    const PERIOD: Duration = POLL_INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some(group) = &cluster.group else { return Round::Done };
        register(cluster, group).await;
        form_group::begin_all(cluster, group, &mut self.informed).await;
        let mut suspects = BTreeMap::new();
        if cluster.leader_term().is_some()
            && group.readdressing.uncommitted(&cluster.control.state()).is_none()
            && let Ok(Some(spec)) = cluster.spec()
        {
            keep_group(cluster, group, &spec, self, &mut suspects).await;
            if self.inspected.get_or_insert_with(Instant::now).elapsed() > RETURN_INTERVAL {
                self.inspected = Some(Instant::now());
                find_returned(cluster, group, &spec).await;
            }
        }
        *group.clones.suspects.lock() = suspects;
        Round::Done
    }
}

/// Warns about agents that are still in an abandoned group. Usually a host that was confirmed as
/// lost has come back.
async fn find_returned(cluster: &AgentContext, group: &AgentGroup, spec: &ClusterSpec) {
    let state = cluster.control.state();
    let mut hosts: BTreeSet<&str> = state.lost.values().map(String::as_str).collect();
    hosts.extend(spec.nodes.iter().map(|node| node.host.as_str()));
    hosts.retain(|host| state.group.of_host(host).is_none());
    let state = &*state;
    let probes = hosts.into_iter().map(|host| async move {
        let address = format!("{host}:{}", spec.agent.port);
        let handshake = group.peers.handshake(Target { host, address: &address }).await.ok()?;
        let is_former = state.group.former.contains(&handshake.group)
            || handshake.must_choose
            || state.lost.values().any(|it| it == host);
        let is_named = spec.nodes.iter().any(|node| node.host == host);
        let text = of_returned(state.lineage(), &handshake, is_named);
        (handshake.membership() == AgentMembership::Seated && is_former)
            .then(|| (host.to_owned(), text))
    });
    let returned: BTreeMap<String, String> = join_all(probes).await.into_iter().flatten().collect();
    let mut known = group.returned.lock();
    for (_, text) in returned.iter().filter(|(host, text)| known.get(*host) != Some(text)) {
        tracing::error!("{text}");
    }
    *known = returned;
}

fn of_returned(own: Option<&Lineage>, handshake: &GreetResponse, is_named: bool) -> String {
    let host = &handshake.host;
    let is_same = own.is_some_and(|own| own.cluster_id().get() == handshake.cluster_id);
    let harm = if handshake.must_choose {
        format!(
            "It may hold changes that exist nowhere else; run `etcd-manager status` on {host} \
             for the options"
        )
    } else if is_named && (is_same || handshake.keeps_nodes_down) {
        "It will rejoin automatically".to_owned()
    } else if is_same || handshake.keeps_nodes_down {
        "It is harmless, and the spec does not list it; wipe it or power it off".to_owned()
    } else {
        format!(
            "It may be running a second cluster; run `etcd-manager status` on {host} for details"
        )
    };
    format!(
        "{host} is reachable again, but the cluster or the control group was recovered without \
         it. {harm}"
    )
}

/// Updates this agent's record in the control log if it is outdated, for example after an upgrade.
async fn register(cluster: &AgentContext, group: &AgentGroup) {
    let Some((member, _)) = cluster.control.membership() else { return };
    let mut own = AgentRecord {
        host: group.file.host.clone(),
        address: group.address(),
        build: control::build_name().to_owned(),
        entry_version: ENTRY_VERSION,
    };
    let state = cluster.control.state();
    let known = state.group.agents.get(&member);
    // There is nothing to register before the log has reached this agent, or after its removal.
    let is_member = known.is_some() || state.group.voters.contains(&member);
    // A new host name takes effect only when the spec uses it. Until then the nodes belong to the
    // old name. With `readdress`, the names come first and the spec follows.
    if let (Some(known), Ok(Some(spec))) = (known, cluster.spec())
        && form_group::hosts(&spec).contains(&known.host)
        && group.readdressing.uncommitted(&state).is_none()
    {
        own.host.clone_from(&known.host);
        own.address = format!("{}:{}", known.host, group.file.listen.port());
    }
    if !is_member || known == Some(&own) {
        return;
    }
    let AgentRecord { host, address, build, entry_version } = own;
    let entry = Entry::Agent { member, host, address, build, entry_version };
    if let Err(error) = cluster.control.commit(entry).await {
        tracing::debug!(
            "cannot update this agent's record in the control log: {}",
            base::ErrorChain(&error)
        );
    }
}

/// Makes the first membership change that is due, if any.
async fn keep_group(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    GroupMembership { unreachable, confirmed, .. }: &mut GroupMembership,
    suspects: &mut BTreeMap<String, String>,
) {
    let state = cluster.control.state();
    let Some((own, number)) = cluster.control.membership() else { return };
    let desired: BTreeSet<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
    for host in &desired {
        let Some(address) = desired_address(host, group, spec) else { continue };
        let known = state.group.of_host(host);
        let session = known.and_then(|(member, _)| group.session(member)).zip(Some(state.applied));
        let is_confirmed =
            |member: u64| session.is_some_and(|it| confirmed.get(&member) == Some(&it));
        if known.is_some_and(|(member, _)| member == own || is_confirmed(member)) {
            continue;
        }
        let target = Target { host, address: &address };
        let Ok(handshake) = group.peers.invite(target, &spec.name).await else { continue };
        if handshake.host != *host {
            tracing::warn!(
                "the agent at {address} has the host name {:?}, expected {host:?}",
                handshake.host
            );
            continue;
        }
        if handshake.membership() == AgentMembership::Seated
            && gives_way(&state, &handshake, number)
        {
            // Joining now would let the recovery archive that host's data without an operator's
            // consent.
            let counts_on_loss = |recovery: &Recovery| recovery.counts_on_loss_of(host);
            if !cluster.control.state().recovery.as_ref().is_some_and(counts_on_loss) {
                dissolve(group, target, handshake.group, number).await;
            }
            continue;
        }
        let answering = state.group.agents.get(&handshake.member);
        // The agent has a new host name. The log may still list another agent under that name.
        if let Some(recorded) = answering.filter(|agent| agent.host != *host) {
            match clones::check_moved(cluster, group, spec, recorded, &handshake).await {
                Ok(()) => return rename(cluster, handshake, address).await,
                Err(clone) => suspects.insert(handshake.host, clone.to_string()),
            };
            continue;
        }
        match known {
            Some((member, _)) if member != handshake.member && answering.is_some() => {}
            Some((member, _)) if member != handshake.member => {
                tracing::warn!(
                    "the agent on {host} has lost its control state; removing its old identity \
                     {member:x} from the control group"
                );
                return cluster.control.propose_change(removal(member));
            }
            Some((member, agent)) => {
                if handshake.membership() != AgentMembership::Seated {
                    return enlist(cluster, group, target, number, member).await;
                }
                if state.group.voters.contains(&member) {
                    confirmed.extend(session.map(|it| (member, it)));
                } else if is_caught_up(cluster, &state, member) {
                    let contact = Contact { member, host: agent.host.clone(), address };
                    return cluster.control.propose_change(addition(&contact, true));
                }
            }
            None if handshake.must_choose => {}
            None => return admit(cluster, &handshake, address, number),
        }
    }
    forget_moved(cluster, spec, unreachable).await;
    dismiss_unwanted(cluster, group, spec, &state, own, unreachable).await;
}

/// Removes an agent whose host has no node in the spec any more.
async fn dismiss_unwanted(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    state: &ControlState,
    own: u64,
    unreachable: &mut BTreeMap<String, Instant>,
) {
    let desired: BTreeSet<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
    let gone = state.group.agents.iter().find(|(member, agent)| {
        **member != own && !agent.host.is_empty() && !desired.contains(agent.host.as_str())
    });
    if let Some((member, agent)) = gone
        && holds_no_member(cluster, spec, &agent.host, &|_| true, unreachable).await
        && is_idle(cluster)
    {
        tracing::info!(
            "removing the agent on {} from the control group: the spec has no node there",
            agent.host
        );
        return cluster.control.propose_change(removal(*member));
    }
    // Use the recorded name: the one in `agent.toml` takes effect only when the spec uses it.
    let host = state.group.agents.get(&own).map_or(&group.file.host, |agent| &agent.host);
    if !desired.contains(host.as_str())
        && holds_no_member(cluster, spec, host, &|_| true, unreachable).await
        && is_idle(cluster)
    {
        hand_over(cluster, state, &desired);
    }
}

/// Clears the old host's record of each node that is being recreated on another host.
async fn forget_moved(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    unreachable: &mut BTreeMap<String, Instant>,
) {
    let state = cluster.control.state();
    for node in &spec.nodes {
        let before = state.node(&node.name).and_then(|record| record.host.clone());
        if let Some(before) = before.filter(|before| *before != node.host)
            && host::is_renewed(&state, node)
        {
            let is_it = |name: &str| name == node.name;
            holds_no_member(cluster, spec, &before, &is_it, unreachable).await;
        }
    }
}

/// Whether an agent must leave its group for this one: its group was abandoned, or it knows that
/// the cluster was recovered without it.
fn gives_way(state: &ControlState, handshake: &GreetResponse, number: u64) -> bool {
    let is_ours = state.lineage().is_some_and(|own| own.uuid.to_string() == handshake.cluster);
    let is_left_behind = is_ours && handshake.keeps_nodes_down && !handshake.must_choose;
    handshake.group != number && (is_left_behind || state.group.former.contains(&handshake.group))
}

/// Notifies an agent in the abandoned group `former` that the group `number` has replaced it.
async fn dissolve(group: &AgentGroup, target: Target<'_>, former: u64, number: u64) {
    let reason = format!("replaced by group {number:x}");
    if let Err(refused) = group.peers.give_up(target, former, &reason, false).await {
        let host = target.host;
        tracing::debug!("the agent on {host} stays in group {former:x}: {refused}");
    }
}

/// Removes the agents of hosts that are confirmed as permanently lost. A host that comes back wiped
/// is added like a new one.
pub(crate) async fn dismiss(
    cluster: &AgentContext,
    hosts: &[String],
) -> Result<(), DismissTimeout> {
    let lost = |state: &ControlState| {
        let mut agents = state.group.agents.iter();
        agents.find(|(_, agent)| hosts.contains(&agent.host)).map(|(member, _)| *member)
    };
    while let Some(member) = lost(&cluster.control.state()) {
        cluster.control.propose_change(removal(member));
        let mut states = cluster.control.watch();
        let left = states.wait_for(|state| !state.group.agents.contains_key(&member));
        if tokio::time::timeout(DISMISSED_MAX, left).await.is_err() {
            return Err(DismissTimeout);
        }
    }
    Ok(())
}

/// No agent is removed during a goal: a client that follows the goal through it would miss the
/// result.
fn is_idle(cluster: &AgentContext) -> bool {
    cluster.control.state().goal.is_none()
}

/// Transfers leadership, because the leader does not remove itself.
fn hand_over(cluster: &AgentContext, state: &ControlState, desired: &BTreeSet<&str>) {
    let heir = state.group.agents.iter().find(|(member, agent)| {
        desired.contains(agent.host.as_str())
            && state.group.voters.contains(member)
            && is_caught_up(cluster, state, **member)
    });
    if let Some((member, agent)) = heir {
        tracing::info!(
            "the spec has no node on this host; transferring leadership to the agent on {}",
            agent.host
        );
        cluster.control.hand_over(*member);
    }
}

fn desired_address(host: &str, group: &AgentGroup, spec: &ClusterSpec) -> Option<String> {
    (host != group.file.host).then(|| format!("{host}:{}", spec.agent.port))
}

fn admit(cluster: &AgentContext, handshake: &GreetResponse, address: String, number: u64) {
    if handshake.membership() == AgentMembership::Seated && handshake.group != number {
        tracing::warn!(
            "cannot add the agent on {}: it belongs to another control group ({:x})",
            handshake.host,
            handshake.group
        );
        return;
    }
    if handshake.entry_version < cluster.control.state().entry_version.max(ENTRY_VERSION_LEAST) {
        let (host, build) = (&handshake.host, &handshake.version);
        tracing::warn!(
            "cannot add the agent on {host}: version {build} is too old for this control group; \
             upgrade it"
        );
        return;
    }
    tracing::info!(
        "adding the agent on {} to the control group as {:x}",
        handshake.host,
        handshake.member
    );
    let contact = Contact { member: handshake.member, host: handshake.host.clone(), address };
    cluster.control.propose_change(addition(&contact, false));
}

/// Records an agent's new host name. It cannot do so itself, because the others cannot reach it
/// before they know the name.
async fn rename(cluster: &AgentContext, handshake: GreetResponse, address: String) {
    let GreetResponse { member, host, version: build, entry_version, .. } = handshake;
    tracing::info!("renaming the host of agent {member:x} to {host}");
    let entry = Entry::Agent { member, host, address, build, entry_version };
    if let Err(error) = cluster.commit_as_leader(entry).await {
        tracing::warn!("cannot rename the host of agent {member:x}: {}", base::ErrorChain(&error));
    }
}

async fn enlist(
    cluster: &AgentContext,
    group: &AgentGroup,
    target: Target<'_>,
    number: u64,
    member: u64,
) {
    let contacts = contacts(&cluster.control.state());
    if let Err(reason) = group.peers.enlist(target, number, member, &contacts).await {
        tracing::warn!("cannot add {} to the control group: {reason}", target.address);
    }
}

fn is_caught_up(cluster: &AgentContext, state: &ControlState, member: u64) -> bool {
    let matched = cluster.control.progress_of(member).unwrap_or(0);
    matched + LAG_MAX >= state.applied
}

/// Whether `host` has no record left of the nodes selected by `concerns`. That requires their
/// members to be removed and their data archived. If the host stays unreachable, this clears the
/// records of removed members without waiting for the archive.
async fn holds_no_member(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    host: &str,
    concerns: &(dyn Fn(&str) -> bool + Sync),
    unreachable: &mut BTreeMap<String, Instant>,
) -> bool {
    let state = cluster.control.state();
    let is_theirs = |(name, record): &(&String, &NodeRecord)| {
        record.host.as_deref() == Some(host) && concerns(name)
    };
    if !state.nodes.iter().any(|node| is_theirs(&node)) {
        return true;
    }
    let answers = hosts::ask_all_hosts(cluster, spec, None).await;
    let is_unreachable = answers.iter().any(|answer| answer.host == host && answer.facts.is_err());
    if !is_unreachable {
        unreachable.remove(host);
        return false;
    }
    let since = *unreachable.entry(host.to_owned()).or_insert_with(Instant::now);
    let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
    let Fact::Known(members) = observation.members else { return false };
    let is_listed = |(name, record): (&String, &NodeRecord)| {
        // A member that has never started has an ID but no name.
        let own = record.member().or_else(|| state.lineage()?.member(name));
        let id = own.map(|(_, member)| member);
        let listed = |member: &Member| Some(member.id) == id || member.name == *name;
        members.iter().any(listed)
    };
    let mut theirs = state.nodes.iter().filter(is_theirs);
    if theirs.any(is_listed) || since.elapsed() <= UNREACHABLE_MAX {
        return false;
    }
    for (name, record) in state.nodes.iter().filter(is_theirs) {
        let dir = record.data_dir.as_deref().unwrap_or("its data directory");
        let path = Some(format!("{dir} on {host}{}", control::NOT_ARCHIVED));
        let entry = Entry::Left { node: name.clone(), archived: path };
        if let Err(error) = cluster.commit_as_leader(entry).await {
            tracing::warn!("cannot record the removal of {name}: {}", base::ErrorChain(&error));
            return false;
        }
    }
    unreachable.remove(host);
    true
}

fn addition(contact: &Contact, votes: bool) -> ConfChange {
    let kind = if votes {
        ConfChangeType::ConfChangeAddNode
    } else {
        ConfChangeType::ConfChangeAddLearnerNode
    };
    change(kind, contact.member, serde_json::to_vec(contact).unwrap_or_default())
}

fn removal(member: u64) -> ConfChange {
    change(ConfChangeType::ConfChangeRemoveNode, member, Vec::new())
}

fn change(kind: ConfChangeType, member: u64, context: Vec<u8>) -> ConfChange {
    ConfChange { id: 0, r#type: kind.into(), node_id: member, context: Some(Bytes::from(context)) }
}
