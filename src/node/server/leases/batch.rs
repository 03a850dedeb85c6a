//! A follower's renewals, passed on to the leader many at a time: one request is under way, and all that come meanwhile go
//! with the next. Only leaders of ours know that request; [`super::forward`] asks for what it leaves open.

use std::{collections::HashMap, sync::Arc};

use base::Term;
use http::StatusCode;
use peer::fetch::FetchError;
use tokio::sync::{mpsc, oneshot};

use crate::server::Server;

/// Renewals that may wait for the next request.
pub(in crate::server) const WAITING_MAX: usize = 65_536;
/// Renewals in one request: 10 bytes each at most, which the leader's limit of 16 KiB allows.
const BATCH_MAX: usize = 1000;

/// A lease to be renewed, and who waits for its time.
#[derive(Debug)]
pub(in crate::server) struct Waiting {
    id: i64,
    ttl: oneshot::Sender<i64>,
}

/// The leader does not take batches.
#[derive(Debug)]
struct Unsupported;

impl Server {
    /// The time that the leader has given a lease, 0 if there is no such lease; none if it has to be asked for by itself.
    pub(super) async fn renew_in_batch(&self, id: i64) -> Option<i64> {
        let (ttl, told) = oneshot::channel();
        self.renewals.send(Waiting { id, ttl }).await.ok()?;
        told.await.ok()
    }
}

/// Passes renewals on until the member stops.
pub(in crate::server) async fn run(server: Arc<Server>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut stop = server.stop.subscribe();
    // The term of a leader that does not know the request: a Go member, or one of an earlier build.
    let mut unsupported_in_term: Option<Term> = None;
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            _ = waiting.recv_many(&mut batch, BATCH_MAX) => {}
            _ = stop.wait_for(Option::is_some) => return,
        }
        // A client that has left keeps no lease alive.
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

/// The times that the leader tells within an election timeout, by lease; empty if it tells none.
async fn ask_leader(server: &Server, ids: &[i64]) -> Result<HashMap<i64, i64>, Unsupported> {
    let mut status = server.raft_status.clone();
    let leader = status.borrow().leader;
    let member = leader.and_then(|leader| server.membership.member(leader));
    let asked = async {
        for url in member.iter().flat_map(|member| &member.peer_urls) {
            match server.fetcher.renew_leases(url, ids, server.settings.election).await {
                Ok(renewed) => return Ok(renewed),
                Err(FetchError::Status { status: StatusCode::NOT_FOUND, .. }) => {
                    return Err(Unsupported);
                }
                Err(error) => tracing::debug!(%error, "failed to pass renewals on to the leader"),
            }
        }
        Ok(HashMap::new())
    };
    tokio::select! {
        renewed = asked => renewed,
        _ = status.wait_for(|now| now.leader != leader) => Ok(HashMap::new()),
    }
}
