//! Validates a spec that relocates nodes: to another machine as new members, to a new name of the
//! same machine, or to other directories.

use control::{ControlState, NodeRecord};
use host::{ObservationTarget, is_renewed};
use plan::{DataDir, Fact};
use spec::{ClusterSpec, DataPaths, Loaded, NodeSpec};

use crate::{
    cluster::AgentContext,
    group::{connection::Target, peers::PeerError},
    group_membership::{
        clones::{self, CloneError},
        form_group,
    },
    hosts::{Draft, observe_here},
};

/// The first control entry version that supports renaming a host.
const NAMES_SINCE: u32 = 7;
/// The first control entry version that supports moving data.
const MOVES_SINCE: u32 = 5;

/// A spec changes a node's host in a way that does not fit the machine there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    #[error("cannot set EM_STORE_FORMAT: {0}")]
    StoreFormat(String),
    #[error(
        "{host} is another name for the machine that already runs {node}. To rename the host and \
         keep the member and its data, run `etcd-manager member move {node} --host {host} \
         --keep-data`"
    )]
    SameMachine { node: String, host: String },
    #[error(
        "node {node} is on {before}, and its data cannot move to another machine. If your file is \
         outdated, run `etcd-manager spec --write`. To create a new member on {host}, run \
         `etcd-manager member move {node} --host {host}`, which increments `incarnation`"
    )]
    OtherMachine { node: String, before: String, host: String },
    #[error(
        "node {node} is on {before}, and {host} cannot be identified as the same machine: \
         {cause}. If your file is outdated, run `etcd-manager spec --write`. If it is the same \
         machine, set `host = \"{host}\"` in its agent.toml and restart its agent. Otherwise run \
         `etcd-manager member move {node} --host {host}` to create a new member there"
    )]
    Unidentified { node: String, before: String, host: String, cause: Box<IdentifyError> },
}

/// The machine behind a host name could not be identified.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentifyError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the agent there has the host name {0:?}")]
    OtherHost(String),
    #[error(transparent)]
    Clone(CloneError),
}

/// The control entry version that a spec needs, for its keys and for any data move.
pub(crate) fn needed_version(state: &ControlState, spec: &ClusterSpec) -> u32 {
    let is_moved = |node: &NodeSpec| {
        let paths = state.node(&node.name).and_then(NodeRecord::paths);
        paths.is_some_and(|paths| paths != DataPaths::of(node)) && !is_renewed(state, node)
    };
    let keys = spec.entry_version;
    if spec.nodes.iter().any(is_moved) { keys.max(MOVES_SINCE) } else { keys }
}

/// Agents that announce this entry version always allow `EM_STORE_FORMAT`.
const STORE_FORMAT_SINCE: u32 = 17;

/// Checks that each node with a new host either becomes a new member or stays on the same machine.
/// A member cannot exist on two machines. Returns the control entry version that the spec needs.
pub(crate) async fn check(cluster: &AgentContext, loaded: &Loaded) -> Result<u32, MoveError> {
    // An older agent's `[allow]` rejects the variable. That agent can still read the entry, so its
    // version is not raised, which would prevent a return to that build.
    if loaded.spec.nodes.iter().any(|node| node.environment.contains_key("EM_STORE_FORMAT")) {
        let known = cluster.control.all_understand(STORE_FORMAT_SINCE).await;
        known.map_err(|error| MoveError::StoreFormat(error.to_string()))?;
    }
    let state = cluster.control.state();
    let mut version = needed_version(&state, &loaded.spec);
    for node in &loaded.spec.nodes {
        let before = state.node(&node.name).and_then(|record| record.host.as_deref());
        let Some(before) = before.filter(|before| *before != node.host) else { continue };
        let is_same = is_same_machine(cluster, before, node, loaded).await;
        let is_new_member = is_renewed(&state, node);
        let (node, before, host) = (node.name.clone(), before.to_owned(), node.host.clone());
        match (is_new_member, is_same) {
            (false, Ok(true)) => version = version.max(NAMES_SINCE),
            (true, Ok(true)) => return Err(MoveError::SameMachine { node, host }),
            // The planner checks whether a new member can be created there.
            (true, Ok(false) | Err(_)) => {}
            (false, Ok(false)) => return Err(MoveError::OtherMachine { node, before, host }),
            (false, Err(cause)) => {
                return Err(MoveError::Unidentified { node, before, host, cause: Box::new(cause) });
            }
        }
    }
    Ok(version)
}

/// Whether the node's new host is the machine `before`. Compares the agents' member IDs or, if the
/// group has already recorded the new name, the node's data directory.
async fn is_same_machine(
    cluster: &AgentContext,
    before: &str,
    node: &NodeSpec,
    loaded: &Loaded,
) -> Result<bool, IdentifyError> {
    let Some(group) = &cluster.group else { return Ok(true) };
    let (host, spec) = (&node.host, &loaded.spec);
    let is_here = *host == group.file.host;
    let handshake = if is_here {
        form_group::handshake(cluster, group, false).await
    } else {
        let address = format!("{host}:{}", spec.agent.port);
        group.peers.handshake(Target { host, address: &address }).await?
    };
    if handshake.host != *host {
        return Err(IdentifyError::OtherHost(handshake.host));
    }
    let state = cluster.control.state();
    if let Some((member, recorded)) = state.group.of_host(before) {
        if member == handshake.member
            && let Err(clone @ CloneError::Certain { .. }) =
                clones::check_moved(cluster, group, spec, recorded, &handshake).await
        {
            return Err(IdentifyError::Clone(clone));
        }
        return Ok(member == handshake.member);
    }
    let own = state.node(&node.name).and_then(NodeRecord::member);
    let facts = if is_here {
        observe_here(cluster, spec, ObservationTarget::Draft { asks_programs: false }).await
    } else {
        cluster
            .ask_host(host, spec, Some(Draft { text: &loaded.text, asks_programs: false }))
            .await?
    };
    let observed = facts.nodes.iter().find(|observed| observed.name == node.name);
    Ok(own.is_some_and(|(cluster, member)| {
        observed.is_some_and(|observed| {
            observed.data_dir == Fact::Known(DataDir::Formed { cluster, member })
        })
    }))
}
