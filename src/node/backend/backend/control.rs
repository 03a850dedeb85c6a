//! Synchronization with the backend thread: writers wait for buffer space, flushes wait for
//! commits, and the thread waits for work.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{BackendError, Options, Sizes};

/// How often in a flush interval the thread checks whether writes have paused. A commit writes about
/// ten pages whatever its size, so steady writes share one.
const WAITS_PER_INTERVAL: u32 = 10;

/// Coordinates callers and the backend thread.
#[derive(Debug)]
pub(super) struct Control {
    state: Mutex<State>,
    /// Wakes the thread.
    work: Condvar,
    /// Wakes callers when the buffer is swapped, a commit or defragmentation finishes, or the
    /// backend stops.
    progress: Condvar,
    limits: Limits,
    failure: OnceLock<Arc<str>>,
    /// Set once the backend is closed or has failed; `failure` distinguishes the two.
    over: AtomicBool,
}

#[derive(Debug)]
struct Limits {
    flush_interval: Duration,
    flush_rows: usize,
    flush_bytes: usize,
    buffer_bytes_max: usize,
}

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the last batch written.
    written: u64,
    /// The last batch that is durable.
    durable: u64,
    /// The last batch that a `flush` is waiting for.
    desired: u64,
    /// Size of the active buffer.
    rows: usize,
    bytes: usize,
    stopping: bool,
    /// Defragmentations requested and completed.
    copies_desired: u64,
    copies_done: u64,
    /// The error of the last defragmentation, if it failed.
    copy_failure: Option<BackendError>,
    sizes: Sizes,
}

/// The backend thread's next job.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Job {
    Flush,
    Compact,
    Stop,
}

impl Control {
    pub(super) fn new(options: &Options, sizes: Sizes) -> Self {
        Self {
            state: Mutex::new(State { sizes, ..State::default() }),
            work: Condvar::new(),
            progress: Condvar::new(),
            limits: Limits {
                flush_interval: options.flush_interval,
                flush_rows: options.flush_rows.max(1),
                flush_bytes: options.flush_bytes.max(1),
                buffer_bytes_max: options.buffer_bytes_max.max(1),
            },
            failure: OnceLock::new(),
            over: AtomicBool::new(false),
        }
    }

    /// Fails if the backend has failed or is closed.
    pub(super) fn check(&self) -> Result<(), BackendError> {
        if !self.over.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(match self.failure.get() {
            Some(reason) => BackendError::Dead { reason: Arc::clone(reason) },
            None => BackendError::Closed,
        })
    }

    /// Fails only if the backend has failed.
    pub(super) fn check_alive(&self) -> Result<(), BackendError> {
        match self.check() {
            Err(BackendError::Closed) => Ok(()),
            checked => checked,
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        let _state = self.state.lock();
        self.failure.get().map(ToString::to_string)
    }

    pub(super) fn sizes(&self) -> Sizes {
        self.state.lock().sizes
    }

    /// Waits for buffer space, and returns exclusive access to the buffer.
    pub(super) fn writer(&self) -> Result<WriterTurn<'_>, BackendError> {
        let mut state = self.state.lock();
        self.check()?;
        while state.bytes >= self.limits.buffer_bytes_max {
            self.progress.wait(&mut state);
            self.check()?;
        }
        Ok(WriterTurn { control: self, state })
    }

