//! The committed record of a running defragmentation. It keeps a new leader agent from restarting that
//! member, which looks unhealthy, or from stopping another.

use control::{ControlError, Defragmentation, Entry};
use plan::NodeObservation;
use tokio::time::{Duration, Instant, sleep};

use crate::{cluster::AgentContext, hosts};

/// A member's health reflects a defragmentation after this long.
const PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn begin(
    cluster: &AgentContext,
    node: &str,
    limit: Duration,
) -> Result<(), ControlError> {
    let running = Some(Defragmentation { node: node.to_owned(), limit_ms: base::millis(limit) });
    cluster.commit_as_leader(Entry::Defragmentation { running }).await.map(drop)
}

/// Ends the record. After a failure, the leader's [`await_abandoned`] does.
pub(super) async fn end(cluster: &AgentContext) {
    if cluster.control.state().defragmentation.is_some()
        && let Err(error) = cluster.commit_as_leader(Entry::Defragmentation { running: None }).await
    {
        tracing::warn!("cannot record the end of a defragmentation: {}", base::ErrorChain(&error));
    }
}

/// Ends a record whose owner has gone, once its member is healthy or has exited, or after its time
/// limit (R15). The caller holds `space.turn`.
pub(super) async fn await_abandoned(cluster: &AgentContext) {
    let Some(record) = cluster.control.state().defragmentation.clone() else { return };
    let (term, limit) =
        (cluster.leader_term(), Instant::now() + Duration::from_millis(record.limit_ms));
    let is_over = |node: &NodeObservation| {
        node.is_healthy() || node.process.known().is_some_and(|it| !it.is_alive())
    };
    while term.is_some() && cluster.leader_term() == term {
        sleep(PAUSE).await;
        let is_over = match cluster.spec() {
            Ok(Some(spec)) => {
                hosts::observe(cluster, &spec).await.node(&record.node).is_none_or(is_over)
            }
            Ok(None) | Err(_) => true,
        };
        if (is_over || Instant::now() >= limit) && cluster.leader_term() == term {
            return end(cluster).await;
        }
    }
}

/// Returns the record's node once its state is unknown, after allowing for a restart of its agent.
pub(super) async fn until_unobservable(cluster: &AgentContext, spec: &spec::ClusterSpec) -> String {
    loop {
        sleep(4 * PAUSE).await;
        let Some(record) = cluster.control.state().defragmentation.clone() else { continue };
        let observation = hosts::observe(cluster, spec).await;
        if observation.node(&record.node).is_some_and(|node| node.process.known().is_none()) {
            return record.node;
        }
    }
}
