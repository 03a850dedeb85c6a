//! What waits to be sent on one stream. Bounded: a stream that is full takes no events, and its watchers read the
//! history again once there is room.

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
use prost::Message;
use state::ApiError;
use tokio::sync::Notify;
use wire::mvccpb::Event;

/// Counted for each reply and event, whatever is in it.
const OVERHEAD_BYTES: usize = 128;

/// One message to the client, before it has a header.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    /// A watcher was made, at this revision.
    Created { watch_id: i64, revision: i64 },
    /// A watcher was not made.
    Refused { reason: &'static str, revision: i64 },
    /// A watcher was ended by its client.
    Canceled { watch_id: i64, revision: i64 },
    /// A watcher was ended because what it wants is compacted.
    Compacted { watch_id: i64, compact_revision: i64 },
    /// Everything up to the revision has been sent; -1 speaks of all watchers of the stream.
    Progress { watch_id: i64, revision: i64 },
    /// Something happened.
    Events(Events),
}

/// Changes for one watcher.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Events {
    pub(crate) watch_id: i64,
    pub(crate) revision: i64,
    pub(crate) events: Vec<Event>,
    /// Whether the client wants previous values: they are read when this is sent.
    pub(crate) prev_kv: bool,
    /// Whether the client takes it in parts.
    pub(crate) fragment: bool,
}

/// Events that wait, and events that were taken to be sent, in the whole process.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) pending: AtomicU64,
    pub(super) sent: AtomicU64,
}

/// The queue of one stream.
#[derive(Debug)]
pub(crate) struct Outbox {
    inner: Mutex<Inner>,
    /// With this much waiting it takes no more events. One reply may go beyond it: the events of a revision are never
    /// split here.
    bytes_max: usize,
    /// Told when there is room again.
    room: Notify,
    tally: Arc<Tally>,
}

#[derive(Debug, Default)]
struct Inner {
    replies: VecDeque<Reply>,
    bytes: usize,
    /// For the replies, up to the limit: the events of one large revision are shared among streams.
    charge: Charge,
    /// Events were turned away since there was room.
    stalled: bool,
    ended: Option<End>,
    waker: Option<Waker>,
}

/// How a stream ends.
#[derive(Debug, Clone)]
pub(crate) enum End {
    /// With one of etcd's errors.
    Api(ApiError),
    /// As the connection says.
    Status(tonic::Status),
}

impl Outbox {
    pub(super) fn new(bytes_max: usize, tally: Arc<Tally>, charge: Charge) -> Self {
        let inner = Mutex::new(Inner { charge, ..Inner::default() });
        Self { inner, bytes_max, room: Notify::new(), tally }
    }

    /// Takes a reply unless it is full. Then [`Outbox::pop`] will tell when there is room.
    #[must_use]
    pub(super) fn offer(&self, reply: Reply) -> bool {
        let mut inner = self.inner.lock();
        if inner.bytes >= self.bytes_max {
            inner.stalled = true;
            return false;
        }
        self.push(&mut inner, reply);
        true
    }

    /// Takes a reply to a request; whoever reads requests waits for [`Outbox::room`] before the next.
    pub(super) fn answer(&self, reply: Reply) {
        self.push(&mut self.inner.lock(), reply);
    }

    fn push(&self, inner: &mut Inner, reply: Reply) {
        if inner.ended.is_some() {
            return;
        }
        self.tally.pending.fetch_add(events_in(&reply), Ordering::Relaxed);
        self.set_bytes(inner, inner.bytes + size_of(&reply));
        inner.replies.push_back(reply);
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }

    fn set_bytes(&self, inner: &mut Inner, bytes: usize) {
        inner.bytes = bytes;
        inner.charge.set(bytes.min(self.bytes_max));
    }

    /// Whether it takes no events now; then [`Outbox::pop`] will tell when there is room.
    pub(super) fn is_full(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.stalled |= inner.bytes >= self.bytes_max;
        inner.stalled
    }

    /// Resolves when there is room.
    pub(crate) async fn room(&self) {
        loop {
            let told = self.room.notified();
            if self.inner.lock().bytes < self.bytes_max {
                return;
            }
            told.await;
        }
    }

    /// The next reply. The flag says that events were turned away and there is room for them now.
    pub(crate) fn pop(&self, context: &mut Context<'_>) -> Poll<Option<(Reply, bool)>> {
        let mut inner = self.inner.lock();
        let Some(reply) = inner.replies.pop_front() else {
            if inner.ended.is_some() {
                return Poll::Ready(None);
            }
            inner.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        let was_full = inner.bytes >= self.bytes_max;
        let left = inner.bytes - size_of(&reply);
        self.set_bytes(&mut inner, left);
        // Half of it free: telling earlier would read the history for a few events each time.
        let freed = inner.stalled && left <= self.bytes_max / 2;
        if freed {
            inner.stalled = false;
        }
        if was_full && left < self.bytes_max {
            self.room.notify_one();
        }
        let events = events_in(&reply);
        self.tally.pending.fetch_sub(events, Ordering::Relaxed);
        self.tally.sent.fetch_add(events, Ordering::Relaxed);
        Poll::Ready(Some((reply, freed)))
    }

    /// Ends the stream so; what waits is not sent any more. The first end stays.
    pub(crate) fn end(&self, end: End) {
        let mut inner = self.inner.lock();
        if inner.ended.is_some() {
            return;
        }
        inner.ended = Some(end);
        let waiting = inner.replies.drain(..).map(|reply| events_in(&reply)).sum();
        self.tally.pending.fetch_sub(waiting, Ordering::Relaxed);
        self.set_bytes(&mut inner, 0);
        self.room.notify_one();
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }

    /// How it ended.
    pub(crate) fn ended(&self) -> Option<End> {
        self.inner.lock().ended.clone()
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let waiting = self.inner.get_mut().replies.iter().map(events_in).sum();
        self.tally.pending.fetch_sub(waiting, Ordering::Relaxed);
    }
}

fn events_in(reply: &Reply) -> u64 {
    match reply {
        Reply::Events(events) => u64::try_from(events.events.len()).unwrap_or(u64::MAX),
        _ => 0,
    }
}

fn size_of(reply: &Reply) -> usize {
    let Reply::Events(events) = reply else { return OVERHEAD_BYTES };
    let sizes = events.events.iter().map(|event| event.encoded_len() + OVERHEAD_BYTES);
    OVERHEAD_BYTES + sizes.sum::<usize>()
}
