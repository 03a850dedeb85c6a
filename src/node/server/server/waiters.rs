//! Tracks the requests that are waiting for their entries to be applied.

use std::collections::HashMap;

use base::Term;
use parking_lot::Mutex;
use state::{ApiError, Response, membership::Member};
use tokio::sync::oneshot;

/// The result delivered to a waiter.
#[derive(Debug)]
pub(super) enum Outcome {
    /// A request was applied.
    Applied(Result<Response, ApiError>),
    /// A configuration change was applied. Holds the new member list.
    Members(Result<Vec<Member>, ApiError>),
}

#[derive(Debug)]
struct Waiter {
    /// The term in which the request was proposed.
    term: Term,
    sender: oneshot::Sender<Result<Outcome, LeaderFailed>>,
}

/// The leader died, and its successor has not committed the request.
#[derive(Debug)]
pub(super) struct LeaderFailed;

/// Pending requests by ID, sharded to reduce lock contention.
#[derive(Debug)]
pub(super) struct Waiters {
    shards: [Mutex<HashMap<u64, Waiter>>; SHARDS],
}

const SHARDS: usize = 16;

/// A registered waiter. Dropping it unregisters the waiter.
#[derive(Debug)]
pub(super) struct Ticket<'a> {
    waiters: &'a Waiters,
    id: u64,
    /// Resolves with the outcome.
    pub(super) outcome: oneshot::Receiver<Result<Outcome, LeaderFailed>>,
}

impl Waiters {
    pub(super) fn new() -> Self {
        Self { shards: std::array::from_fn(|_| Mutex::default()) }
    }

    fn shard(&self, id: u64) -> &Mutex<HashMap<u64, Waiter>> {
        &self.shards[usize::try_from(id % 16).unwrap_or(0)]
    }

    /// Registers a waiter for `id`, which is proposed in `term`.
    pub(super) fn register(&self, id: u64, term: Term) -> Ticket<'_> {
        let (sender, outcome) = oneshot::channel();
        self.shard(id).lock().insert(id, Waiter { term, sender });
        Ticket { waiters: self, id, outcome }
    }

    /// Whether a client is waiting for `id`.
    pub(super) fn is_waiting(&self, id: u64) -> bool {
        self.shard(id).lock().contains_key(&id)
    }

    /// Drops all waiters on shutdown. Their requests fail with `Stopped`.
    pub(super) fn abandon(&self) {
        for shard in &self.shards {
            drop(std::mem::take(&mut *shard.lock()));
        }
    }

    /// Fails the requests that were proposed in `term` or earlier.
    pub(super) fn fail_through(&self, term: Term) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            for (_, waiter) in shard.extract_if(|_, waiter| waiter.term <= term) {
                // The client may have disconnected.
                drop(waiter.sender.send(Err(LeaderFailed)));
            }
        }
    }

    /// Delivers the outcome to the waiter for `id`, if any.
    pub(super) fn complete(&self, id: u64, outcome: Outcome) {
        let waiter = self.shard(id).lock().remove(&id);
        if let Some(waiter) = waiter {
            // The client may have disconnected.
            drop(waiter.sender.send(Ok(outcome)));
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.waiters.shard(self.id).lock().remove(&self.id);
    }
}
