//! Decides which of the answering agents to use. An agent that is new, has lost its state or was
//! removed answers too, but knows nothing about the cluster or only its past.

use std::collections::BTreeSet;

use spec::ClusterSpec;

/// A summary of the spec that an agent holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldSpec {
    pub cluster: String,
    pub revision: u64,
    /// The distinct hosts, in spec order.
    pub hosts: Vec<String>,
    pub port: u16,
}

impl HeldSpec {
    pub fn of(spec: &ClusterSpec, revision: u64) -> Self {
        let mut observed = BTreeSet::new();
        let hosts = spec.nodes.iter().map(|node| &node.host).filter(|host| observed.insert(*host));
        let hosts = hosts.cloned().collect();
        Self { cluster: spec.name.clone(), revision, hosts, port: spec.agent.port }
    }

    /// The agents, as `HOST:PORT`.
    pub fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|host| format!("{host}:{}", self.port)).collect()
    }
}

/// An agent's relation to a cluster, according to itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AgentMembership {
    /// Empty for an embedded agent.
    pub(super) host: String,
    /// `None` if the agent has no spec, or does not disclose it.
    pub(super) held: Option<HeldSpec>,
}

impl AgentMembership {
    /// The agent's spec, if it is of this cluster.
    pub(super) fn held_of(&self, cluster: &str) -> Option<&HeldSpec> {
        self.held.as_ref().filter(|held| held.cluster == cluster)
    }

    /// Whether the agent holds a spec of this cluster that includes its own host.
    pub(super) fn is_member(&self, cluster: &str) -> bool {
        self.held_of(cluster).is_some_and(|held| self.is_listed_in(held))
    }

    fn is_listed_in(&self, held: &HeldSpec) -> bool {
        self.host.is_empty() || held.hosts.contains(&self.host)
    }
}

/// The indexes of the members that no newer spec excludes. An agent that was removed while it was
/// down still considers itself a member.
pub(super) fn members(cluster: &str, all: &[&AgentMembership]) -> Vec<usize> {
    let Some(newest) = newest(cluster, all) else { return Vec::new() };
    (0..all.len())
        .filter(|&at| all[at].is_member(cluster) && all[at].is_listed_in(newest))
        .collect()
}

pub(super) fn first_member(cluster: &str, all: &[&AgentMembership]) -> Option<usize> {
    members(cluster, all).first().copied()
}

/// The spec of this cluster with the highest revision.
pub(super) fn newest<'a>(cluster: &str, all: &[&'a AgentMembership]) -> Option<&'a HeldSpec> {
    all.iter().filter_map(|it| it.held_of(cluster)).max_by_key(|held| held.revision)
}

/// Whether a majority of the newest spec's hosts hold that spec.
pub(super) fn is_confirmed(cluster: &str, all: &[&AgentMembership]) -> bool {
    let Some(newest) = newest(cluster, all) else { return false };
    let agrees =
        |host: &&String| all.iter().any(|it| it.host == **host && it.held.as_ref() == Some(newest));
    newest.hosts.iter().filter(agrees).count() > newest.hosts.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The agent of `host`, whose spec has one host per letter.
    fn agent(host: &str, cluster: &str, revision: u64, hosts: &str) -> AgentMembership {
        let hosts = hosts.chars().map(String::from).collect();
        let held = HeldSpec { cluster: cluster.to_owned(), revision, hosts, port: 1 };
        AgentMembership { host: host.to_owned(), held: Some(held) }
    }

    #[test]
    fn new_removed_and_foreign_agents_are_skipped() {
        let member = agent("b", "prod", 2, "bcd");
        let new = AgentMembership { host: "d".to_owned(), held: None };
        let removed = agent("a", "prod", 2, "bcd");
        let foreign = agent("c", "test", 9, "c");
        for other in [new, removed, foreign] {
            assert_eq!(first_member("prod", &[&other, &member]), Some(1), "{other:?}");
            assert_eq!(first_member("prod", &[&other]), None, "{other:?}");
        }
    }

    #[test]
    fn an_agent_that_missed_its_removal_is_skipped_but_a_lagging_one_is_not() {
        let current = agent("b", "prod", 2, "bcd");
        assert_eq!(first_member("prod", &[&agent("a", "prod", 1, "abc"), &current]), Some(1));
        assert_eq!(first_member("prod", &[&agent("c", "prod", 1, "abc"), &current]), Some(0));
    }

    #[test]
    fn confirmation_needs_a_majority_of_distinct_hosts() {
        let (b, c) = (agent("b", "prod", 2, "bcd"), agent("c", "prod", 2, "bcd"));
        assert!(is_confirmed("prod", &[&b, &c]));
        assert!(!is_confirmed("prod", &[&b, &b]));
        assert!(!is_confirmed("prod", &[&b, &agent("c", "prod", 1, "abc")]));
    }
}
