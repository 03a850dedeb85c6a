//! Confirms the data of a backup's source against other members. A backup without confirmation is
//! never verified.

use std::sync::atomic::Ordering;

use backup::Manifest;
use client::{Confirmation, HashPoll};
use control::ControlState;
use verdict::{Confirmed, Doubt, Source};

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

/// The snapshot must be discarded, and another member asked.
#[derive(Debug, thiserror::Error)]
#[error("its hash at revision {revision} differs from the majority's ({answers})")]
pub(crate) struct NotTheMajority {
    revision: i64,
    answers: String,
}

/// Asks the voters about the snapshot that `node` sent at `revision`.
///
/// # Errors
/// A majority agrees without this node.
pub(crate) async fn confirm_source(
    cluster: &AgentContext,
    node: &str,
    revision: i64,
) -> Result<Confirmation, NotTheMajority> {
    let voters = || async {
        let Ok(Some(spec)) = cluster.spec() else {
            return HashPoll { count: 0, voters: Vec::new() };
        };
        let observation = hosts::observe(cluster, &spec).await;
        Voters::of(&observation, &cluster.control.state()).poll(cluster)
    };
    let confirmation = HashPoll::confirm(voters, node, revision).await;
    let Confirmation { source, comparison, .. } = &confirmation;
    if comparison.verdict.has_disagreement() {
        cluster.comparison.is_requested.store(true, Ordering::Relaxed);
    }
    if *source == Source::Outvoted {
        let answers = comparison.lines().join("; ");
        return Err(NotTheMajority { revision: comparison.revision, answers });
    }
    Ok(confirmation)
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
