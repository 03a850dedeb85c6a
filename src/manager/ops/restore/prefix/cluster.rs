//! The connection of `restore --prefix`, `history` and `migrate-v2` to the running cluster. It checks the cluster ID of each member
//! before using it, and moves to the next member after a transient error.

use std::{collections::BTreeSet, fs::File, path::Path, time::Duration};

use agent::StatusReport;
use client::{Advice, Client, ClientError, ClientOptions, Rejection};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use spec::{ClusterSpec, Launch, Lineage};
use tokio::time::Instant;
use tonic::{Code, transport::Channel};
use wire::agentpb::{AdmitWritesRequest, agent_client::AgentClient};

use super::{
    member::{Member, Relay},
    plan::BatchLimits,
};
use crate::{
    connect::{self, options::AgentOptions},
    endpoints::{EndpointOptions, describe, view::ClusterView},
    environment::Environment,
    outcome::{Failure, REFUSED},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Transient errors are retried for this long, which covers an election or a restart.
const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const CONCURRENT_LEASE_LOOKUPS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{endpoint} belongs to cluster {found:x}, not to {expected:x}")]
    WrongCluster { endpoint: String, found: u64, expected: u64 },
    #[error("a member returned an inconsistent response")]
    Inconsistent,
}

impl ClusterError {
    pub(crate) fn is(&self, rejection: Rejection) -> bool {
        matches!(self, Self::Client(error) if error.rejection() == Some(rejection))
    }
}

/// A managed cluster, with its applied spec.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) spec: ClusterSpec,
    pub(crate) lineage: Lineage,
    pub(crate) agent: AgentClient<Channel>,
    pub(crate) connection: Connection,
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) limits: BatchLimits,
    /// Whether advice may name commands that need agents.
    pub(super) is_managed: bool,
    pub(super) id: u64,
    /// One client per member. The first is in use.
    members: Vec<Member>,
    /// Whether the member in use has shown the right cluster ID.
    is_identified: bool,
    /// The time of the first error since the last success.
    failing_since: Option<Instant>,
}

impl Cluster {
    /// Connects, so that a cluster that cannot be used is reported before a backup is read.
    pub(crate) async fn connect(
        file: &Path,
        agent_options: &AgentOptions,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let mut agent = connect::agent_for(file, agent_options).await?;
        let status = connect::status(&mut agent).await?;
        if let Some(pause) = &status.paused {
            let text =
                format!("nothing was written: {}; run `etcd-manager resume` first", pause.text);
            return Err(Failure::new(REFUSED, text));
        }
        if status.rebuilding.is_some() {
            let text = "nothing was written: a recovery is in progress. Run `etcd-manager recover` to follow it";
            return Err(Failure::new(REFUSED, text));
        }
        let mut cluster = Box::pin(Self::of(agent, &status, environment)).await?;
        cluster.admit(String::new()).await?;
        let member = cluster.connection.member().await;
        member.map_err(|error| cluster.connection.unreadable(&error))?;
        Ok(cluster)
    }

    /// Contacts no member yet, and does not check that keys may be written.
    pub(crate) async fn of(
        mut agent: AgentClient<Channel>,
        status: &StatusReport,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let id = status.cluster_id.as_deref().filter(|_| !status.awaits_restore);
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        let (lineage, applied_spec) =
            (connect::lineage(&mut agent).await?, connect::applied_spec(&mut agent, "").await?);
        let (Some(id), Some(lineage), Some(applied_spec)) = (id, lineage, applied_spec) else {
            let text = "this command needs a running cluster; nothing was written. Check `etcd-manager status`. To rebuild a lost cluster, restore a whole backup (docs/handbook/restore.md).";
            return Err(Failure::new(REFUSED, text));
        };
        let spec = spec::parse(applied_spec.source.as_ref(), &applied_spec.text)?.spec;
        let launch = |node| spec::launch(&spec, node, &lineage, &environment.manager);
        let launches: Vec<Launch> = spec.nodes.iter().map(launch).collect();
        let members = members(&spec, &launches, &agent);
        let limits = BatchLimits::of(&launches);
        let connection = Connection {
            limits,
            is_managed: true,
            id,
            members,
            is_identified: false,
            failing_since: None,
        };
        Ok(Self { spec, lineage, agent, connection })
    }

