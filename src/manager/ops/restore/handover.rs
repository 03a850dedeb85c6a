//! Finds another agent through which to follow a restore, once the command's own agent is lost.

use std::time::Duration;

use control::recovery::Recovery;
use host::remote_hosts;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use super::admission::{Earlier, last_recovery};
use crate::connect::{self, options::AgentOptions};

/// After this long without an answer, the other agents are asked. The connection stays open.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long the other agents may take to elect a leader and to learn of the restore.
const SEARCH_MAX: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Handover<'a> {
    spec: &'a spec::ClusterSpec,
    agent_options: &'a AgentOptions,
    snapshot: String,
    /// The number of the last recovery before this restore. `None` if no other agent can take over.
    previous: Option<u64>,
}

impl<'a> Handover<'a> {
    /// Must be called before the restore of `snapshot` is requested.
    pub(super) async fn new(
        (spec, agent_options): (&'a spec::ClusterSpec, &'a AgentOptions),
        agent: &mut AgentClient<Channel>,
        snapshot: String,
    ) -> Self {
        let previous = if remote_hosts(spec).is_empty() {
            None
        } else {
            last_recovery(agent).await.ok().map(|last| last.map_or(0, |it| it.id))
        };
        Self { spec, agent_options, snapshot, previous }
    }

    /// Completes once `agent` is silent and another agent knows the restore.
    pub(super) async fn after_silence(&self, mut agent: AgentClient<Channel>) -> Earlier {
        loop {
            sleep(POLL_INTERVAL).await;
            if !matches!(timeout(SILENCE_MAX, agent.hello(HelloRequest {})).await, Ok(Ok(_)))
                && let Some(found) = self.search().await
            {
                return found;
            }
        }
    }

    /// `None` if the agents that answer have not recorded the restore.
    pub(super) async fn search(&self) -> Option<Earlier> {
        let previous = self.previous?;
        let is_own = |it: &Recovery| {
            let file = it.request.snapshot.as_ref();
            it.id > previous && file.is_some_and(|it| it.restores && it.path == self.snapshot)
        };
        let found = async {
            loop {
                let agent = Box::pin(connect::find_agent(self.spec, self.agent_options)).await;
                if let Some(mut agent) = agent
                    && let Ok(Some(restore)) = last_recovery(&mut agent).await
                    && is_own(&restore)
                {
                    return Earlier { agent, restore };
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(SEARCH_MAX, Box::pin(found)).await.ok()
    }
}
