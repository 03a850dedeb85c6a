//! Finds the voters of a managed cluster for a poll of their hashes.

use std::time::Duration;

use client::{Client, ClientOptions, HashPoll, Voter};
use control::{ControlState, NodeRecord};
use host::ConnectError;
use plan::{Fact, NodeObservation, Observation, Process, Role};
use spec::Launch;

use crate::cluster::AgentContext;

/// Time limit of calls that do not read the whole key space.
const CALL_MAX: Duration = Duration::from_secs(5);

/// The voters of the cluster.
#[derive(Debug)]
pub(crate) struct Voters<'a> {
    /// All voters, including members that the manager does not know.
    pub(crate) count: usize,
    /// The known ones, the leader last.
    pub(crate) nodes: Vec<&'a NodeObservation>,
}

impl<'a> Voters<'a> {
    /// Uses the member list, or the control state while there is no quorum.
    pub(crate) fn of(observation: &'a Observation, state: &ControlState) -> Self {
        let lineage = state.lineage();
        let listed = observation.members.known();
        let votes = |node: &&NodeObservation| {
            let observed = state.node(&node.name).and_then(NodeRecord::member);
            let Some((_, id)) = observed.or_else(|| lineage?.member(&node.name)) else {
                return false;
            };
            match listed {
                Some(members) => members.iter().any(|it| it.id == id && !it.learner),
                None => lineage.and_then(|it| it.joined.get(&node.name)).is_none_or(|it| it.votes),
            }
        };
        let mut nodes: Vec<_> = observation.nodes.iter().filter(votes).collect();
        nodes.sort_by_key(|node| node.status.known().is_some_and(|it| it.role == Role::Leader));
        let count = listed.map_or(0, |members| members.iter().filter(|it| !it.learner).count());
        Self { count: count.max(nodes.len()), nodes }
    }

    pub(crate) fn poll(&self, cluster: &AgentContext) -> HashPoll {
        let voters = self.nodes.iter().map(|node| (node.name.clone(), voter(cluster, node)));
        HashPoll { count: self.count, voters: voters.collect() }
    }
}

fn voter(cluster: &AgentContext, node: &NodeObservation) -> Result<Voter, String> {
    let launch = answering(node).ok_or_else(|| match &node.missing_rights {
        // The member runs, but rejects the manager's etcd user or requires one.
        Some(Fact::Known(reason)) => reason.clone(),
        _ => "unreachable".to_owned(),
    })?;
    let client = client(cluster, std::slice::from_ref(launch)).map_err(|it| it.to_string())?;
    Ok(Voter { client, id: None })
}

/// The launch of a node that runs and answers.
pub(super) fn answering(node: &NodeObservation) -> Option<&Launch> {
    let Fact::Known(Process::Running(running) | Process::Starting(running)) = &node.process else {
        return None;
    };
    node.status.known().map(|_| &running.launch)
}

/// A client for short calls to these members.
pub(super) fn client(cluster: &AgentContext, members: &[Launch]) -> Result<Client, ConnectError> {
    let options = ClientOptions { request_timeout: CALL_MAX, ..ClientOptions::default() };
    host::client_of(&cluster.host, members, options)
}
