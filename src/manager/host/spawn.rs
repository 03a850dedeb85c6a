//! Starts tasks and blocking work in a way that lets the simulator schedule them, and end them with
//! their agent.

use std::io;

#[cfg(feature = "simulation")]
use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// What simulated code has asked to start.
#[cfg(feature = "simulation")]
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "it holds only closures")]
pub struct Captured {
    pub tasks: Vec<BoxFuture<'static, ()>>,
    pub blocking: Vec<Box<dyn FnOnce() + Send>>,
}

#[cfg(feature = "simulation")]
thread_local! {
    static CAPTURED: std::cell::Cell<Option<Captured>> = const { std::cell::Cell::new(None) };
}

/// Like [`tokio::spawn`], for code that also runs in the simulator.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    #[cfg(feature = "simulation")]
    if let Some(mut captured) = CAPTURED.take() {
        captured.tasks.push(Box::pin(task));
        return CAPTURED.set(Some(captured));
    }
    tokio::spawn(task);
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
    #[cfg(feature = "simulation")]
    if let Some(mut captured) = CAPTURED.take() {
        let (sender, result) = oneshot::channel();
        captured.blocking.push(Box::new(move || drop(sender.send(work()))));
        CAPTURED.set(Some(captured));
        return result.await.map_err(io::Error::other);
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// Runs `work`, and returns what it passed to this module instead of starting it.
#[cfg(feature = "simulation")]
pub fn capture_spawns<T>(work: impl FnOnce() -> T) -> (T, Captured) {
    CAPTURED.set(Some(Captured::default()));
    (work(), CAPTURED.take().unwrap_or_default())
}
