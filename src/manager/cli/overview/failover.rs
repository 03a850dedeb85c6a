//! Finds the agent that `poll` uses: first as `status` does, and later among all known hosts.

use std::{path::PathBuf, time::Duration};

use agent::{StatusReport, connection};
use futures::{FutureExt as _, StreamExt as _, future::Fuse, stream::FuturesUnordered};
use ops::{
    connect::{self, options::AgentOptions},
    outcome::{Failure, NO_AGENT},
};
use spec::Lineage;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status, transport::Channel};
use wire::agentpb::{StatusRequest, agent_client::AgentClient};

/// The time limit of a status call. The agent itself waits up to 6 s for each host, and may first
/// wait for its leader.
const STATUS_MAX: Duration = Duration::from_secs(20);
/// How long to wait for a better agent after one without a quorum has answered.
const GRACE: Duration = Duration::from_secs(1);

/// The options that select the cluster.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) file: PathBuf,
    pub(super) agent_options: AgentOptions,
}

/// An agent and its response to a status call.
#[derive(Debug)]
pub(super) struct PolledAgent {
    pub(super) agent: AgentClient<Channel>,
    pub(super) report: StatusReport,
    pub(super) epoch: Option<u64>,
}

impl Selection {
    /// Connects to the agent at `address`, else to the one that the options select.
    pub(super) async fn connect(&self, address: Option<String>) -> Result<PolledAgent, Failure> {
        let agent = address.or_else(|| self.agent_options.agent.clone());
        let agent_options = AgentOptions { agent, tls: self.agent_options.tls.clone() };
        self.ask(Box::pin(connect::agent_for(&self.file, &agent_options)).await?).await
    }

    /// Fetches the agent's status, and tries the hosts that it cannot reach.
    pub(super) async fn ask(&self, agent: AgentClient<Channel>) -> Result<PolledAgent, Failure> {
        let mut source = Box::pin(PolledAgent::ask(agent)).await?;
        connect::cross_check(&mut source.report, &self.file, &self.agent_options).await;
        Ok(source)
    }

    /// Asks all agents concurrently for a successor to the one that sent `last`. Prefers the first
    /// that is in touch with a quorum of agents.
    pub(super) async fn replace(&self, last: &StatusReport) -> Result<PolledAgent, Failure> {
        let addresses = last.hosts.iter().map(|host| Some(host.address.clone()));
        self.first_of(last, addresses.chain([None]).collect()).await
    }

    /// Looks for an agent with a quorum among those that the sender of `last` cannot reach. That
    /// agent may be on the minority side of a partition, or may have been removed.
    pub(super) async fn find_majority(&self, last: &StatusReport) -> Option<PolledAgent> {
        let others = last.hosts.iter().filter(|host| !host.answers || last.removed);
        let addresses = others.map(|host| Some(host.address.clone())).collect();
        self.first_of(last, addresses).await.ok().filter(|source| has_majority(&source.report))
    }

    async fn first_of(
        &self,
        last: &StatusReport,
        addresses: Vec<Option<String>>,
    ) -> Result<PolledAgent, Failure> {
        // An agent has no address until it has joined the control group.
        let addresses = addresses.into_iter().filter(|it| it.as_deref() != Some(""));
        let mut pending: FuturesUnordered<_> = addresses.map(|it| self.connect(it)).collect();
        let mut grace = Box::pin(Fuse::terminated());
        let mut best = Err(Failure::new(NO_AGENT, "no agent answers"));
        loop {
            let next = tokio::select! {
                next = pending.next() => next,
                () = &mut grace => None,
            };
            let Some(result) = next else { return best };
            match result.and_then(|source| source.of_same_cluster(last)) {
                Ok(source) if has_majority(&source.report) => return Ok(source),
                Ok(source) if best.is_err() => {
                    best = Ok(source);
                    grace.set(sleep(GRACE).fuse());
                }
                Err(failure) if best.is_err() => best = Err(failure),
                _ => {}
            }
        }
    }
}

impl PolledAgent {
    async fn ask(mut agent: AgentClient<Channel>) -> Result<Self, Failure> {
        let answer = within(STATUS_MAX, agent.status(StatusRequest {})).await?;
        let report = parse(&answer.json, "status")?;
        let lineage = serde_json::from_str::<Lineage>(&answer.lineage_json).ok();
        Ok(Self { agent, report, epoch: lineage.map(|lineage| lineage.epoch.get()) })
    }

    /// Rejects an agent of another cluster, or one that has lost its state. The spec file or the
    /// current context may have changed since the command started.
    pub(super) fn of_same_cluster(self, last: &StatusReport) -> Result<Self, Failure> {
        if is_same_cluster(last, &self.report) {
            return Ok(self);
        }
        let host = agent_host(&self.report);
        let text = format!("the agent on {host} does not manage cluster {:?}", last.cluster);
        Err(Failure::new(NO_AGENT, text))
    }
}

pub(super) fn is_same_cluster(last: &StatusReport, next: &StatusReport) -> bool {
    let was_destroyed = next.destroyed.as_ref().is_some_and(|it| it.cluster == last.cluster);
    last.cluster.is_empty() || next.cluster == last.cluster || was_destroyed
}

/// The host of the agent that sent the report.
pub(super) fn agent_host(report: &StatusReport) -> &str {
    if report.agent.host.is_empty() { "this machine" } else { &report.agent.host }
}

pub(super) fn has_majority(report: &StatusReport) -> bool {
    !report.control_quorum_lost && !report.removed
}

/// Runs a call with a time limit.
pub(super) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    match timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(Status::new(status.code(), connection::reason(&status)).into()),
        Err(_elapsed) => Err(Failure::new(NO_AGENT, format!("no answer within {limit:?}"))),
    }
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(json: &str, name: &str) -> Result<T, Failure> {
    serde_json::from_str(json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's {name}: {error}")))
}
