//! Linearizable reads. A read-index round serves all readers that queued before it started. Rounds
//! overlap when members are far apart, so that a reader waits for one round trip instead of two.

mod rounds;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use consensus::{ReadState, Status};
use state::ApiError;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use self::rounds::Rounds;
pub(super) use self::rounds::Waiting;
use super::Server;

/// Readers that may queue for the next round.
pub(super) const READERS_MAX: usize = 65_536;
/// Capacity of the read state queue. The round loop discards stale states.
pub(super) const READ_STATES_MAX: usize = 256;
/// An unanswered round is retried after this long, or when the leadership changes.
const RETRY: Duration = Duration::from_millis(500);

impl Server {
    /// Returns once local reads see everything that was acknowledged before the call.
    ///
    /// # Errors
    /// `Timeout` without a leader or quorum, `TimeoutWaitApplied`, `Stopped`.
    pub async fn linearizable_read(&self) -> Result<(), ApiError> {
        let limit = self.settings.request_timeout();
        let (sender, answer) = oneshot::channel();
        self.readers.try_send(sender).map_err(|full| match full {
            mpsc::error::TrySendError::Full(_) => ApiError::TooManyRequests,
            mpsc::error::TrySendError::Closed(_) => ApiError::Stopped,
        })?;
        let index = match tokio::time::timeout(limit, answer).await {
            Ok(Ok(index)) => index,
            Ok(Err(_)) => return Err(ApiError::Stopped),
            Err(_) => {
                self.metrics.read_indexes_failed.add(1);
                return Err(ApiError::Timeout);
            }
        };
        if *self.applied.borrow() >= index {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        match tokio::time::timeout(limit, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ApiError::Stopped),
            Err(_) => Err(ApiError::TimeoutWaitApplied),
        }
    }
}

/// The round loop: requests read indexes for the queued readers, and passes the answers on.
pub(super) async fn run(
    server: Arc<Server>,
    mut readers: mpsc::Receiver<Waiting>,
    mut answers: mpsc::Receiver<ReadState>,
) {
    let mut stop = server.stop.subscribe();
    let serving = async {
        let mut batch = Vec::new();
        while readers.recv_many(&mut batch, READERS_MAX).await > 0 {
            serve(&server, std::mem::take(&mut batch), &mut readers, &mut answers).await;
        }
    };
    // Dropping the readers tells them that the member has stopped.
    tokio::select! {
        () = serving => {}
        _ = stop.wait_for(Option::is_some) => {}
    }
}

/// Runs rounds for `first` and for later readers, until all are answered or have disconnected.
async fn serve(
    server: &Server,
    first: Vec<Waiting>,
    readers: &mut mpsc::Receiver<Waiting>,
    answers: &mut mpsc::Receiver<ReadState>,
) {
    let (mut rounds, mut status) = (Rounds::default(), server.raft_status.clone());
    let mut requested = Leadership::of(server, &status.borrow_and_update());
    start(server, &mut rounds, first);
    let mut retry_at = Instant::now() + RETRY;
    while let Some(next_start) = rounds.next_start() {
        let later = async {
            sleep_until(next_start).await;
            let mut batch = Vec::new();
            readers.recv_many(&mut batch, READERS_MAX).await;
            batch
        };
        tokio::select! {
            biased;
            Some(state) = answers.recv() => {
                if rounds.answer(&state.context, state.index.get()) {
                    retry_at = Instant::now() + RETRY;
                }
                continue;
            }
            // The requests are probably lost, so retry immediately.
            () = requested.changed(server, &mut status) => tokio::task::yield_now().await,
            () = sleep_until(retry_at) => server.metrics.slow_read_indexes.add(1),
            batch = later, if rounds.readers() < READERS_MAX => {
                start(server, &mut rounds, batch);
                continue;
            }
        }
        rounds.forget_disconnected();
        if rounds.readers() > 0 {
            requested = Leadership::of(server, &status.borrow_and_update());
            start(server, &mut rounds, Vec::new());
            retry_at = Instant::now() + RETRY;
        }
    }
}

fn start(server: &Server, rounds: &mut Rounds, readers: Vec<Waiting>) {
    // Each round has its own context, even a retry. Otherwise a late acknowledgement of an earlier
    // one could confirm a deposed leader for all reads that it queued in between.
    let context = Bytes::copy_from_slice(&server.ids.next().to_be_bytes());
    rounds.start(context.clone(), readers, Instant::now());
    if server.raft.read_index(context).is_err() {
        server.metrics.slow_read_indexes.add(1);
    }
}

/// The leadership under which a read index was requested.
#[derive(Debug, Clone, Copy)]
struct Leadership {
    term: u64,
    is_responsive: bool,
    /// Whether an entry of `term` was applied. A leader drops requests until its first commit.
    has_committed: bool,
}

impl Leadership {
    fn of(server: &Server, status: &Status) -> Self {
        let term = status.term.get();
        let has_committed = server.applied_term.load(Ordering::Acquire) >= term;
        Self { term, is_responsive: status.has_responsive_leader(), has_committed }
    }

    /// Resolves when a new request has a better chance than the one made under this leadership.
    async fn changed(self, server: &Server, status: &mut watch::Receiver<Status>) {
        let is_new = |now: &Status| {
            now.has_responsive_leader() && (!self.is_responsive || now.term.get() != self.term)
        };
        let elected = async { drop(status.wait_for(is_new).await) };
        let committed = async {
            let has_committed = |_: &u64| server.applied_term.load(Ordering::Acquire) >= self.term;
            let mut applied = server.applied.subscribe();
            drop(applied.wait_for(has_committed).await);
        };
        tokio::select! {
            () = elected => {}
            () = committed, if !self.has_committed => {}
        }
    }
}
