//! Handles SIGTERM and SIGINT. They are blocked in all threads and awaited in one. No handler is
//! installed, so the process can later terminate with the same signal.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use nix::sys::signal::{SigSet, Signal, raise};
use tokio::sync::watch;

/// Receives the signals that request a shutdown.
#[derive(Debug)]
pub struct Signals {
    set: SigSet,
    received: watch::Receiver<Option<Signal>>,
    is_repeated: watch::Receiver<bool>,
    /// Whether the server is running and needs a clean shutdown.
    handled: AtomicBool,
}

impl Signals {
    /// Blocks the signals and starts the thread that waits for them. Must be called before any
    /// other thread starts.
    ///
    /// # Errors
    /// If the signal mask cannot be set or the thread cannot be started.
    pub fn block() -> io::Result<Self> {
        let mut set = SigSet::empty();
        set.add(Signal::SIGTERM);
        set.add(Signal::SIGINT);
        set.thread_block()?;
        // Stock etcd ignores these, and log rotation scripts send them.
        SigSet::from_iter([Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM]).thread_block()?;
        let (sender, received) = watch::channel(None);
        let (repeated, is_repeated) = watch::channel(false);
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            while let Ok(signal) = set.wait() {
                // Keep the first signal.
                if sender.borrow().is_none() {
                    sender.send_replace(Some(signal));
                } else {
                    repeated.send_replace(true);
                }
            }
        })?;
        Ok(Self { set, received, is_repeated, handled: AtomicBool::new(false) })
    }

    /// Resolves once a signal has arrived.
    pub async fn received(&self) -> Signal {
        let mut received = self.received.clone();
        match received.wait_for(Option::is_some).await {
            Ok(signal) => signal.unwrap_or(Signal::SIGTERM),
            Err(_) => std::future::pending().await,
        }
    }

    /// Resolves once a second signal has arrived.
    pub(super) async fn repeated(&self) {
        if self.is_repeated.clone().wait_for(|it| *it).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves if a signal arrives before [`Signals::handle_from_now_on`], while nothing needs a
    /// clean shutdown.
    pub(super) async fn received_before_start(&self) -> Signal {
        let signal = self.received().await;
        if self.handled.load(Ordering::Acquire) {
            std::future::pending::<()>().await;
        }
        signal
    }

    pub(super) fn handle_from_now_on(&self) {
        self.handled.store(true, Ordering::Release);
    }

    /// Terminates the process with the signal's default action. Returns only if that has no effect,
    /// as for PID 1 in a container.
    pub fn end_by(&self, signal: Signal) {
        let ended = self.set.thread_unblock().and_then(|()| raise(signal));
        if let Err(error) = ended {
            tracing::error!(%error, "cannot terminate with the signal");
        }
    }
}
