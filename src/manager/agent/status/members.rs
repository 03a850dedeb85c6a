//! The members, the quorum and the agents' builds in the status document. Pure.

use std::collections::BTreeMap;

use control::ControlState;
use host::{MemberHealth, MemberReport, RaftRole, describe_health, unknown_member};
use plan::{Fact, Member, NodeObservation, Observation, Process, Role};
use spec::{ClusterSpec, NodeSpec};

use crate::{
    hosts::HostAnswer,
    quorum_loss,
    status::{HostReport, QuorumReport},
};

pub(super) fn quorum(
    spec: &ClusterSpec,
    state: &ControlState,
    observation: &Observation,
) -> QuorumReport {
    let members = observation.members.known();
    // The member list decides which nodes vote, as in `placed`.
    let votes = |node: &&NodeObservation| match members {
        Some(members) => listed(members, &node.name, node).is_some_and(|member| !member.learner),
        None => node.status.known().is_none_or(|status| status.role != Role::Learner),
    };
    let serving: Vec<_> =
        observation.nodes.iter().filter(|node| node.is_healthy()).filter(votes).collect();
    let healthy = serving.iter().filter(|node| !node.runs_without_data()).count();
    let voters = match members {
        Some(members) => members.iter().filter(|member| !member.learner).count(),
        None if state.formed_lineage().is_none() => spec.nodes.len(),
        // Nodes that a recovery left out, or that have yet to join, are in the spec but do not vote.
        None => quorum_loss::voters(state).len().max(healthy),
    };
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let (voters, healthy) = (count(voters), count(healthy));
    let tolerance = i64::from(healthy) - i64::from(voters / 2 + 1);
    // A member list proves that there is a quorum, even if agents cannot observe their nodes.
    let has_quorum = members.is_some() || count(serving.len()) > voters / 2;
    let tolerance = if has_quorum { tolerance.max(0) } else { tolerance };
    QuorumReport { voters, healthy, tolerance }
}

/// Reports the nodes of the spec in its order, then those that exist only in the control state.
pub(super) fn members(
    state: &ControlState,
    spec: &ClusterSpec,
    observation: &Observation,
    answers: &[HostAnswer],
) -> Vec<MemberReport> {
    let reported: BTreeMap<&str, &MemberReport> = answers
        .iter()
        .flat_map(HostAnswer::reports)
        .map(|report| (report.name.as_str(), report))
        .collect();
    let indexes =
        observation.nodes.iter().filter_map(|node| Some(node.status.known()?.index.get()));
    let (furthest, voters) = (indexes.max(), quorum_loss::voters(state));
    let mut names: Vec<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
    let is_left = |node: &NodeObservation| {
        let alive = matches!(
            node.process,
            Fact::Known(Process::Running(_) | Process::Starting(_)) | Fact::Unknown(_)
        );
        !alive && state.lineage().is_some_and(|lineage| lineage.member(&node.name).is_none())
    };
    let others = observation.nodes.iter().filter(|node| spec.node(&node.name).is_none());
    names.extend(others.filter(|node| !is_left(node)).map(|node| node.name.as_str()));
    names
        .into_iter()
        .filter_map(|name| {
            let observed = observation.node(name)?;
            let mut member = match reported.get(name) {
                Some(report) => (*report).clone(),
                None => unknown_member(name),
            };
            (member.health, member.reason) = describe_health(observed);
            if member.pid.is_some() && answers.iter().any(|answer| answer.lacks_key_space(name)) {
                member.reason = Some(
                    "its key space is lost; waiting for a snapshot from another member".to_owned(),
                );
            }
            let listed =
                observation.members.known().and_then(|members| listed(members, name, observed));
            member.non_voting = !voters.is_empty() && !voters.iter().any(|it| it == name);
            placed(&mut member, spec, listed);
            if observed.runs_without_data() {
                let dir = member.data_dir.as_deref().unwrap_or("its data directory");
                member.reason =
                    Some(format!("it cannot restart: {dir} has been removed or emptied"));
                member.health = MemberHealth::Unhealthy;
            }
            let reporter = answers.iter().find(|it| it.reports().any(|it| it.name == name));
            let hosts = [
                reporter.map(|answer| answer.host.clone()),
                state.node(name).and_then(|record| record.host.clone()),
                spec.node(name).map(|node| node.host.clone()),
            ];
            member.host = hosts.into_iter().flatten().find(|host| !host.is_empty());
            if let (Some(furthest), Some(applied)) = (furthest, member.applied) {
                member.lag = Some(furthest.saturating_sub(applied));
            }
            member.id = member.id.or_else(|| Some(state.node(name)?.member()?.1.to_string()));
            Some(member)
        })
        .collect()
}

/// A leader whose disk is frozen does not learn that a later term has started.
pub fn clear_stale_leaders(members: &mut [MemberReport]) {
    let leads = |it: &MemberReport| it.is_leader();
    let term = members.iter().filter(|it| leads(it)).filter_map(|it| it.term).max();
    for member in members.iter_mut().filter(|it| leads(it) && it.term < term) {
        member.role = None;
    }
}

