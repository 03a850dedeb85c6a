//! Deletes v2 keys and directories through API v2, each only if it is still in the expected state.

use std::collections::{BTreeMap, BTreeSet};

use base::v2::V2Node;
use client::{ClientError, V2Connection, V2Error};
use futures::future::try_join_all;
use tls::ClientTls;

use super::plan::{Pair, ancestors};
use crate::{
    endpoints::members::MemberClient as _,
    environment::Environment,
    outcome::{Failure, REFUSED},
    restore::prefix::cluster::Cluster,
    session::Session,
};

const CONNECTIONS: usize = 8;
/// The deletions that are sent again after a member has failed.
const BATCH: usize = 2048;

#[derive(Debug, Clone, Copy)]
enum Deletion<'a> {
    Key(&'a Pair),
    Directory(&'a str),
}

pub(super) struct Deleter {
    cluster: Cluster,
    tls: Option<ClientTls>,
}

impl Deleter {
    /// Checks that the cluster serves v2 keys.
    pub(super) async fn connect(
        cluster: Cluster,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        if cluster.connection.is_relayed() {
            let text = "--delete needs the manager's certificate and password files; nothing was changed. Run the command on a host of the cluster, as a user who can read them";
            return Err(Failure::new(REFUSED, text));
        }
        let Cluster { spec, lineage, .. } = &cluster;
        let mut launches =
            spec.nodes.iter().map(|it| spec::launch(spec, it, lineage, &environment.manager));
        // The files of another host's node may not exist here.
        let tls = launches.find_map(|launch| host::page_tls(&launch).ok().flatten());
        let mut deleter = Self { cluster, tls };
        deleter.send(&[]).await.map_err(|failure| Failure { code: REFUSED, ..failure })?;
        Ok(deleter)
    }

    pub(super) async fn keys(
        &mut self,
        pairs: &[&Pair],
        session: &mut Session,
    ) -> Result<(), Failure> {
        let deletions: Vec<Deletion<'_>> = pairs.iter().map(|pair| Deletion::Key(pair)).collect();
        for (number, batch) in deletions.chunks(BATCH).enumerate() {
            session.update(&|| format!("{} of {} keys", number * BATCH, pairs.len()));
            self.send(batch).await?;
        }
        Ok(())
    }

    /// Deletes the directories of `left` that are unchanged since `saved` and hold nothing else, deepest first.
    pub(super) async fn directories(
        &mut self,
        left: &[V2Node],
        saved: &[V2Node],
    ) -> Result<(), Failure> {
        let saved: BTreeMap<&str, &V2Node> = saved.iter().map(|it| (it.key.as_str(), it)).collect();
        let (directories, kept): (Vec<&V2Node>, Vec<&V2Node>) = left
            .iter()
            .partition(|it| it.value.is_none() && saved.get(it.key.as_str()) == Some(it));
        let occupied: BTreeSet<&str> = kept.iter().flat_map(|it| ancestors(&it.key)).collect();
        let mut levels: BTreeMap<usize, Vec<Deletion<'_>>> = BTreeMap::new();
        for node in directories.into_iter().filter(|it| !occupied.contains(it.key.as_str())) {
            let level = levels.entry(ancestors(&node.key).count()).or_default();
            level.push(Deletion::Directory(&node.key));
        }
        for batch in levels.values().rev().flat_map(|level| level.chunks(BATCH)) {
            self.send(batch).await?;
        }
        Ok(())
    }

    /// The top-level names that a member still serves.
    pub(super) async fn served(&mut self) -> Result<Vec<String>, Failure> {
        let member =
            self.cluster.connection.members.current().await.map_err(|error| unavailable(&error))?;
        let endpoint = member.endpoint();
        let names =
            async { V2Connection::open(&endpoint, self.tls.as_ref()).await?.top_level().await };
        Box::pin(names).await.map_err(|error| unavailable(&error))
    }

    /// Sends the deletions to one member, and to the next if that one is unavailable.
    async fn send(&mut self, batch: &[Deletion<'_>]) -> Result<(), Failure> {
        loop {
            let member = self
                .cluster
                .connection
                .members
                .current()
                .await
                .map_err(|error| unavailable(&error))?;
            let endpoint = member.endpoint();
            let reason = match self.send_to(&endpoint, batch).await {
                Ok(()) => {
                    self.cluster.connection.members.record_success();
                    return Ok(());
                }
                Err(V2Error::Unavailable(error)) => error.to_string(),
                Err(error @ V2Error::NotServed) => {
                    return Err(Failure::failed(format!(
                        "cannot delete v2 keys at {endpoint}: {error}. Set `enable-v2 = true` in the spec's flags and apply it, then run the same command"
                    )));
                }
                Err(error @ V2Error::Refused(..)) => {
                    return Err(Failure::failed(format!(
                        "cannot delete v2 keys at {endpoint}: {error}. If authentication is enabled, see \"Authentication\" in docs/start/migrate-v2.md"
                    )));
                }
            };
            let error = ClientError::Unreachable { call: "delete", endpoint, reason };
            self.cluster
                .connection
                .members
                .fail_over(error.into())
                .await
                .map_err(|error| unavailable(&error))?;
        }
    }

    async fn send_to(&self, endpoint: &str, batch: &[Deletion<'_>]) -> Result<(), V2Error> {
        let lanes = (0..batch.len().clamp(1, CONNECTIONS)).map(|lane| async move {
            let mut connection = V2Connection::open(endpoint, self.tls.as_ref()).await?;
            for deletion in batch.iter().skip(lane).step_by(CONNECTIONS) {
                match deletion {
                    Deletion::Key(pair) => connection.delete_key(&pair.v2_key, pair.index).await?,
                    Deletion::Directory(key) => connection.delete_directory(key).await?,
                }
            }
            Ok(())
        });
        try_join_all(lanes).await.map(drop)
    }
}

fn unavailable(error: &dyn std::error::Error) -> Failure {
    Failure::failed(format!(
        "cannot delete v2 keys: {error}. Check `etcd-manager status`, then run the same command"
    ))
}
