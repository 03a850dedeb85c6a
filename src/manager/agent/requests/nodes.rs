//! Facts about the nodes that a request names, according to the control state.

use std::collections::BTreeSet;

use control::ControlState;
use spec::ClusterSpec;

/// Whether the node has left both the cluster and the spec. Its empty record is kept.
pub(crate) fn is_removed(state: &ControlState, spec: &ClusterSpec, name: &str) -> bool {
    spec.node(name).is_none()
        && state.lineage().is_some_and(|lineage| lineage.left.contains(name))
        && state.node(name).is_none_or(|node| node.desired.is_none() && node.data_dir.is_none())
}

/// Explains why `starting` cannot become healthy, if the nodes that an operator has stopped leave
/// the cluster without a quorum.
pub(crate) fn stopped_quorum(state: &ControlState, starting: &BTreeSet<String>) -> Option<String> {
    let members = state.nodes.iter().filter(|(_, node)| node.data_dir.is_some());
    let is_learner = |name: &str| {
        let joined = state.lineage().and_then(|lineage| lineage.joined.get(name));
        joined.is_some_and(|joined| !joined.votes)
    };
    let voters: Vec<_> = members.filter(|(name, _)| !is_learner(name)).collect();
    let stopped: Vec<&str> = voters
        .iter()
        .filter(|(name, node)| node.desired == Some(false) && !starting.contains(*name))
        .map(|(name, _)| name.as_str())
        .collect();
    (!stopped.is_empty() && 2 * stopped.len() >= voters.len()).then(|| {
        format!(
            "an operator stopped {}. If they are still members, the cluster has no quorum without \
             them: run `etcd-manager start` to start all nodes",
            stopped.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use control::NodeRecord;

    use super::*;

    fn blocks(stopped: &[&str], starting: &[&str]) -> bool {
        let record = |name: &str| NodeRecord {
            desired: Some(!stopped.contains(&name)),
            data_dir: Some(name.to_owned()),
            ..NodeRecord::default()
        };
        let nodes = ["n1", "n2", "n3"].map(|name| (name.to_owned(), record(name))).into();
        let state = ControlState { nodes, ..ControlState::default() };
        stopped_quorum(&state, &starting.iter().map(|name| (*name).to_owned()).collect()).is_some()
    }

    #[test]
    fn only_a_stopped_quorum_prevents_a_node_from_becoming_healthy() {
        assert!(blocks(&["n1", "n2", "n3"], &["n1"]));
        assert!(blocks(&["n2", "n3"], &["n1"]));
        assert!(!blocks(&["n1", "n2"], &["n1"]));
        assert!(!blocks(&["n1", "n2", "n3"], &["n1", "n2"]));
        assert!(!blocks(&[], &["n1"]));
    }
}