fn listed<'a>(members: &'a [Member], name: &str, observed: &NodeObservation) -> Option<&'a Member> {
    let id = observed.status.known().map(|status| status.member);
    members.iter().find(|member| Some(member.id) == id || member.name == name)
}

/// Adds the values from the spec and the member list.
fn placed(member: &mut MemberReport, spec: &ClusterSpec, listed: Option<&Member>) {
    let node: Option<&NodeSpec> = spec.node(&member.name);
    if let Some(node) = node {
        member.zone.clone_from(&node.zone);
        member.client_urls.clone_from(&node.advertise_client_urls);
        member.peer_urls.clone_from(&node.advertise_peer_urls);
        let log = || spec.log_path(&node.name).display().to_string();
        member.log = member.log.take().or_else(|| (!member.adopted).then(log));
        let data_dir = || node.data_dir.display().to_string();
        member.data_dir = member.data_dir.take().or_else(|| Some(data_dir()));
    }
    if let Some(listed) = listed {
        member.id = Some(listed.id.to_string());
        member.non_voting = listed.learner;
        member.peer_urls.clone_from(&listed.peer_urls);
        // A promoted member reports itself as a learner until it has applied the promotion.
        let is_promoted = !listed.learner && member.is_learner();
        if is_promoted {
            member.role = Some(RaftRole::Follower);
        }
        if !listed.client_urls.is_empty() {
            member.client_urls.clone_from(&listed.client_urls);
        }
    }
}

/// Lists the agents' builds if they differ. Agents with an unknown build are ignored.
pub(super) fn several_builds(hosts: &[HostReport]) -> Option<String> {
    let mut builds: BTreeMap<(u32, &str), Vec<&str>> = BTreeMap::new();
    for host in hosts.iter().filter(|host| host.entry_version > 0) {
        let theirs = builds.entry((host.entry_version, &host.version)).or_default();
        theirs.push(&host.host);
    }
    if builds.len() < 2 {
        return None;
    }
    let least = builds.keys().next()?.0;
    let differ = builds.keys().any(|(version, _)| *version != least);
    let list = builds.iter().map(|((version, build), hosts)| {
        // Two builds may have the same version number.
        let entries =
            if differ { format!(" (control log version {version})") } else { String::new() };
        format!("{build}{entries} on {}", hosts.join(", "))
    });
    let list = list.collect::<Vec<_>>().join("; ");
    let limit =
        if differ { ": newer features are unavailable until all agents are upgraded" } else { "" };
    Some(format!("agents run different builds: {list}{limit}"))
}

#[cfg(test)]
mod tests {
    use base::MemberId;

    use super::*;

    #[test]
    fn a_promoted_member_is_shown_as_follower_before_it_has_applied_the_promotion() {
        let text = "[cluster]\nname = \"c\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n";
        let spec = spec::parse("cluster.toml".as_ref(), text).expect("a spec").spec;
        for (learner, shown) in [(false, RaftRole::Follower), (true, RaftRole::Learner)] {
            let listed = Member {
                id: MemberId::new(7),
                name: "n1".to_owned(),
                peer_urls: Vec::new(),
                client_urls: Vec::new(),
                learner,
            };
            let mut member = MemberReport { role: Some(RaftRole::Learner), ..unknown_member("n1") };
            placed(&mut member, &spec, Some(&listed));
            assert_eq!((member.role, member.non_voting), (Some(shown), learner));
        }
    }

    #[test]
    fn only_the_leader_of_the_latest_term_is_shown() {
        let mut members = [(2, "leader"), (3, "leader"), (4, "follower")].map(|(term, role)| {
            MemberReport { term: Some(term), role: Some(role.into()), ..unknown_member("n") }
        });
        clear_stale_leaders(&mut members);
        assert_eq!(
            members.map(|it| it.role.unwrap_or_default().to_string()),
            ["", "leader", "follower"]
        );
    }

    fn host(number: u8, version: &str, entry_version: u32) -> HostReport {
        HostReport {
            host: format!("10.0.34.{number}"),
            address: String::new(),
            agent: None,
            version: version.to_owned(),
            entry_version,
            role: RaftRole::Follower,
            answers: true,
            answers_client: false,
            lost: false,
            reason: None,
            clock_ahead_ms: None,
            certificate: None,
        }
    }

    #[test]
    fn several_builds_are_listed_with_their_hosts() {
        let same = [host(15, "0.1.0", 3), host(16, "0.1.0", 3), host(17, "", 0)];
        assert_eq!(several_builds(&same), None);
        let stamped = [host(15, "0.1.0", 3), host(16, "0.1.1", 3)];
        assert_eq!(
            several_builds(&stamped).unwrap(),
            "agents run different builds: 0.1.0 on 10.0.34.15; 0.1.1 on 10.0.34.16"
        );
        let mixed = [host(15, "0.1.0", 4), host(16, "0.1.0", 3), host(17, "0.1.0", 3)];
        assert_eq!(
            several_builds(&mixed).unwrap(),
            "agents run different builds: 0.1.0 (control log version 3) on 10.0.34.16, 10.0.34.17; \
             0.1.0 (control log version 4) on 10.0.34.15: newer features are unavailable until all agents are upgraded"
        );
    }
}
