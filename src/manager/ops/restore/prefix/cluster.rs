//! The connection of `restore --prefix`, `history` and `migrate-v2` to the running cluster.

use std::{collections::BTreeSet, fs::File, path::Path, time::Duration};

use agent::StatusReport;
use base::ClusterId;
use client::{Advice, Client, ClientError, ClientOptions, Rejection};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use spec::{ClusterSpec, Launch, Lineage};
use tonic::{Code, transport::Channel};
use wire::{
    agentpb::{AdmitWritesRequest, agent_client::AgentClient},
    etcdserverpb::ResponseHeader,
};

use super::{
    member::{Member, Relay},
    plan::BatchLimits,
};
use crate::{
    connect::{self, options::AgentOptions},
    endpoints::{
        EndpointOptions, describe,
        members::{MemberClient, Members, OtherCluster},
        view::ClusterView,
    },
    environment::Environment,
    outcome::{Failure, REFUSED},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_LEASE_LOOKUPS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    OtherCluster(#[from] OtherCluster),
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
    pub(crate) members: Members<Member>,
}

impl MemberClient for Member {
    type Error = ClusterError;
    const RETRY_MAX: Duration = Duration::from_secs(30);

    fn endpoint(&self) -> String {
        match self {
            Self::Direct(client) => client.endpoints().collect(),
            Self::Relayed(relay) => relay.node.clone(),
        }
    }

    async fn header(&self) -> Result<ResponseHeader, ClientError> {
        Ok(self.get(client::HEALTH_KEY).await?.header.unwrap_or_default())
    }

    fn is_transient(error: &ClusterError) -> bool {
        let ClusterError::Client(error) = error else { return false };
        match error.rejection() {
            Some(rejection) => rejection == Rejection::Learner,
            None => error.advice() != Advice::Correct,
        }
    }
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
        let member = cluster.connection.members.current().await;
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
        let members = Members::new(ClusterId::new(id), members(&spec, &launches, &agent));
        let connection =
            Connection { limits: BatchLimits::of(&launches), is_managed: true, members };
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
        let members = Members::new(view.id, view.into_writers().into_iter().map(direct).collect());
        Ok(Self { limits: BatchLimits::of(&[]), is_managed: false, members })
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

    /// Whether the members are called through the agent.
    pub(crate) fn is_relayed(&self) -> bool {
        matches!(self.members.all().first(), Some(Member::Relayed(_)))
    }

    /// Makes a read-only call, with retries.
    pub(crate) async fn read<T>(
        &mut self,
        call: impl AsyncFn(&Member) -> Result<T, ClientError>,
    ) -> Result<T, ClusterError> {
        self.members.read(async |member| Ok(call(member).await?)).await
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
