//! Spawns detached tasks in a way that lets the simulator schedule them, and end them with their agent.

#[cfg(feature = "simulation")]
use futures::future::BoxFuture;

#[cfg(feature = "simulation")]
thread_local! {
    static CAPTURED: std::cell::Cell<Option<Vec<BoxFuture<'static, ()>>>> = const { std::cell::Cell::new(None) };
}

/// Like [`tokio::spawn`], for code that also runs in the simulator.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    #[cfg(feature = "simulation")]
    if let Some(mut tasks) = CAPTURED.take() {
        tasks.push(Box::pin(task));
        return CAPTURED.set(Some(tasks));
    }
    tokio::spawn(task);
}

/// Runs `work`, and returns the tasks that it passed to [`spawn`] instead of starting them.
#[cfg(feature = "simulation")]
pub fn capture_spawns<T>(work: impl FnOnce() -> T) -> (T, Vec<BoxFuture<'static, ()>>) {
    CAPTURED.set(Some(Vec::new()));
    (work(), CAPTURED.take().unwrap_or_default())
}
