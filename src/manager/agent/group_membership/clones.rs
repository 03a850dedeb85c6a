//! Detects cloned machines: two agent processes that use one identity, because a state directory was copied.
//!
//! The process that answers at the address in the control log is the original. A machine that only changed its address has no such
//! twin: its old address is unreachable, or leads to the same process.

use std::{sync::Arc, time::Duration};

use control::{AgentRecord, ControlState};
use spec::ClusterSpec;
use wire::agentpb::GreetResponse;

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
    group::{AgentGroup, connection::Target},
};

/// Interval between checks; the original may start later than the clone.
const INTERVAL: Duration = Duration::from_secs(3);
/// Longest delay of an agent's start by the first check.
const FIRST_CHECK_MAX: Duration = Duration::from_secs(1);

/// The process that answers at an agent's recorded address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    /// Another process with the same identity.
    Twin,
    /// The process in question, or an agent with another identity.
    NoTwin,
    Unreachable,
}

impl Occupant {
    fn of(answer: Option<&GreetResponse>, member: u64, process_nonce: u64) -> Self {
        match answer {
            None => Self::Unreachable,
            Some(answer) if answer.member == member && answer.process_nonce != process_nonce => {
                Self::Twin
            }
            Some(_) => Self::NoTwin,
        }
    }
}

/// Runs the first check, before the agent serves or starts any node.
pub(crate) async fn check_at_start(cluster: &AgentContext) {
    let Some(group) = &cluster.group else { return };
    // `run` repeats a check that takes longer.
    drop(tokio::time::timeout(FIRST_CHECK_MAX, check_self(cluster, group)).await);
}

/// Checks whether this agent is a clone.
#[derive(Debug, Default)]
pub(crate) struct CloneCheck;

impl Periodic for CloneCheck {
    const NAME: &'static str = "clone check";
    const PERIOD: Duration = INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some(group) = &cluster.group else { return Round::Done };
        if group.clones.refusal.get().is_none() {
            check_self(cluster, group).await;
        }
        Round::Done
    }
}

async fn check_self(cluster: &AgentContext, group: &AgentGroup) {
    let Some((member, _)) = cluster.control.membership() else { return };
    let state = cluster.control.state();
    let Some(recorded) = state.group.agents.get(&member) else { return };
    let host = recorded.host.clone();
    // Resolving a name may block.
    let is_local = tokio::task::spawn_blocking(move || host::is_local(&host)).await;
    if is_local.unwrap_or(true) {
        return;
    }
    let answer = group.peers.handshake(Target::of_record(recorded)).await.ok();
    if Occupant::of(answer.as_ref(), member, cluster.control.process_nonce()) == Occupant::Twin {
        let refusal = refusal(cluster, &state, &recorded.host);
        tracing::error!("{refusal}");
        group.mute();
        group.clones.refusal.get_or_init(|| refusal);
    }
}

fn refusal(cluster: &AgentContext, state: &ControlState, original: &str) -> String {
    let settings = &cluster.host.settings;
    let own = [&settings.state_dir, &settings.records].map(|dir| dir.display().to_string());
    let nodes = state.nodes.values().filter(|node| node.host.as_deref() == Some(original));
    let copied = nodes.flat_map(|node| node.data_dir.iter().chain(&node.wal_dir)).cloned();
    let dirs = own.into_iter().chain(copied).collect::<Vec<_>>().join(", ");
    format!(
        "this machine is a clone of {original}, whose agent runs with the same identity. To reset the clone, stop its agent, set its own \
         `host` in agent.toml, move these directories aside on the clone ({dirs}) and start the agent again"
    )
}

/// Checks that an agent which answers under a new host name has moved there, and is not a copy of the recorded agent.
///
/// # Errors
/// Why it is, or may be, a clone.
pub(crate) async fn check_moved(
    cluster: &AgentContext,
    group: &AgentGroup,
    spec: &ClusterSpec,
    recorded: &AgentRecord,
    claimant: &GreetResponse,
) -> Result<(), CloneError> {
    let answer = if cluster.control.membership().is_some_and(|(own, _)| own == claimant.member) {
        Some(crate::group_membership::form_group::handshake(cluster, group, false).await)
    } else {
        group.peers.handshake(Target::of_record(recorded)).await.ok()
    };
    let (host, original) = (claimant.host.clone(), recorded.host.clone());
    match Occupant::of(answer.as_ref(), claimant.member, claimant.process_nonce) {
        Occupant::Twin => Err(CloneError::Certain { host, original }),
        Occupant::Unreachable if spec.nodes.iter().any(|node| node.host == original) => {
            Err(CloneError::Suspected { host, original })
        }
        Occupant::Unreachable | Occupant::NoTwin => Ok(()),
    }
}

const RESET: &str = "To reset a clone, stop its agent, move its `state-dir`, its `record-dir` and the copied data directories aside, and start the agent again";

/// Why an agent is not accepted under a new host name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloneError {
    #[error("{host} is a clone of {original}: both agents run with the same identity. {RESET}")]
    Certain { host: String, original: String },
    #[error(
        "{host} has the agent identity of {original}, which the spec still lists, so it may be a clone. {RESET}. If the machine only changed its address, use `etcd-manager member move NODE --host {host} --keep-data`"
    )]
    Suspected { host: String, original: String },
}
