//! Forwards a follower's lease renewals to the leader in batches. One request is in flight at a
//! time, and renewals that arrive meanwhile join the next. Only etcd-node leaders support batches;
//! [`super::forward`] sends unanswered renewals individually.

use std::{collections::HashMap, sync::Arc};

use base::Term;
use http::StatusCode;
use peer::fetch::FetchError;
use tokio::sync::{mpsc, oneshot};

use crate::server::Server;

/// Renewals that may wait for the next request.
pub(in crate::server) const WAITING_MAX: usize = 65_536;
/// Maximum renewals per request. At up to 10 bytes each, they fit the leader's 16 KiB limit.
const BATCH_MAX: usize = 1000;

/// A queued renewal and its response channel.
#[derive(Debug)]
pub(in crate::server) struct Waiting {
    id: i64,
    ttl: oneshot::Sender<i64>,
}

/// The leader does not support batches.
#[derive(Debug)]
struct Unsupported;

impl Server {
    /// Returns the renewed TTL, or 0 if the lease does not exist. `None` means that the renewal
    /// must be sent individually.
    pub(super) async fn renew_in_batch(&self, id: i64) -> Option<i64> {
        let (ttl, reported) = oneshot::channel();
        self.renewals.send(Waiting { id, ttl }).await.ok()?;
        reported.await.ok()
    }
}

/// Forwards renewals until the member stops.
pub(in crate::server) async fn run(server: Arc<Server>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut stop = server.stop.subscribe();
    // The term of a leader without batch support: stock etcd or an older etcd-node.
    let mut unsupported_in_term: Option<Term> = None;
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            _ = waiting.recv_many(&mut batch, BATCH_MAX) => {}
            _ = stop.wait_for(Option::is_some) => return,
        }
        // A disconnected client must not keep its lease alive.
        batch.retain(|renewal| !renewal.ttl.is_closed());
        let term = server.raft_status.borrow().term;
        if batch.is_empty() || unsupported_in_term == Some(term) {
            batch.clear();
            continue;
        }
        let ids: Vec<i64> = batch.iter().map(|renewal| renewal.id).collect();
        let renewed = ask_leader(&server, &ids).await.unwrap_or_else(|Unsupported| {
            unsupported_in_term = Some(term);
            HashMap::new()
        });
        for Waiting { id, ttl } in batch.drain(..) {
            if let Some(seconds) = renewed.get(&id) {
                ttl.send(*seconds).unwrap_or_default();
            }
        }
    }
}

/// Sends a batch and returns the TTLs by lease. The map is empty if the leader does not respond
/// within an election timeout.
async fn ask_leader(server: &Server, ids: &[i64]) -> Result<HashMap<i64, i64>, Unsupported> {
    let leader = server.lease_leader();
    let member = leader.and_then(|leader| server.membership.member(leader));
    let request = async {
        for url in member.iter().flat_map(|member| &member.peer_urls) {
            match server.fetcher.renew_leases(url, ids, server.settings.election).await {
                Ok(renewed) => return Ok(renewed),
                Err(FetchError::Status { status: StatusCode::NOT_FOUND, .. }) => {
                    return Err(Unsupported);
                }
                Err(error) => tracing::debug!(%error, "failed to forward renewals to the leader"),
            }
        }
        Ok(HashMap::new())
    };
    tokio::select! {
        renewed = request => renewed,
        () = server.lease_leader_changed(leader) => Ok(HashMap::new()),
    }
}
