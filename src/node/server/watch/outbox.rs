//! The bounded response queue of one watch stream. A full queue rejects events, and the affected
//! watchers reread them from the history once it drains.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use port::admission::Charge;
use state::ApiError;
use tokio::sync::Notify;

use super::content::Content;

/// Fixed size charged for each reply.
const OVERHEAD_BYTES: usize = 256;
/// Events that the previous reply also has use no memory, but they delay later replies. They count
/// as this fraction of their size.
const REPEAT_DIVISOR: usize = 256;

/// A response to the client, without its header.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    /// A watcher was created at this revision.
    Created { watch_id: i64, revision: i64 },
    /// A create request was rejected.
    Refused { reason: &'static str, revision: i64 },
    /// The client cancelled a watcher.
    Canceled { watch_id: i64, revision: i64 },
    /// A watcher was cancelled because its user may no longer read its keys.
    Denied { watch_id: i64, revision: i64 },
    /// A watcher was cancelled because its next revision is compacted.
    Compacted { watch_id: i64, compact_revision: i64 },
    /// All events up to the revision have been sent. ID -1 means all watchers of the stream.
    Progress { watch_id: i64, revision: i64 },
    /// Events for a watcher.
    Events(Events),
}

/// Changes for one watcher.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Events {
    pub(crate) watch_id: i64,
    pub(crate) revision: i64,
    pub(crate) content: Arc<Content>,
    /// Whether the client accepts fragmented responses.
    pub(crate) fragment: bool,
}

/// Process-wide counts of queued and sent events.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) pending: AtomicU64,
    pub(super) sent: AtomicU64,
}

/// The queue of one stream.
#[derive(Debug)]
pub(crate) struct Outbox {
    inner: Mutex<Inner>,
    /// At this size the queue rejects events. One reply may exceed it, because the events of a
    /// revision are never split here.
    bytes_max: usize,
    /// Notified when the queue is no longer full.
    capacity: Notify,
    tally: Arc<Tally>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Each with its share of `bytes`.
    replies: VecDeque<(Reply, usize)>,
    bytes: usize,
    /// Memory charged for the replies. It is capped at the limit, because streams share the events
    /// of a large revision.
    charge: Charge,
    /// Events were rejected, and the blocked watchers have not been retried yet.
    stalled: bool,
    ended: Option<End>,
    waker: Option<Waker>,
}

/// Why a stream was closed.
#[derive(Debug, Clone)]
pub(crate) enum End {
    /// An etcd API error.
    Api(ApiError),
    /// A gRPC status from the connection.
    Status(tonic::Status),
}

impl Inner {
    /// The size of a reply's events if the last queued reply shares them, and otherwise zero.
    fn repeated_bytes(&self, reply: &Reply) -> usize {
        let last = self.replies.back().and_then(|(last, _)| content_of(last));
        let same = last.zip(content_of(reply)).filter(|(last, next)| Arc::ptr_eq(last, next));
        same.map_or(0, |(content, _)| content.encoded.len())
    }
}

impl Outbox {
    pub(super) fn new(bytes_max: usize, tally: Arc<Tally>, charge: Charge) -> Self {
        let inner = Mutex::new(Inner { charge, ..Inner::default() });
        Self { inner, bytes_max, capacity: Notify::new(), tally }
    }

    /// Queues a reply unless the queue is full. After a rejection, [`Outbox::pop`] reports when
    /// there is space.
    #[must_use]
    pub(super) fn offer(&self, reply: Reply) -> bool {
        let mut inner = self.inner.lock();
        if inner.bytes >= self.bytes_max + inner.repeated_bytes(&reply) {
            inner.stalled = true;
            return false;
        }
        self.push(&mut inner, reply);
        true
    }

    /// Queues a response to a request, even if the queue is full. The request reader must await
    /// [`Outbox::capacity`] before reading the next request.
    pub(super) fn answer(&self, reply: Reply) {
        self.push(&mut self.inner.lock(), reply);
    }

    fn push(&self, inner: &mut Inner, reply: Reply) {
        if inner.ended.is_some() {
            return;
        }
        self.tally.pending.fetch_add(events_in(&reply), Ordering::Relaxed);
        let bytes = OVERHEAD_BYTES
            + match inner.repeated_bytes(&reply) {
                0 => content_of(&reply).map_or(0, |content| content.encoded.len()),
                repeated => repeated / REPEAT_DIVISOR,
            };
        self.set_bytes(inner, inner.bytes + bytes);
        inner.replies.push_back((reply, bytes));
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }

    fn set_bytes(&self, inner: &mut Inner, bytes: usize) {
        inner.bytes = bytes;
        inner.charge.set(bytes.min(self.bytes_max));
    }

    /// Whether the queue is rejecting events. If so, [`Outbox::pop`] reports when there is space.
    pub(super) fn is_full(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.stalled |= inner.bytes >= self.bytes_max;
        inner.stalled
    }

    /// Resolves when the queue is not full.
    pub(crate) async fn capacity(&self) {
        loop {
            let reported = self.capacity.notified();
            if self.inner.lock().bytes < self.bytes_max {
                return;
            }
            reported.await;
        }
    }

    /// Dequeues the next reply. The flag is true if events were rejected earlier and there is now
    /// space for them.
    pub(crate) fn pop(&self, context: &mut Context<'_>) -> Poll<Option<(Reply, bool)>> {
        let mut inner = self.inner.lock();
        let Some((reply, bytes)) = inner.replies.pop_front() else {
            if inner.ended.is_some() {
                return Poll::Ready(None);
            }
            inner.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        let was_full = inner.bytes >= self.bytes_max;
        let left = inner.bytes - bytes;
        self.set_bytes(&mut inner, left);
        // Wait until half is free. Retrying earlier would reread the history for only a few events
        // each time.
        let freed = inner.stalled && left <= self.bytes_max / 2;
        if freed {
            inner.stalled = false;
        }
        if was_full && left < self.bytes_max {
            self.capacity.notify_one();
        }
        let events = events_in(&reply);
        self.tally.pending.fetch_sub(events, Ordering::Relaxed);
        self.tally.sent.fetch_add(events, Ordering::Relaxed);
        Poll::Ready(Some((reply, freed)))
    }

    /// Closes the stream and discards queued replies. Only the first reason is kept.
    pub(crate) fn end(&self, end: End) {
        let mut inner = self.inner.lock();
        if inner.ended.is_some() {
            return;
        }
        inner.ended = Some(end);
        let waiting = inner.replies.drain(..).map(|(reply, _)| events_in(&reply)).sum();
        self.tally.pending.fetch_sub(waiting, Ordering::Relaxed);
        self.set_bytes(&mut inner, 0);
        self.capacity.notify_one();
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }

    /// Resolves with the reason once the stream is closed.
    pub(crate) fn poll_end(&self, context: &Context<'_>) -> Poll<End> {
        let mut inner = self.inner.lock();
        inner.waker = Some(context.waker().clone());
        inner.ended.clone().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let waiting = self.inner.get_mut().replies.iter().map(|(reply, _)| events_in(reply)).sum();
        self.tally.pending.fetch_sub(waiting, Ordering::Relaxed);
    }
}

const fn content_of(reply: &Reply) -> Option<&Arc<Content>> {
    if let Reply::Events(events) = reply { Some(&events.content) } else { None }
}

fn events_in(reply: &Reply) -> u64 {
    content_of(reply).map_or(0, |content| u64::try_from(content.count).unwrap_or(u64::MAX))
}
