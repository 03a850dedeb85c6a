//! Calls the hosts' agents from this machine, and waits for the cluster to be healthy.

use std::time::Duration;

use agent::StatusReport;
use spec::ClusterSpec;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use super::checks::agent_address;
use crate::{
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    outcome::Failure,
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The addresses of a cluster's agents, and the credentials for them.
pub(super) struct Agents<'a> {
    spec: &'a ClusterSpec,
    tls: TlsOptions,
}

impl<'a> Agents<'a> {
    pub(super) fn new(
        spec: &'a ClusterSpec,
        agent_options: &AgentOptions,
    ) -> Result<Self, Failure> {
        Ok(Self { spec, tls: connect::credentials(spec, agent_options)? })
    }

    /// Connects to exactly this host's agent.
    pub(super) async fn dial(&self, host: &str) -> Result<AgentClient<Channel>, String> {
        let agent = Some(agent_address(self.spec, host));
        let agent_options = AgentOptions { agent, tls: self.tls.clone() };
        Box::pin(connect::require_agent(self.spec, &agent_options))
            .await
            .map_err(|failure| failure.text)
    }

    /// The entry version needed to read the host's control log.
    pub(super) async fn log_version(&self, host: &str) -> Option<u32> {
        let hello = self.dial(host).await.ok()?.hello(HelloRequest {}).await.ok()?;
        hello.metadata().get(agent::LOG_VERSION)?.to_str().ok()?.parse().ok()
    }

    /// Waits until the host's agent answers and, if `needs_health`, reports a healthy cluster.
    /// Returns the last obstacle after `limit`.
    pub(super) async fn wait(
        &self,
        host: &str,
        needs_health: bool,
        limit: Duration,
    ) -> Result<(), String> {
        let mut last = "the agent does not answer".to_owned();
        let poll = async {
            while let Err(obstacle) = self.check(host, needs_health).await {
                last = obstacle;
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, Box::pin(poll)).await.map_err(|_elapsed| last)
    }

    async fn check(&self, host: &str, needs_health: bool) -> Result<(), String> {
        let mut agent = self.dial(host).await?;
        if !needs_health {
            return Ok(());
        }
        let report = connect::status(&mut agent).await.map_err(|failure| failure.text)?;
        obstacle(&report).map_or(Ok(()), Err)
    }
}

/// The reason why no further agent should be restarted now.
fn obstacle(report: &StatusReport) -> Option<String> {
    // Before the first apply there is nothing to disturb.
    if report.cluster.is_empty() {
        return None;
    }
    if let Some(drain) = &report.drain {
        return Some(drain.text.clone());
    }
    if let Some(host) = report.hosts.iter().find(|host| !host.answers) {
        return Some(format!("the agent on {} is unreachable", host.host));
    }
    if report.control_quorum_lost {
        return Some("the agents have no quorum".to_owned());
    }
    let (healthy, voters) = (report.quorum.healthy, report.quorum.voters);
    (healthy < voters).then(|| format!("only {healthy} of {voters} voters are healthy"))
}
