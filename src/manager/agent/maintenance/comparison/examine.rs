//! On every host: examines the store file of an outvoted member once it has stopped, and commits the finding (R8).

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::{DivergenceEntry, Entry};

use crate::{
    background::{BULK_LIMIT, Periodic, Round},
    cluster::AgentContext,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An examination reads the whole store.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Examination {
    /// The node whose examination failed in the last round.
    failed: Option<String>,
}

impl Periodic for Examination {
    const NAME: &'static str = "examination";
    const PERIOD: Duration = POLL_INTERVAL;
    const RETRY: Duration = RETRY_PAUSE;
    const LIMIT: Duration = BULK_LIMIT;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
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
        self.failed = failure.as_ref().map(|(node, _)| (*node).clone());
        failure.map_or(Round::Done, |(_, text)| Round::Failed(text))
    }

    /// A failure is obsolete as soon as the member has been replaced.
    async fn wake(&mut self, cluster: &AgentContext) {
        let Some(node) = &self.failed else { return std::future::pending().await };
        cluster.until(|state| state.divergence(node).is_none()).await;
    }
}
