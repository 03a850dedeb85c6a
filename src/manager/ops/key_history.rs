//! Reads what changed from a running cluster's own history, for `history`. It uses the connection of `restore --prefix`, and writes
//! nothing.

mod earlier_version;
mod span;

use std::path::Path;

use client::{Rejection, STOCK_CATCH_UP_MAX};
use tonic::transport::Channel;
use wire::{
    agentpb::{KeyChange, ReplayQuery, agent_client::AgentClient},
    etcdserverpb::RangeRequest,
};

pub use self::{
    earlier_version::{EarlierVersion, VersionTracker},
    span::{IN_BACKUPS, Span},
};
pub use crate::restore::prefix::{live::Retained, selection::namespace_named_by};
use crate::{
    connect::{self, options::AgentOptions},
    endpoints::EndpointOptions,
    environment::Environment,
    outcome::{Failure, USAGE},
    reporter::Reporter,
    restore::prefix::cluster::{Cluster, ClusterError, Connection},
    session::Session,
};

/// Receives each change, in revision order.
pub type Visit<'a> = dyn FnMut(KeyChange, &mut dyn Reporter) + 'a;

/// A cluster whose history can be read.
pub struct HistoryReader {
    connection: Connection,
    /// `None` for an unmanaged cluster.
    pub agent: Option<AgentClient<Channel>>,
    /// The most revisions to read without `--since`.
    pub revisions_max: i64,
}

impl std::fmt::Debug for HistoryReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HistoryReader").finish_non_exhaustive()
    }
}

impl HistoryReader {
    pub async fn managed(
        file: &Path,
        agent_options: &AgentOptions,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let mut agent = connect::agent_for(file, agent_options).await?;
        let status = connect::status(&mut agent).await?;
        let Cluster { spec, lineage, agent, connection } =
            Box::pin(Cluster::of(agent, &status, environment)).await?;
        let binary = |node| spec::launch(&spec, node, &lineage, &environment.manager).binary;
        let has_stock = spec.nodes.iter().any(|node| !binary(node).ends_with("etcd-node"));
        let revisions_max = if has_stock { STOCK_CATCH_UP_MAX } else { i64::MAX };
        Ok(Self { connection, agent: Some(agent), revisions_max })
    }

    /// Treats every server as a stock etcd.
    pub async fn by_endpoints(options: &EndpointOptions) -> Result<Self, Failure> {
        let connection = Box::pin(Connection::by_endpoints(options)).await?;
        Ok(Self { connection, agent: None, revisions_max: STOCK_CATCH_UP_MAX })
    }

    pub async fn retained(&mut self) -> Result<Retained, Failure> {
        match Box::pin(Retained::find(&mut self.connection)).await {
            Ok(retained) => Ok(retained),
            Err(error) => Err(self.connection.failure(&error, "")),
        }
    }

    /// Visits the changes that `query` selects. If this fails, later changes are missing.
    pub async fn replay(
        &mut self,
        query: &ReplayQuery,
        session: &mut Session,
        visit: &mut Visit<'_>,
    ) -> Result<(), Failure> {
        session.step("Reading revisions".to_owned());
        match Box::pin(self.try_replay(query, session, visit)).await {
            Ok(()) => Ok(()),
            Err(error) if error.is(Rejection::Compacted) => {
                let oldest = self.retained().await?.oldest;
                let text = format!(
                    "the history was compacted during the read: the oldest readable revision is now {oldest}. Run the command again to read what is left."
                );
                Err(Failure::new(USAGE, text))
            }
            Err(error) => Err(self.connection.failure(&error, "")),
        }
    }

    /// Whether the key exists now.
    pub async fn exists(&mut self, key: &[u8]) -> Result<bool, Failure> {
        let range =
            RangeRequest { key: key.to_vec().into(), keys_only: true, ..Default::default() };
        let connection = &mut self.connection;
        let read = connection.read(async |it| it.range_within(range.clone(), usize::MAX).await);
        match Box::pin(read).await {
            Ok(found) => Ok(!found.kvs.is_empty()),
            Err(error) => Err(self.connection.failure(&error, "")),
        }
    }

    async fn try_replay(
        &mut self,
        query: &ReplayQuery,
        session: &mut Session,
        visit: &mut Visit<'_>,
    ) -> Result<(), ClusterError> {
        let open = self.connection.read(async |it| Box::pin(it.replay(query.clone())).await);
        let mut changes = Box::pin(open).await?;
        while let Some(batch) = Box::pin(changes.next()).await? {
            batch.changes.into_iter().for_each(|change| visit(change, &mut session.reporter));
            session.update(&|| format!("revision {} of {}", batch.revision, query.until));
        }
        Ok(())
    }
}
