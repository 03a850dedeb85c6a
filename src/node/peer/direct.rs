//! Lets the thread that queues a message also write it to the socket. Waking the connection's task
//! on another thread costs more than a small write.
//!
//! A connection runs under [`shareable`]. If it is woken during [`write_through`], the calling thread
//! polls it once. Every other wake-up, such as that of a full socket that has drained, goes to its
//! task.

use std::{
    cell::RefCell,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Wake, Waker, ready},
};

use futures::{future::BoxFuture, task::AtomicWaker};
use parking_lot::Mutex;
use tokio::runtime::Handle;

thread_local! {
    /// The connections that this thread has woken, while it is in [`write_through`].
    static WOKEN: RefCell<Option<Vec<Arc<Connection>>>> = const { RefCell::new(None) };
}

struct Connection {
    /// `None` once it has finished or was cancelled.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    task: AtomicWaker,
    runtime: Handle,
}

/// Drops the future with its task. Its own wakers would otherwise keep it alive.
struct Owner(Arc<Connection>);

/// Runs a connection so that [`write_through`] can poll it too. It must never block.
pub(crate) async fn shareable(future: BoxFuture<'static, ()>) {
    let future = Mutex::new(Some(future));
    let connection = Connection { future, task: AtomicWaker::new(), runtime: Handle::current() };
    let owner = Owner(Arc::new(connection));
    let poll = |context: &mut Context<'_>| {
        owner.0.task.register(context.waker());
        owner.0.poll(&mut owner.0.future.lock())
    };
    poll_fn(poll).await;
}

/// Calls `queue`, and then polls the connections that it woke. Never waits for a lock or a socket.
pub(crate) fn write_through(queue: impl FnOnce()) {
    WOKEN.set(Some(Vec::new()));
    queue();
    for connection in WOKEN.take().into_iter().flatten() {
        let _timers = connection.runtime.enter();
        let polled = connection.future.try_lock().map(|mut future| connection.poll(&mut future));
        // A task that is polling right now may have missed the message.
        if polled != Some(Poll::Pending) {
            connection.task.wake();
        }
    }
}

impl Connection {
    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        if let Some(future) = slot {
            let waker = Waker::from(Arc::clone(self));
            ready!(future.as_mut().poll(&mut Context::from_waker(&waker)));
            *slot = None;
        }
        Poll::Ready(())
    }
}

impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        let collected = WOKEN.try_with(|woken| {
            woken.borrow_mut().as_mut().map(|woken| woken.push(Arc::clone(&self))).is_some()
        });
        if collected != Ok(true) {
            self.task.wake();
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        *self.0.future.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
        sync::mpsc,
        task::{JoinHandle, yield_now},
        time::timeout,
    };

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Starts a connection that copies a queue to a socket with space for two bytes.
    async fn connection() -> (mpsc::Sender<u8>, DuplexStream, JoinHandle<()>) {
        let (queue, mut queued) = mpsc::channel(8);
        let (mut socket, peer) = tokio::io::duplex(2);
        let task = tokio::spawn(shareable(Box::pin(async move {
            while let Some(byte) = queued.recv().await {
                timeout(LIMIT, socket.write_u8(byte)).await.unwrap().unwrap();
            }
        })));
        yield_now().await;
        (queue, peer, task)
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_writes_what_fits_and_the_task_writes_the_rest() {
        let (queue, mut peer, _task) = connection().await;
        let send = || write_through(|| (1..=4).for_each(|byte| queue.try_send(byte).unwrap()));
        std::thread::scope(|scope| scope.spawn(send).join().unwrap());
        assert_eq!(peer.read_u16().now_or_never().unwrap().unwrap(), 0x0102);
        assert_eq!(timeout(LIMIT / 2, peer.read_u16()).await.unwrap().unwrap(), 0x0304);
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_ends_if_the_sender_finishes_the_connection() {
        let (queue, _peer, task) = connection().await;
        write_through(|| drop(queue));
        timeout(LIMIT, task).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn cancelling_the_task_closes_the_connection() {
        let (queue, _peer, task) = connection().await;
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        assert!(queue.is_closed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_queued_during_a_poll_is_not_missed() {
        let (queue, mut queued) = mpsc::channel(1);
        let task = tokio::spawn(shareable(Box::pin(poll_fn(move |context| {
            let polled = queued.poll_recv(context).map(drop);
            write_through(|| queue.try_send(1).unwrap());
            polled
        }))));
        timeout(LIMIT, task).await.unwrap().unwrap();
    }
}
