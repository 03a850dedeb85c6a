//! Linearizable reads. A read-index round serves all readers that queued before it started. Rounds
//! overlap when members are far apart, so that a reader waits for one round trip instead of two.
//!
//! A lone reader starts its round itself, and raft answers readers directly. The round loop starts
//! the rounds of concurrent readers, and retries lost ones.

mod rounds;

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use consensus::{ReadState, Status};
use parking_lot::Mutex;
use state::ApiError;
use tokio::{
    sync::{Notify, oneshot, watch},
    task::coop,
    time::{Instant, sleep_until},
};

use self::rounds::{Rounds, Waiting};
use super::Server;

/// The readers that wait for a read index.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Must not be held during a call to raft, which may answer before it returns.
    rounds: Mutex<Rounds>,
    /// Wakes the round loop before its alarm.
    due: Notify,
}

impl Readers {
    pub(super) fn answer(&self, state: &ReadState) {
        let (readers, is_due) = {
            let (mut rounds, now) = (self.rounds.lock(), Instant::now());
            (rounds.answer(&state.context, now), rounds.advance_alarm(now))
        };
        for reader in readers {
            // The reader may have disconnected.
            reader.send(state.index.get()).unwrap_or_default();
        }
        if is_due {
            self.due.notify_one();
        }
    }
}

impl Server {
    /// Returns once local reads see everything that was acknowledged before the call.
    ///
    /// # Errors
    /// `Timeout` without a leader or quorum, `TimeoutWaitApplied`, `Stopped`.
    pub async fn linearizable_read(&self) -> Result<(), ApiError> {
        let limit = self.settings.request_timeout();
        let (sender, answer) = oneshot::channel();
        self.join_round(sender)?;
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

    fn join_round(&self, reader: Waiting) -> Result<(), ApiError> {
        let (context, is_due) = {
            let (mut rounds, now) = (self.readers.rounds.lock(), Instant::now());
            let context = rounds.join(reader)?.then(|| self.start_round(&mut rounds, now));
            (context, rounds.advance_alarm(now))
        };
        if let Some(context) = context {
            self.request_read_index(context);
        }
        if is_due {
            self.readers.due.notify_one();
        }
        Ok(())
    }

    /// Starts the round or the retry that is due, if any. Returns when to call it again.
    fn start_due_round(&self, is_lost: bool) -> Option<Instant> {
        let (context, alarm) = {
            let (mut rounds, now) = (self.readers.rounds.lock(), Instant::now());
            let is_late = rounds.next_retry().is_some_and(|retry| retry <= now);
            self.metrics.slow_read_indexes.add(is_late.into());
            let is_due = ((is_lost || is_late) && rounds.prepare_retry(now))
                || rounds.next_start(now).is_some_and(|start| start <= now);
            (is_due.then(|| self.start_round(&mut rounds, now)), rounds.renew_alarm(now))
        };
        if let Some(context) = context {
            self.request_read_index(context);
        }
        alarm
    }

    fn start_round(&self, rounds: &mut Rounds, now: Instant) -> Bytes {
        // Each round has its own context, even a retry. Otherwise a late acknowledgement of an earlier
        // one could confirm a deposed leader for all reads that it queued in between.
        let context = Bytes::copy_from_slice(&self.ids.next().to_be_bytes());
        rounds.start(context.clone(), now);
        context
    }

    fn request_read_index(&self, context: Bytes) {
        if self.raft.read_index(context).is_err() {
            self.metrics.slow_read_indexes.add(1);
        }
    }
}

/// The round loop.
pub(super) async fn run(server: Arc<Server>) {
    let mut stop = server.stop.subscribe();
    tokio::select! {
        biased;
        _ = stop.wait_for(Option::is_some) => {}
        () = serve(&server) => {}
    }
    server.readers.rounds.lock().close();
}

async fn serve(server: &Server) {
    let mut status = server.raft_status.clone();
    let mut leadership = Leadership::of(server, &status.borrow());
    let mut is_lost = false;
    loop {
        let alarm = server.start_due_round(std::mem::take(&mut is_lost));
        coop::consume_budget().await;
        tokio::select! {
            biased;
            () = leadership.changed(server, &mut status) => {
                leadership = Leadership::of(server, &status.borrow());
                // The requests in flight were probably dropped, and a new one has a better chance.
                is_lost = leadership.is_responsive;
            }
            () = server.readers.due.notified() => {}
            Some(()) = async { sleep_until(alarm?).await; Some(()) } => {}
        }
    }
}

/// The leadership under which read indexes are requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

    async fn changed(self, server: &Server, status: &mut watch::Receiver<Status>) {
        let reported = async {
            if status.wait_for(|now| Self::of(server, now) != self).await.is_err() {
                // Raft has exited, so the member is stopping.
                std::future::pending::<()>().await;
            }
        };
        let committed = async {
            let has_committed = |_: &u64| server.applied_term.load(Ordering::Acquire) >= self.term;
            let mut applied = server.applied.subscribe();
            drop(applied.wait_for(has_committed).await);
        };
        tokio::select! {
            () = reported => {}
            () = committed, if !self.has_committed => {}
        }
    }
}