    pub(super) fn flush(&self) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        self.check()?;
        let target = state.written;
        if state.durable < target && state.desired < target {
            state.desired = target;
            self.work.notify_one();
        }
        while state.durable < target {
            self.progress.wait(&mut state);
            // A concurrent close also flushes, so only a failure is an error.
            if state.durable < target
                && let Some(reason) = self.failure.get()
            {
                return Err(BackendError::Dead { reason: Arc::clone(reason) });
            }
        }
        Ok(())
    }

    pub(super) fn defragment(&self) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        self.check()?;
        state.copies_desired += 1;
        let ticket = state.copies_desired;
        self.work.notify_one();
        while state.copies_done < ticket {
            self.progress.wait(&mut state);
            if state.copies_done < ticket {
                self.check()?;
            }
        }
        state.copy_failure.clone().map_or(Ok(()), Err)
    }

    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopping = true;
        self.over.store(true, Ordering::Release);
        self.work.notify_one();
        self.progress.notify_all();
    }

    /// Blocks the backend's thread until there is something to do.
    pub(super) fn next_job(&self) -> Job {
        let mut state = self.state.lock();
        let mut waits_left = WAITS_PER_INTERVAL;
        loop {
            if state.rows > 0 && (waits_left == 0 || self.is_urgent(&state)) {
                return Job::Flush;
            }
            if state.stopping {
                return Job::Stop;
            }
            if state.copies_desired > state.copies_done {
                return Job::Compact;
            }
            if state.rows > 0 {
                let (before, wait) =
                    (state.written, self.limits.flush_interval / WAITS_PER_INTERVAL);
                // Anything that ends this wait early also needs a flush.
                let is_woken = !self.work.wait_for(&mut state, wait).timed_out();
                waits_left = if is_woken || state.written == before { 0 } else { waits_left - 1 };
            } else {
                self.work.wait(&mut state);
            }
        }
    }

    fn is_urgent(&self, state: &State) -> bool {
        state.stopping
            || state.desired > state.durable
            || state.rows >= self.limits.flush_rows
            || state.bytes >= self.limits.flush_bytes
    }

    /// Runs `take`, which empties the active buffer, while writers are excluded. Returns the number
    /// of the buffer's last batch.
    pub(super) fn take_buffer(&self, take: impl FnOnce()) -> u64 {
        let mut state = self.state.lock();
        take();
        state.rows = 0;
        state.bytes = 0;
        self.progress.notify_all();
        state.written
    }

    pub(super) fn committed(&self, batch: u64, sizes: Sizes) {
        let mut state = self.state.lock();
        state.durable = batch;
        state.sizes = sizes;
        self.progress.notify_all();
    }

    /// Completes the defragmentation requests up to `copies`, a value of
    /// [`Control::copies_desired`].
    pub(super) fn compacted(&self, copies: u64, sizes: Sizes, failure: Option<BackendError>) {
        let mut state = self.state.lock();
        state.copies_done = copies;
        state.copy_failure = failure;
        state.sizes = sizes;
        self.progress.notify_all();
    }

    /// Returns the number of defragmentation requests so far. One run serves all pending requests.
    pub(super) fn copies_desired(&self) -> u64 {
        self.state.lock().copies_desired
    }

    /// Marks the backend as failed. Only the first reason is kept; returns whether this was it.
    pub(super) fn fail(&self, reason: &str) -> bool {
        // Hold the lock. Otherwise a waiter could miss the wake-up between its check and its wait,
        // and a caller could be served after learning of the failure.
        let _state = self.state.lock();
        let first = self.failure.set(reason.into()).is_ok();
        self.over.store(true, Ordering::Release);
        self.progress.notify_all();
        first
    }
}

/// Exclusive access to the active buffer, released on drop.
pub(super) struct WriterTurn<'a> {
    control: &'a Control,
    state: MutexGuard<'a, State>,
}

impl WriterTurn<'_> {
    /// Records the buffer's size after a batch, and wakes the thread if needed.
    pub(super) fn written(&mut self, rows: usize, bytes: usize) {
        let limits = &self.control.limits;
        let was_urgent = self.control.is_urgent(&self.state);
        let was_empty = self.state.rows == 0;
        self.state.written += 1;
        self.state.rows = rows;
        self.state.bytes = bytes;
        let is_full = rows >= limits.flush_rows || bytes >= limits.flush_bytes;
        if was_empty || (is_full && !was_urgent) {
            self.control.work.notify_one();
        }
    }
}
