//! Adds, promotes and removes the members of an unmanaged cluster through the API.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;
use tonic::Code;
use wire::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, RangeRequest,
    StatusRequest,
};

use super::{
    child::Process,
    cluster::{Cluster, READY},
    oracle::Kind,
    ports::Port,
    wait,
};

/// Whether a new member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberKind {
    Voter,
    Learner,
}

impl Cluster {
    /// Allocates a name and ports for a node that is not a member yet. Returns its index.
    pub(crate) fn reserve(&mut self, kind: Kind) -> Result<usize> {
        let node = self.node(kind, Port::take()?, Port::take()?);
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }

    /// Adds a reserved node as a member through node `via`, and sets its flags for joining.
    ///
    /// # Errors
    /// If the cluster rejects the change for a reason other than its health.
    pub(crate) async fn announce(
        &mut self,
        via: usize,
        index: usize,
        kind: MemberKind,
    ) -> Result<()> {
        let request = MemberAddRequest {
            peer_ur_ls: vec![self.nodes[index].peer_url()],
            is_learner: kind == MemberKind::Learner,
        };
        let api = self.nodes[via].api()?;
        let added = patiently("the member is added", || {
            let (mut api, request) = (api.clone(), request.clone());
            async move { api.cluster.member_add(request).await }
        })
        .await?;
        let mine = added.member.context("the new member")?.id;
        let node = &mut self.nodes[index];
        let pairs: Vec<String> = added
            .members
            .iter()
            .flat_map(|member| {
                let name = if member.id == mine { &node.name } else { &member.name };
                member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
            })
            .collect();
        node.set_flag("--initial-cluster", &pairs.join(","));
        node.set_flag("--initial-cluster-state", "existing");
        Ok(())
    }

    /// Announces the node, starts it and waits until it responds.
    ///
    /// # Errors
    /// If the cluster rejects the change for a reason other than its health, or the member does not
    /// start.
    pub(crate) async fn join(&mut self, via: usize, index: usize, kind: MemberKind) -> Result<()> {
        self.announce(via, index, kind).await?;
        // As in etcd, a new member exits if the peer that it asks has not applied the change yet.
        // A linearizable read waits for that. It may fail on a node that a test has cut off.
        for node in self.nodes.iter().filter(|node| node.process.is_some()) {
            let read = RangeRequest { key: "any".into(), ..RangeRequest::default() };
            drop(timeout(Duration::from_secs(2), node.api()?.kv.range(read)).await);
        }
        self.nodes[index].start()?;
        let api = self.nodes[index].api()?;
        let answer = wait::until(READY, "the new member answers", || {
            let mut api = api.clone();
            async move { api.maintenance.status(StatusRequest {}).await }
        });
        let log = || self.nodes[index].process.as_ref().map_or_default(Process::log_tail);
        let status = answer.await.with_context(log)?.into_inner();
        ensure!(status.is_learner == (kind == MemberKind::Learner), "{status:?}");
        Ok(())
    }

    /// Transfers leadership to a node.
    ///
    /// # Errors
    /// If the node is not the leader afterwards.
    pub(crate) async fn lead(&self, index: usize) -> Result<()> {
        let target_id = self.id_of(index, index).await?;
        let leader = self.leader().await?;
        if leader != index {
            let mut api = self.nodes[leader].api()?;
            api.maintenance.move_leader(MoveLeaderRequest { target_id }).await?;
        }
        ensure!(self.leader().await? == index, "the member is not the leader");
        Ok(())
    }

    /// The member ID of a node, according to node `via`.
    pub(crate) async fn id_of(&self, via: usize, index: usize) -> Result<u64> {
        let members = self.nodes[via].api()?.members().await?;
        let url = self.nodes[index].peer_url();
        let found = members.iter().find(|member| member.peer_ur_ls.contains(&url));
        Ok(found.context("the node is not a member")?.id)
    }

    /// Promotes a learner through node `via` once it is in sync, and waits until it serves.
    pub(crate) async fn promote(&self, via: usize, index: usize) -> Result<()> {
        let id = self.id_of(via, index).await?;
        let api = self.nodes[via].api()?;
        patiently("the learner is promoted", || {
            let mut api = api.clone();
            async move { api.cluster.member_promote(MemberPromoteRequest { id }).await }
        })
        .await?;
        self.ready().await
    }

    /// Removes a member through node `via`. Then waits until its process exits with status 0 and
    /// logs the reason.
    ///
    /// # Errors
    /// If the cluster rejects the change for a reason other than its health, or the process does
    /// not exit that way.
    pub(crate) async fn leave(&mut self, via: usize, index: usize) -> Result<()> {
        let id = self.id_of(via, index).await?;
        self.remove(via, id).await?;
        self.ends_as_removed(index)
    }

    /// Removes a member by ID through node `via`.
    ///
    /// # Errors
    /// If the cluster rejects the change for a reason other than its health.
    pub(crate) async fn remove(&self, via: usize, id: u64) -> Result<()> {
        let api = self.nodes[via].api()?;
        patiently("the member is removed", || {
            let mut api = api.clone();
            async move { api.cluster.member_remove(MemberRemoveRequest { id }).await }
        })
        .await?;
        Ok(())
    }

    /// Waits until a removed member's process exits, and checks its status and log.
    pub(crate) fn ends_as_removed(&mut self, index: usize) -> Result<()> {
        let mut process = self.nodes[index].process.take().context("it runs")?;
        let ended = process.wait(READY)?;
        let log = process.log();
        // Stock 3.5 may report its own shutdown as a listener failure.
        let is_stock_race = self.nodes[index].kind == Kind::Real35
            && ended.code() == Some(1)
            && log.contains("server is stopping");
        ensure!(ended.success() || is_stock_race, "{ended}: {}", process.log_tail());
        for words in [
            "the member has been permanently removed from the cluster",
            "data-dir used by this member must be removed",
        ] {
            ensure!(log.contains(words), "{words:?} is missing: {}", process.log_tail());
        }
        Ok(())
    }
}

/// Retries a call while the cluster is unhealthy or the learner is not in sync.
async fn patiently<T, F, Fut>(what: &str, mut ask: F) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    let answer = wait::until(READY, what, || {
        let via = ask();
        async move {
            match via.await {
                Ok(answer) => Ok(Ok(answer.into_inner())),
                Err(status) if is_passing(&status) => Err(status),
                Err(status) => Ok(Err(status)),
            }
        }
    })
    .await?;
    answer.with_context(|| what.to_owned())
}

fn is_passing(status: &tonic::Status) -> bool {
    let not_ready = status.message().contains("in sync with leader");
    not_ready
        || status.code() == Code::Unavailable && status.message().contains("unhealthy cluster")
}
