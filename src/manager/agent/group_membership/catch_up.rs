//! Brings this agent's control state up to date with the leader's. An agent that was down reports
//! stale state until then.

use std::time::Duration;

use control::Leadership;
use futures::future::join_all;

use crate::{cluster::AgentContext, group::connection::Target};

/// How long to wait for the missing entries.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
const LET_GO: &str = "this agent was removed from the control group because the spec has no node on its host; use \
     `--agent` to ask another one";
/// The notice in every response while the control group has no quorum.
pub(crate) const NO_QUORUM: &str = "this agent sees no quorum: nodes keep running and are restarted if they crash, but nothing \
     can be changed until a majority of the agents is reachable";

/// Whether this agent was removed, according to its log or to the other agents.
fn was_let_go(cluster: &AgentContext) -> bool {
    if cluster.group.as_ref().is_some_and(|group| group.is_turned_away()) {
        return true;
    }
    let recorded = &cluster.control.state().group;
    let own = cluster.control.membership().map(|(own, _)| own);
    own.is_some_and(|own| !recorded.voters.is_empty() && !recorded.agents.contains_key(&own))
}

/// Whether a more advanced agent of the group does not list this one. Without TLS no agent rejects
/// a removed one, so this is its only way to find out.
async fn is_unlisted(cluster: &AgentContext) -> bool {
    let Some((own, number)) = cluster.control.membership() else { return false };
    let Some(group) = &cluster.group else { return false };
    let state = cluster.control.state();
    let others = state.group.agents.iter().filter(|(member, _)| **member != own);
    let handshakes = others.map(|(_, agent)| group.peers.handshake(Target::of_record(agent)));
    let answers = join_all(handshakes).await.into_iter().flatten();
    let mut newer = answers
        .filter(|it| it.group == number && it.applied > state.applied && !it.agents.is_empty());
    newer.any(|it| it.agents.iter().all(|agent| agent.member != own))
}

/// Waits until this agent has applied everything that the leader has applied.
///
/// # Errors
/// The reason why the local state may be stale.
pub(crate) async fn catch_up(cluster: &AgentContext) -> Result<(), StaleState> {
    let leader = match cluster.control.leadership() {
        Leadership::NoGroup | Leadership::Own(_) => return Ok(()),
        Leadership::Nobody if was_let_go(cluster) || is_unlisted(cluster).await => {
            return Err(StaleState::Removed);
        }
        Leadership::Nobody => return Err(StaleState::NoQuorum),
        Leadership::Other(leader) => leader,
    };
    let state = cluster.control.state();
    let (Some(agent), Some(group)) = (state.group.agents.get(&leader), &cluster.group) else {
        return Err(old("it does not know the leader agent yet"));
    };
    let handshake = group.peers.handshake(Target::of_record(agent)).await;
    let handshake = handshake.map_err(|reason| {
        old(&format!("the leader agent on {} is unreachable: {reason}", agent.host))
    })?;
    let caught_up = cluster.control.applied(handshake.applied);
    let waited = tokio::time::timeout(CATCH_UP_MAX, caught_up).await;
    waited.map_err(|_elapsed| old("it has not caught up with the leader agent"))
}

fn old(reason: &str) -> StaleState {
    StaleState::Behind(reason.to_owned())
}

/// Why this agent's control state may be out of date.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StaleState {
    #[error("{NO_QUORUM}")]
    NoQuorum,
    #[error("{LET_GO}")]
    Removed,
    #[error("this agent's state may be out of date: {0}")]
    Behind(String),
}