    /// Asks the agents whether keys may be written now. They record `event`, unless it is empty.
    pub(crate) async fn admit(&mut self, event: String) -> Result<(), Failure> {
        // A reader may preview the writes.
        let is_skipped = |code| code == Code::PermissionDenied && event.is_empty();
        match Box::pin(self.agent.admit_writes(AdmitWritesRequest { event: event.clone() })).await {
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(Failure::new(REFUSED, format!("nothing was written: {}", status.message())))
            }
            Err(status) if !is_skipped(status.code()) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

impl Connection {
    /// Assumes etcd's default request limits. The writer lowers them if a member rejects a batch.
    pub(crate) async fn by_endpoints(options: &EndpointOptions) -> Result<Self, Failure> {
        let view = Box::pin(ClusterView::connect(options)).await?;
        let direct = |it: Client| Member::Direct(it.with_request_timeout(REQUEST_TIMEOUT));
        Ok(Self {
            limits: BatchLimits::of(&[]),
            is_managed: false,
            id: view.id.get(),
            members: view.into_writers().into_iter().map(direct).collect(),
            is_identified: false,
            failing_since: None,
        })
    }

    /// A failure before the first write.
    pub(super) fn unreadable(&self, error: &ClusterError) -> Failure {
        self.failure(error, " Nothing was written.")
    }

    /// `effect` follows the cause, and is empty or starts with a space.
    pub(crate) fn failure(&self, error: &ClusterError, effect: &str) -> Failure {
        let (cause, option) = match error {
            ClusterError::Client(ClientError::Refused {
                code: Code::PermissionDenied,
                message,
                ..
            }) if self.is_relayed() => {
                return Failure::new(
                    REFUSED,
                    format!("cannot read from the cluster: {message}.{effect}"),
                );
            }
            _ if self.is_managed => (error.to_string(), ""),
            ClusterError::Client(error) => (describe(error), " --endpoints URLS"),
            _ => (error.to_string(), " --endpoints URLS"),
        };
        Failure::failed(format!(
            "cannot read from the cluster: {cause}.{effect} Check `etcd-manager status{option}`, then run the command again."
        ))
    }

    /// The member to send the next request to.
    pub(crate) async fn member(&mut self) -> Result<Member, ClusterError> {
        loop {
            let member = self.members.first().ok_or(ClientError::NoEndpoints)?.clone();
            if self.is_identified {
                return Ok(member);
            }
            match member.get(client::HEALTH_KEY).await {
                Ok(response) => {
                    let found = response.header.map_or(0, |header| header.cluster_id);
                    if found != self.id {
                        let endpoint = member.endpoint();
                        return Err(ClusterError::WrongCluster {
                            endpoint,
                            found,
                            expected: self.id,
                        });
                    }
                    self.is_identified = true;
                }
                Err(error) => self.fail_over(error).await?,
            }
        }
    }

    /// Whether the members are called through the agent.
    pub(crate) fn is_relayed(&self) -> bool {
        matches!(self.members.first(), Some(Member::Relayed(_)))
    }

    /// Ends a series of errors.
    pub(crate) const fn record_success(&mut self) {
        self.failing_since = None;
    }

    /// Moves to the next member. Returns the error if a retry is pointless or retries have lasted too long.
    pub(crate) async fn fail_over(&mut self, error: ClientError) -> Result<(), ClientError> {
        let is_transient = match error.rejection() {
            Some(rejection) => rejection == Rejection::Learner,
            None => error.advice() != Advice::Correct,
        };
        if !is_transient
            || self.failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_MAX
        {
            return Err(error);
        }
        self.members.rotate_left(1);
        self.is_identified = false;
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Makes a read-only call, with retries.
    pub(crate) async fn read<T>(
        &mut self,
        call: impl AsyncFn(&Member) -> Result<T, ClientError>,
    ) -> Result<T, ClusterError> {
        loop {
            match call(&self.member().await?).await {
                Ok(response) => {
                    self.record_success();
                    return Ok(response);
                }
                Err(error) => self.fail_over(error).await?,
            }
        }
    }

    /// The leases among these that have expired or were revoked.
    pub(super) async fn expired(
        &mut self,
        leases: &BTreeSet<i64>,
    ) -> Result<BTreeSet<i64>, ClusterError> {
        let ttls: Vec<(i64, Option<i64>)> = self
            .read(async |member| {
                let lookups = stream::iter(leases)
                    .map(|id| async move { Ok((*id, member.lease_ttl(*id).await?)) });
                lookups.buffer_unordered(CONCURRENT_LEASE_LOOKUPS).try_collect().await
            })
            .await?;
        Ok(ttls.into_iter().filter(|(_, ttl)| ttl.is_none()).map(|(id, _)| id).collect())
    }
}

/// Calls the members directly if this machine has the manager's certificate and password.
fn members(spec: &ClusterSpec, launches: &[Launch], agent: &AgentClient<Channel>) -> Vec<Member> {
    let options = ClientOptions { request_timeout: REQUEST_TIMEOUT, ..ClientOptions::default() };
    let has_password = spec.auth.as_ref().is_none_or(|it| File::open(&it.password_file).is_ok());
    match host::member_clients(launches, spec.auth.as_ref(), options) {
        Ok(clients) if has_password => clients.into_iter().map(Member::Direct).collect(),
        _ => {
            let relay = |node| Member::Relayed(Box::new(Relay { agent: agent.clone(), node }));
            spec.nodes.iter().map(|node| relay(node.name.clone())).collect()
        }
    }
}
