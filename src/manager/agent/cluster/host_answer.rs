//! One host's part of an observation of the cluster.

use std::collections::BTreeSet;

use host::{HostFacts, MemberReport};

/// The result of polling one host.
#[derive(Debug, Clone)]
pub(crate) struct HostAnswer {
    /// The host's name in the spec; empty for an embedded agent.
    pub(crate) host: String,
    /// The facts that its agent reported, or the reason why there are none.
    pub(crate) facts: Result<HostFacts, String>,
    /// The nodes that currently belong to other hosts, including those that are moving to this one.
    pub(crate) elsewhere: BTreeSet<String>,
    /// Whether its agent is the leader, which makes membership changes.
    pub(crate) leads: bool,
}

impl HostAnswer {
    /// Whether this host reports that the node has lost its key space.
    pub(crate) fn lacks_key_space(&self, node: &str) -> bool {
        self.facts.iter().flat_map(|facts| &facts.without_key_space).any(|name| name == node)
    }

    /// The status reports of the nodes on this host.
    pub(crate) fn reports(&self) -> impl Iterator<Item = &MemberReport> {
        let reports = self.facts.iter().flat_map(|facts| &facts.reports);
        reports.filter(|report| !self.elsewhere.contains(&report.name))
    }
}
