//! The members that the recorder may read from. The list is kept current in the background, because asking all agents takes several
//! seconds when a host is unreachable, which is when the recorder needs another member.

use std::{sync::Arc, time::Duration};

use client::{Advice, Client, ClientError, ClientOptions};
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use spec::Launch;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    backups::{
        POLL_INTERVAL,
        error::{BackupError, Transient},
        sources::sources,
    },
    cluster::AgentContext,
};

/// The deadline of each call. After it, another member is tried.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How much later than another member the preferred one may answer.
const HEAD_START: Duration = Duration::from_millis(300);
/// The interval between refreshes of a complete list, and while it lacks nodes or no member answers.
const REFRESH: Duration = Duration::from_secs(60);
const REFRESH_MIN: Duration = Duration::from_secs(3);

/// The nodes of the spec that have been seen healthy.
pub(super) struct Endpoints {
    cluster: Arc<AgentContext>,
    known: Mutex<Vec<Endpoint>>,
    stale: Notify,
}

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) node: String,
    pub(super) launch: Launch,
}

/// A member that has just answered a linearizable read.
pub(super) struct Connection {
    pub(super) endpoint: Endpoint,
    pub(super) client: Client,
    /// The cluster's revision in that answer.
    pub(super) revision: i64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("{}, or the manager has no valid etcd user", Transient::NoHealthyNode)]
    NoEndpoint,
    #[error("{node}: {reason}")]
    Settings { node: String, reason: String },
    #[error("{node}: {error}")]
    Call { node: String, error: Box<ClientError> },
}

impl ConnectError {
    /// Whether an attempt may succeed soon without any action by the operator.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::NoEndpoint => true,
            Self::Settings { .. } => false,
            Self::Call { error, .. } => error.advice() != Advice::Correct,
        }
    }
}

impl Endpoints {
    pub(super) fn new(cluster: Arc<AgentContext>) -> Self {
        Self { cluster, known: Mutex::default(), stale: Notify::new() }
    }

    /// The endpoints of all members that are not outvoted, those on this host first.
    pub(super) fn all(&self) -> Vec<Endpoint> {
        let state = self.cluster.control.state();
        let mut all = self.known.lock().clone();
        all.retain(|endpoint| state.divergence(&endpoint.node).is_none());
        all.sort_by_key(|endpoint| !self.cluster.host.keeps(&endpoint.node));
        all
    }

    /// Asks all members at once and connects to the first that answers, or to the preferred one if it is not much slower.
    pub(super) async fn connect(
        &self,
        preferred: Option<&str>,
    ) -> Result<Connection, ConnectError> {
        let mut attempts: FuturesUnordered<_> =
            self.all().into_iter().map(|endpoint| self.attempt(endpoint)).collect();
        let mut errors = Vec::new();
        let first = loop {
            match attempts.next().await {
                Some(Ok(connection)) => break connection,
                Some(Err(error)) => errors.push(error),
                None => {
                    self.stale.notify_one();
                    let clearest =
                        errors.into_iter().min_by_key(|it| (it.is_transient(), it.to_string()));
                    return Err(clearest.unwrap_or(ConnectError::NoEndpoint));
                }
            }
        };
        if preferred.is_none_or(|node| node == first.endpoint.node) {
            return Ok(first);
        }
        let better = timeout(HEAD_START, async {
            while let Some(attempt) = attempts.next().await {
                if attempt.as_ref().is_ok_and(|it| Some(&*it.endpoint.node) == preferred) {
                    return attempt.ok();
                }
            }
            None
        });
        Ok(better.await.ok().flatten().unwrap_or(first))
    }

    /// Connects to a member on this host, if one answers.
    pub(super) async fn connect_own(&self) -> Option<Connection> {
        for endpoint in self.all() {
            if self.cluster.host.keeps(&endpoint.node)
                && let Ok(connection) = self.attempt(endpoint).await
            {
                return Some(connection);
            }
        }
        None
    }

    async fn attempt(&self, endpoint: Endpoint) -> Result<Connection, ConnectError> {
        let node = endpoint.node.clone();
        let client = match client_of(&self.cluster, &endpoint.launch) {
            Ok(client) => client,
            Err(error) => return Err(ConnectError::Settings { node, reason: error.to_string() }),
        };
        match client.revision().await {
            Ok(revision) => Ok(Connection { endpoint, client, revision: revision.get() }),
            Err(error) => Err(ConnectError::Call { node, error: Box::new(error) }),
        }
    }

    /// Refreshes the list while deltas are enabled, for the agent's lifetime.
    pub(super) async fn keep_current(&self) {
        loop {
            if self.cluster.backups.deltas.lock().activity.is_none() {
                self.known.lock().clear();
                sleep(POLL_INTERVAL / 4).await;
                continue;
            }
            let is_complete = self.refresh().await;
            let pause = if self.known.lock().is_empty() { POLL_INTERVAL } else { REFRESH_MIN };
            sleep(pause).await;
            if is_complete {
                drop(timeout(REFRESH, self.stale.notified()).await);
            }
        }
    }

    /// Returns whether the list has every node. A node that is down stays in it, because it may be the first to return.
    async fn refresh(&self) -> bool {
        let Ok(Some(spec)) = self.cluster.spec() else { return false };
        let healthy = sources(&self.cluster).await.unwrap_or_default();
        let mut list: Vec<_> =
            healthy.into_iter().map(|(node, launch)| Endpoint { node, launch }).collect();
        let mut known = self.known.lock();
        known.retain(|old| {
            spec.node(&old.node).is_some() && list.iter().all(|new| new.node != old.node)
        });
        list.append(&mut known);
        *known = list;
        known.len() >= spec.nodes.len()
    }
}

/// A client of one member, with the recorder's deadline.
pub(super) fn client_of(cluster: &AgentContext, launch: &Launch) -> Result<Client, BackupError> {
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    host::client_of(&cluster.host, std::slice::from_ref(launch), options)
        .map_err(BackupError::member)
}
