//! Maintains the reservation, a durable upper bound on the log index that a node has acknowledged.
//! A background thread writes it ahead of time, so the Raft thread rarely waits.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

use base::{ErrorChain, Index, Term};
use lineage::Reservation;
use parking_lot::{Condvar, Mutex};

use crate::{Record, RecordError};

/// Keeps the reservation ahead of the acknowledgements.
#[derive(Debug)]
pub struct Reserver {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    record: Arc<Record>,
    ahead: u64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    /// Written and synced.
    durable: Reservation,
    /// To be written.
    desired: Reservation,
    failure: Option<String>,
    stop: bool,
}

impl Reserver {
    /// Resumes from the reservation in the record, keeping it `ahead` entries in front. Simulations
    /// pass `in_background = false`, which writes on the caller's thread when necessary.
    ///
    /// # Errors
    /// The record cannot be read, or the thread cannot be spawned.
    pub fn start(
        record: Arc<Record>,
        ahead: u64,
        in_background: bool,
    ) -> Result<Self, RecordError> {
        let durable = record.read::<Reservation>()?.unwrap_or_default();
        let state = State { durable, desired: durable, failure: None, stop: false };
        let state = Mutex::new(state);
        let shared = Arc::new(Shared { record, ahead, state, changed: Condvar::new() });
        let mut thread = None;
        if in_background {
            let writer = Arc::clone(&shared);
            let builder = thread::Builder::new().name("reserve".to_owned());
            let path = shared.record.dir().to_owned();
            let started = builder.spawn(move || writer.run());
            thread = Some(started.map_err(|source| RecordError::Write { path, source })?);
        }
        Ok(Self { shared, thread })
    }

    /// Blocks until the durable reservation covers `index` and `term`. A new term always waits for
    /// a write; a new index rarely does.
    ///
    /// # Errors
    /// This or an earlier write failed. The node must not acknowledge anything more.
    pub fn reserve(&self, term: Term, index: Index) -> Result<(), String> {
        let shared = &*self.shared;
        let mut state = shared.state.lock();
        let covers = |durable: Reservation| durable.term >= term && durable.index >= index;
        let left = state.durable.index.get().saturating_sub(index.get());
        if !covers(state.durable) || left < shared.ahead / 2 {
            let ahead = Index::new(index.get().saturating_add(shared.ahead));
            state.desired.term = state.desired.term.max(term);
            state.desired.index = state.desired.index.max(ahead);
            shared.changed.notify_all();
        }
        loop {
            if let Some(failure) = &state.failure {
                return Err(failure.clone());
            }
            if covers(state.durable) {
                return Ok(());
            }
            if self.thread.is_some() {
                shared.changed.wait(&mut state);
            } else {
                let desired = state.desired;
                shared.wrote(&mut state, desired, shared.record.write(&desired));
            }
        }
    }

    /// The reservation that is durable now.
    #[must_use]
    pub fn reserved(&self) -> Reservation {
        self.shared.state.lock().durable
    }
}

impl Shared {
    fn run(&self) {
        let mut state = self.state.lock();
        loop {
            while state.desired == state.durable && !state.stop {
                self.changed.wait(&mut state);
            }
            if state.stop || state.failure.is_some() {
                return;
            }
            let desired = state.desired;
            drop(state);
            let outcome = self.record.write(&desired);
            state = self.state.lock();
            self.wrote(&mut state, desired, outcome);
        }
    }

    fn wrote(&self, state: &mut State, what: Reservation, outcome: Result<(), RecordError>) {
        match outcome {
            Ok(()) => state.durable = what,
            Err(error) => {
                let text = ErrorChain(&error).to_string();
                tracing::error!(error = text, "cannot write the reservation to the member record");
                state.failure = Some(text);
            }
        }
        self.changed.notify_all();
    }
}

impl Drop for Reserver {
    fn drop(&mut self) {
        self.shared.state.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the reservation thread panicked");
        }
    }
}
