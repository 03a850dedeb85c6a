//! Linearizable reads. One read-index round runs at a time, and serves all readers that queued
//! before it started.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use consensus::{ReadState, Status};
use state::ApiError;
use tokio::sync::{mpsc, oneshot, watch};

use super::Server;

/// A queued reader. It receives the index that must be applied before it reads.
pub(super) type Waiting = oneshot::Sender<Result<u64, ApiError>>;

/// Readers that may queue for the next round.
pub(super) const READERS_MAX: usize = 65_536;
/// Capacity of the read state queue. The round loop discards stale states.
pub(super) const READ_STATES_MAX: usize = 64;
/// An unanswered round is retried after this long, or when the leadership changes.
const RETRY: Duration = Duration::from_millis(500);
/// A round accepts the response to any of its last attempts, up to this many.
const ATTEMPTS_MAX: usize = 256;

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
            Ok(Ok(answer)) => answer?,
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

/// The round loop: collects the queued readers, requests one read index and sends it to all of
/// them.
pub(super) async fn run(
    server: Arc<Server>,
    mut readers: mpsc::Receiver<Waiting>,
    mut answers: mpsc::Receiver<ReadState>,
) {
    let mut stop = server.stop.subscribe();
    let mut batch = Vec::new();
    while readers.recv_many(&mut batch, READERS_MAX).await > 0 {
        let round = tokio::select! {
            index = round(&server, &mut answers, &batch) => index,
            _ = stop.wait_for(Option::is_some) => Some(Err(ApiError::Stopped)),
        };
        let stopped = matches!(round, Some(Err(_)));
        if let Some(result) = round {
            for waiting in batch.drain(..) {
                // The reader may have disconnected.
                drop(waiting.send(result.clone()));
            }
        }
        batch.clear();
        if stopped {
            return;
        }
    }
}

/// Requests a read index until one arrives. Returns `None` if all readers have disconnected.
async fn round(
    server: &Server,
    answers: &mut mpsc::Receiver<ReadState>,
    batch: &[Waiting],
) -> Option<Result<u64, ApiError>> {
    let mut contexts = VecDeque::new();
    let mut status = server.raft_status.clone();
    loop {
        if batch.iter().all(oneshot::Sender::is_closed) {
            return None;
        }
        // Each attempt has its own context. Otherwise a late acknowledgement of an earlier attempt
        // could confirm a deposed leader for all reads that it queued in between.
        let context = Bytes::copy_from_slice(&server.ids.next().to_be_bytes());
        contexts.truncate(ATTEMPTS_MAX - 1);
        contexts.push_front(context.clone());
        let requested = Leadership::of(server, &status.borrow_and_update());
        if server.raft.read_index(context).is_err() {
            server.metrics.slow_read_indexes.add(1);
        }
        let attempt = async {
            tokio::select! {
                biased;
                index = answer(answers, &contexts) => index,
                () = requested.changed(server, &mut status) => None,
            }
        };
        match tokio::time::timeout(RETRY, attempt).await {
            Ok(Some(index)) => return Some(Ok(index)),
            // The request is probably lost, so retry immediately.
            Ok(None) => tokio::task::yield_now().await,
            Err(_) => server.metrics.slow_read_indexes.add(1),
        }
    }
}

/// Waits for the index for one of `contexts`. Returns `None` if the raft owner has stopped.
async fn answer(
    answers: &mut mpsc::Receiver<ReadState>,
    contexts: &VecDeque<Bytes>,
) -> Option<u64> {
    loop {
        let state = answers.recv().await?;
        if contexts.contains(&state.context) {
            return Some(state.index.get());
        }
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
