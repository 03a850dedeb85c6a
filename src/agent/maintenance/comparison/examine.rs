//! On every host: examines the store file of an outvoted member once it has stopped, and commits the finding (R8).

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::{DivergenceEntry, Entry};

use crate::cluster::Cluster;

const PACE: Duration = Duration::from_secs(1);
/// An examination reads the whole store.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Runs for the agent's lifetime.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    loop {
        tokio::time::sleep(PACE).await;
        let state = cluster.control.state();
        let mut failure = None;
        for (node, divergence) in state.divergences().filter(|(_, it)| it.finding.is_none()) {
            let nodes = cluster.host.nodes();
            if nodes.get(node).is_none_or(|it| it.state.borrow().phase.running().is_some()) {
                continue;
            }
            let cause = match host::examine_store(&cluster.host, node, divergence).await {
                Ok(finding) => {
                    let entry = DivergenceEntry::Examined { member: divergence.member, finding };
                    let entry = Entry::Divergence { node: node.clone(), entry };
                    cluster.control.commit(entry).await.err().map(|it| ErrorChain(&it).to_string())
                }
                Err(error) => Some(ErrorChain(&error).to_string()),
            };
            if let Some(cause) = cause {
                failure = Some((node, format!("cannot examine the data of {node}: {cause}")));
            }
        }
        *cluster.comparison.examination_failure.lock() =
            failure.as_ref().map(|(_, text)| text.clone());
        if let Some((node, text)) = failure {
            tracing::warn!("{text}");
            // The failure is obsolete as soon as the member has been replaced.
            let mut states = cluster.control.watch();
            let replaced = states.wait_for(|state| state.divergence(node).is_none());
            if tokio::time::timeout(RETRY_PAUSE, replaced).await.is_ok() {
                *cluster.comparison.examination_failure.lock() = None;
            }
        }
    }
}
