//! Starts tasks and blocking work: on Tokio, unless the caller runs under another [`Executor`].

use std::{cell::RefCell, io, sync::Arc};

use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// A replacement for Tokio's scheduler.
pub trait Executor: Send + Sync {
    fn spawn(&self, task: BoxFuture<'static, ()>);
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
}

thread_local! {
    static EXECUTOR: RefCell<Option<Arc<dyn Executor>>> = const { RefCell::new(None) };
}

/// Runs `work`, and passes everything that it starts through this module to `executor`.
pub fn with_executor<T>(executor: Arc<dyn Executor>, work: impl FnOnce() -> T) -> T {
    // A panic leaves its executor behind. Dropping its tasks may start others.
    drop(EXECUTOR.replace(Some(executor)));
    let result = work();
    EXECUTOR.set(None);
    result
}

/// `None` also while the thread exits.
fn executor() -> Option<Arc<dyn Executor>> {
    EXECUTOR.try_with(|it| it.borrow().clone()).ok()?
}

/// Like [`tokio::spawn`], for code that also runs in the simulator.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    spawn_boxed(Box::pin(task));
}

fn spawn_boxed(task: BoxFuture<'static, ()>) {
    match executor() {
        Some(executor) => executor.spawn(task),
        None => drop(tokio::spawn(task)),
    }
}

/// Like [`spawn`], for a task that ends when the receiver of its result is dropped.
pub fn spawn_owned<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let ((mut sender, result), task) = (oneshot::channel(), Box::pin(task));
    spawn(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            value = task => drop(sender.send(value)),
        }
    });
    result
}

/// Runs `work` on another thread. It continues if the future is dropped after its first poll.
///
/// # Errors
/// It has panicked.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if let Some(executor) = executor() {
        let (sender, result) = oneshot::channel();
        executor.spawn_blocking(Box::new(move || drop(sender.send(work()))));
        return result.await.map_err(io::Error::other);
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
