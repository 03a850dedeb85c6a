//! Forwards a follower's lease renewals to the leader in batches. Renewals that arrive during a
//! request join the next. Only etcd-node leaders support batches; [`super::forward`] sends the
//! renewals that a batch does not answer individually.

use std::{collections::HashMap, sync::Arc, time::Duration};

use base::Term;
use futures::{StreamExt, stream::FuturesUnordered};
use http::StatusCode;
use peer::fetch::FetchError;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::LeaseError;
use crate::server::Server;

/// Calls that may wait for the next request. Further calls retry.
pub(in crate::server) const WAITING_MAX: usize = 4096;
/// Maximum renewals per request. At up to 10 bytes each, they fit the leader's 16 KiB limit.
pub(crate) const RENEWALS_MAX: usize = 1000;
/// Requests in flight. Each takes one of the leader's connections for peers.
const REQUESTS_MAX: usize = 4;
/// A request overlaps the previous one only if that takes longer than this.
const SPACING: Duration = Duration::from_millis(20);

/// The TTLs of renewed leases by ID, with 0 for a lease that does not exist.
pub(super) type Ttls = HashMap<i64, i64>;

/// Queued renewals and their response channel.
#[derive(Debug)]
pub(in crate::server) struct Waiting {
    ids: Vec<i64>,
    ttls: oneshot::Sender<Arc<Ttls>>,
}

#[derive(Debug)]
enum BatchError {
    /// The leader does not support batches.
    Unsupported,
    Unanswered,
}

impl Server {
    /// Renews up to [`RENEWALS_MAX`] leases. One that is missing from the result must be sent
    /// individually.
    pub(super) async fn renew_in_batch(&self, ids: Vec<i64>) -> Result<Arc<Ttls>, LeaseError> {
        let (ttls, reported) = oneshot::channel();
        self.renewals.try_send(Waiting { ids, ttls }).map_err(|_full| LeaseError::Behind)?;
        reported.await.map_err(|_unanswered| LeaseError::Behind)
    }
}

/// Forwards renewals until the member stops.
pub(in crate::server) async fn run(server: Arc<Server>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut stop = server.stop.subscribe();
    // The term of a leader without batch support: stock etcd or an older etcd-node.
    let mut unsupported_in_term: Option<Term> = None;
    let (mut requests, mut started, mut carried) = (FuturesUnordered::new(), Instant::now(), None);
    loop {
        let in_flight = requests.len();
        let next = async {
            if in_flight > 0 {
                sleep_until(started + SPACING).await;
            }
            take_batch(&mut waiting, &mut carried).await
        };
        let batch = tokio::select! {
            Some(unsupported) = requests.next() => {
                unsupported_in_term = unsupported_in_term.max(unsupported);
                continue;
            }
            batch = next, if in_flight < REQUESTS_MAX => batch,
            _ = stop.wait_for(Option::is_some) => return,
        };
        let term = server.raft_status.borrow().term;
        if batch.is_empty() || unsupported_in_term == Some(term) {
            answer(batch, Ttls::new());
        } else {
            started = Instant::now();
            requests.push(forward(&server, batch, term));
        }
    }
}

/// Waits for renewals, and takes those that fit in one request. The first call that does not fit is
/// `carried` to the next. Cancel safe.
async fn take_batch(
    waiting: &mut mpsc::Receiver<Waiting>,
    carried: &mut Option<Waiting>,
) -> Vec<Waiting> {
    if carried.is_none() {
        *carried = waiting.recv().await;
    }
    let (mut batch, mut count) = (Vec::new(), 0);
    while let Some(next) = carried.take_if(|it| count == 0 || count + it.ids.len() <= RENEWALS_MAX)
    {
        // A disconnected client must not keep its lease alive.
        if !next.ttls.is_closed() {
            count += next.ids.len();
            batch.push(next);
        }
        *carried = waiting.try_recv().ok();
    }
    batch
}

/// Sends and answers a batch. Returns `term` if its leader does not support batches.
async fn forward(server: &Server, batch: Vec<Waiting>, term: Term) -> Option<Term> {
    let ids: Vec<i64> = batch.iter().flat_map(|waiting| &waiting.ids).copied().collect();
    match ask_leader(server, &ids).await {
        Ok(ttls) => answer(batch, ttls),
        Err(BatchError::Unanswered) => {}
        Err(BatchError::Unsupported) => {
            answer(batch, Ttls::new());
            return Some(term);
        }
    }
    None
}

fn answer(batch: Vec<Waiting>, ttls: Ttls) {
    let ttls = Arc::new(ttls);
    for waiting in batch {
        drop(waiting.ttls.send(Arc::clone(&ttls)));
    }
}

/// The first attempt is short, because its connection may be dead. The second waits for a slow
/// leader.
async fn ask_leader(server: &Server, ids: &[i64]) -> Result<Ttls, BatchError> {
    let leader = server.lease_leader();
    let member = leader.and_then(|leader| server.membership.member(leader));
    let urls = member.ok_or(BatchError::Unanswered)?.peer_urls;
    let request = async {
        for limit in [server.settings.election, server.settings.request_timeout()] {
            for url in &urls {
                match server.fetcher.renew_leases(url, ids, limit).await {
                    Ok(renewed) => return Ok(renewed),
                    Err(FetchError::Status { status: StatusCode::NOT_FOUND, .. }) => {
                        return Err(BatchError::Unsupported);
                    }
                    Err(error) => tracing::debug!(%error, "failed to forward renewals"),
                }
            }
        }
        Err(BatchError::Unanswered)
    };
    tokio::select! {
        renewed = request => renewed,
        () = server.lease_leader_changed(leader) => Err(BatchError::Unanswered),
    }
}
