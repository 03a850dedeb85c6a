//! A runtime on its own thread, for tasks that must continue while the main thread is busy or blocked.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Dropping the value stops the thread.
#[derive(Debug)]
pub(crate) struct RuntimeThread {
    /// `None` only during `drop`, or without a thread.
    runtime: Option<Runtime>,
    handle: Handle,
}

impl RuntimeThread {
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?;
        let handle = runtime.handle().clone();
        Ok(Self { runtime: Some(runtime), handle })
    }

    /// Uses the caller's runtime instead of a thread.
    pub(crate) fn current() -> Self {
        Self { runtime: None, handle: Handle::current() }
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // This may run inside a task, which must not block.
            runtime.shutdown_background();
        }
    }
}
