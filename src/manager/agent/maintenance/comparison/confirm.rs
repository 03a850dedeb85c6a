//! Confirms the data of a backup's source against other members. A backup without confirmation is
//! never verified.

use backup::Manifest;
use client::HashPoll;
use control::ControlState;
use verdict::{Confirmed, Doubt};

use super::poll::Voters;
use crate::{cluster::AgentContext, hosts};

/// Why a backup can never be verified, whatever a test restore shows.
#[derive(Debug, thiserror::Error)]
#[error(
    "it was taken from {node}, and {cause}. Resolve the other warnings of `etcd-manager status`, then run `etcd-manager backup create`"
)]
pub(crate) struct Unconfirmed {
    node: String,
    cause: Doubt,
}

/// The voters that can confirm a snapshot now.
pub(crate) async fn voters(cluster: &AgentContext) -> HashPoll {
    let Ok(Some(spec)) = cluster.spec() else { return HashPoll { count: 0, voters: Vec::new() } };
    let observation = hosts::observe(cluster, &spec).await;
    Voters::of(&observation, &cluster.control.state()).poll(cluster)
}

/// Whether this backup may be verified.
pub(crate) fn confirmed(
    manifest: &Manifest,
    state: &ControlState,
) -> Result<Confirmed, Unconfirmed> {
    let node = manifest.node.clone();
    manifest
        .confirmed(state.divergence(&node).is_some())
        .map_err(|cause| Unconfirmed { node, cause })
}
