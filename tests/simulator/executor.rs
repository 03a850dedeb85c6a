//! Polls all tasks of a simulation in an order that depends only on the seed. Tokio supplies the
//! timers. Its own scheduler cannot be used, because a watch channel wakes its receivers in random order.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::{
    future::{BoxFuture, LocalBoxFuture},
    task::AtomicWaker,
};
use host::machine::{Executor, with_executor};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::{Duration, sleep};
use tokio_util::sync::CancellationToken;

/// More polls than this at one instant mean that a task never waits.
const POLLS_MAX: usize = 100_000;
const SCRIPT: usize = 0;

pub(super) struct Task {
    /// Cancelled when the process that owns the task crashes.
    owner: CancellationToken,
    future: BoxFuture<'static, ()>,
}

/// Queues new tasks for the executor.
#[derive(Clone, Default)]
pub(super) struct Spawner {
    queue: Arc<Mutex<Vec<Task>>>,
    is_slow: Arc<AtomicBool>,
}

impl Spawner {
    /// Makes some blocking work take longer than the agents wait for a directory.
    pub(super) fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }

    /// Removes the tasks that have not started.
    pub(super) fn take_all(&self) -> Vec<Task> {
        take(&mut self.queue.lock())
    }

    /// Runs the work in one piece, after a random delay.
    fn spawn_blocking(
        &self,
        owner: &CancellationToken,
        work: Box<dyn FnOnce() + Send>,
        rng: &mut StdRng,
    ) {
        let delay_ms = match rng.random_range(0..20) {
            0 if self.is_slow.load(Ordering::Relaxed) => rng.random_range(500..9000),
            0..4 => rng.random_range(1..100),
            _ => 0,
        };
        self.spawn(owner, async move {
            if delay_ms > 0 {
                sleep(Duration::from_millis(delay_ms)).await;
            }
            work();
        });
    }

    pub(super) fn spawn(
        &self,
        owner: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (crashed, task) = (owner.clone().cancelled_owned(), Box::pin(task));
        let future = Box::pin(async move {
            tokio::select! {
                biased;
                () = crashed => {}
                () = task => {}
            }
        });
        self.queue.lock().push(Task { owner: owner.clone(), future });
    }
}

/// What a task has started during one poll.
#[derive(Default)]
struct Children {
    tasks: Mutex<Vec<BoxFuture<'static, ()>>>,
    blocking: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl Executor for Children {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.tasks.lock().push(task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.blocking.lock().push(work);
    }
}

#[derive(Default)]
struct ReadyTasks {
    ids: Mutex<BTreeSet<usize>>,
    executor: AtomicWaker,
}

impl ReadyTasks {
    fn take_any(&self, rng: &mut StdRng) -> Option<usize> {
        let mut ids = self.ids.lock();
        let position = if ids.len() > 1 { rng.random_range(0..ids.len()) } else { 0 };
        let id = *ids.iter().nth(position)?;
        ids.take(&id)
    }
}

struct TaskWaker {
    id: usize,
    ready: Arc<ReadyTasks>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.ids.lock().insert(self.id);
        self.ready.executor.wake();
    }
}

/// Runs until `script` ends, and then drops all other tasks.
pub(super) async fn run(seed: u64, spawner: &Spawner, script: LocalBoxFuture<'static, ()>) {
    let mut script = Some((CancellationToken::new(), script));
    let mut rng = StdRng::seed_from_u64(!seed);
    let (ready, children) = (Arc::new(ReadyTasks::default()), Arc::new(Children::default()));
    let (mut tasks, mut ids) = (BTreeMap::new(), SCRIPT..);
    let poll_all = poll_fn(|context| {
        for _ in 0..POLLS_MAX {
            let spawned = spawner.take_all().into_iter();
            let spawned =
                spawned.map(|it| -> (_, LocalBoxFuture<'_, ()>) { (it.owner, it.future) });
            for (task, id) in script.take().into_iter().chain(spawned).zip(&mut ids) {
                ready.ids.lock().insert(id);
                let waker = Waker::from(Arc::new(TaskWaker { id, ready: ready.clone() }));
                tasks.insert(id, (task, waker));
            }
            if !tasks.contains_key(&SCRIPT) {
                return Poll::Ready(());
            }
            let Some(id) = ready.take_any(&mut rng) else {
                ready.executor.register(context.waker());
                return Poll::Pending;
            };
            let Some(((owner, future), waker)) = tasks.get_mut(&id) else { continue };
            let poll = with_executor(children.clone(), || {
                future.as_mut().poll(&mut Context::from_waker(waker))
            });
            for child in take(&mut *children.tasks.lock()) {
                spawner.spawn(owner, child);
            }
            for work in take(&mut *children.blocking.lock()) {
                spawner.spawn_blocking(owner, work, &mut rng);
            }
            if poll.is_ready() {
                tasks.remove(&id);
            }
        }
        panic!("a task is in a busy loop");
    });
    tokio::task::unconstrained(poll_all).await;
}
