//! Runs the calls of an HTTP/2 connection inside the connection's task. One worker then reads,
//! handles and answers a request in one turn, and responses that are ready together go out in one
//! write. See docs/internals/decisions/0031-a-connection-runs-its-calls.md.

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use slab::Slab;
use tokio::{task::coop::has_budget_remaining, time::Instant};

/// Calls polled per turn, before the connection writes their responses and yields to other tasks.
const CALLS_PER_TURN: usize = 64;
/// A turn also ends after this long, because a call may be slow: a range of up to a thousand keys
/// is read inline.
const TURN_MAX: Duration = Duration::from_millis(1);

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor that hyper spawns calls on.
#[derive(Debug, Clone)]
pub(super) struct Executor {
    /// Weak, because each call holds an executor.
    started: Weak<Mutex<Vec<Call>>>,
}

/// The calls of one connection. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Calls {
    started: Arc<Mutex<Vec<Call>>>,
    running: Slab<(Call, Arc<CallWaker>, Waker)>,
    queue: Arc<RunQueue>,
}

/// The futures that need polling. Used as a waker, it queues the connection itself.
#[derive(Default)]
struct RunQueue(Mutex<Queued>);

#[derive(Default)]
struct Queued {
    connection: bool,
    /// Keys into `running`, in wake order. A key may since have been reused for another call.
    calls: VecDeque<usize>,
    /// The task's waker while it is idle. A running task checks the queue itself.
    task: Option<Waker>,
}

struct CallWaker {
    key: usize,
    is_queued: AtomicBool,
    queue: Arc<RunQueue>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        if let Some(started) = self.started.upgrade() {
            started.lock().push(Box::pin(call));
        }
    }
}

impl Calls {
    pub(super) fn executor(&self) -> Executor {
        Executor { started: Arc::downgrade(&self.started) }
    }

    /// Drives a connection built with [`Calls::executor`], and its calls, until the connection
    /// finishes.
    pub(super) async fn run<F: Future>(mut self, connection: F) -> F::Output {
        let mut connection = pin!(connection);
        let waker = Waker::from(Arc::clone(&self.queue));
        waker.wake_by_ref();
        poll_fn(|context| {
            self.queue.0.lock().task = None;
            let (mut polls_left, end) = (CALLS_PER_TURN, Instant::now() + TURN_MAX);
            // Once the cooperative budget is spent, tokio's sockets, channels and timers only
            // return `Pending`.
            while has_budget_remaining() {
                if std::mem::take(&mut self.queue.0.lock().connection) {
                    let polled = connection.as_mut().poll(&mut Context::from_waker(&waker));
                    if polled.is_ready() {
                        return polled;
                    }
                    self.adopt_started();
                }
                let before = polls_left;
                while polls_left > 0 && has_budget_remaining() && self.poll_next_woken() {
                    polls_left = if Instant::now() < end { polls_left - 1 } else { 0 };
                }
                if polls_left == before {
                    break;
                }
            }
            self.queue.end_turn(context.waker());
            Poll::Pending
        })
        .await
    }

    fn adopt_started(&mut self) {
        for call in self.started.lock().drain(..) {
            let entry = self.running.vacant_entry();
            let (key, queue) = (entry.key(), Arc::clone(&self.queue));
            let state = Arc::new(CallWaker { key, is_queued: AtomicBool::new(false), queue });
            state.wake_by_ref();
            entry.insert((call, Arc::clone(&state), state.into()));
        }
    }

    /// Polls the call that was woken first. Returns false if none is queued.
    fn poll_next_woken(&mut self) -> bool {
        let Some(key) = self.queue.0.lock().calls.pop_front() else { return false };
        if let Some((call, state, waker)) = self.running.get_mut(key) {
            // A swap, to synchronise with wakers that found the call already queued.
            state.is_queued.swap(false, Ordering::AcqRel);
            if call.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
                drop(self.running.remove(key));
            }
        }
        true
    }
}

impl RunQueue {
    /// Registers the task for the next wake. If work is still queued, wakes it at once so that it
    /// runs again after other tasks.
    fn end_turn(&self, task: &Waker) {
        let mut queued = self.0.lock();
        if !queued.connection && queued.calls.is_empty() {
            queued.task = Some(task.clone());
            return;
        }
        drop(queued);
        task.wake_by_ref();
    }

    fn push(&self, add: impl FnOnce(&mut Queued)) {
        let mut queued = self.0.lock();
        add(&mut queued);
        let task = queued.task.take();
        drop(queued);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Wake for RunQueue {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.push(|queued| queued.connection = true);
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.queue.push(|queued| queued.calls.push_back(self.key));
        }
    }
}
