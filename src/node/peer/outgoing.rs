//! The writing end of a stream. Raft queues messages in a [`Slot`], one per peer and stream kind.
//! hyper pulls them in encoded batches from an [`OutgoingStream`], the body of the response.
//!
//! The body itself drains the queue and encodes, so a batch costs only one poll of the connection
//! and one write. When the socket is full, hyper stops pulling and the queue fills.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use base::limits::PEER_QUEUE_MAX;
use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};
use wire::raftpb;

use crate::{
    codec::{Encoder, StreamKind, appends::AppendEncoder, wide},
    link::{Link, Shared},
};

/// A third of the reader's deadline.
pub(crate) const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5000 / 3);
/// A batch ends when it has reached this size.
const BATCH_BYTES: usize = 64 * 1024;

/// Holds the connection that is attached for one kind of stream, if any.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    state: Mutex<SlotState>,
    /// Counts how often raft has gone back in the log. It then sends the later entries again, so the
    /// appends that still wait are skipped. On a slow link, they would add up to many copies of the log.
    rewinds: AtomicU64,
}

#[derive(Debug, Default)]
struct SlotState {
    /// Counts attachments, so that closing a replaced connection does not affect its successor.
    generation: u64,
    queue: Option<mpsc::Sender<Queued>>,
    /// The index at which the last append ended.
    appended: u64,
}

#[derive(Debug)]
struct Queued {
    message: raftpb::Message,
    /// For an append, the slot's number of rewinds when it was queued.
    rewinds: Option<u64>,
}

/// Why a slot rejected a message. The message is boxed because this is rare.
#[derive(Debug)]
pub(crate) enum Refused {
    /// No connection: use another channel.
    Detached(Box<raftpb::Message>),
    /// The queue is full: the message is lost.
    Full(Box<raftpb::Message>),
}

impl Slot {
    /// Queues a message for the attached connection.
    pub(crate) fn try_send(&self, message: raftpb::Message) -> Result<(), Refused> {
        let state = &mut *self.state.lock();
        let Some(queue) = &state.queue else { return Err(Refused::Detached(Box::new(message))) };
        let rewinds = (message.r#type() == raftpb::MessageType::MsgApp).then(|| {
            let end = message.index.saturating_add(wide(message.entries.len()));
            if message.index < std::mem::replace(&mut state.appended, end) {
                self.rewinds.fetch_add(1, Ordering::Relaxed);
            }
            self.rewinds.load(Ordering::Relaxed)
        });
        queue.try_send(Queued { message, rewinds }).map_err(|refused| match refused {
            TrySendError::Full(it) => Refused::Full(Box::new(it.message)),
            TrySendError::Closed(it) => Refused::Detached(Box::new(it.message)),
        })
    }

    fn is_superseded(&self, queued: &Queued) -> bool {
        queued.rewinds.is_some_and(|it| it < self.rewinds.load(Ordering::Relaxed))
    }

    /// Attaches a new connection and ends the previous one.
    fn attach(&self) -> (u64, mpsc::Receiver<Queued>) {
        let (sender, receiver) = mpsc::channel(PEER_QUEUE_MAX);
        let mut state = self.state.lock();
        state.generation += 1;
        state.queue = Some(sender);
        (state.generation, receiver)
    }

    /// Ends the attached connection.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.generation += 1;
        state.queue = None;
    }

    #[cfg(test)]
    pub(crate) fn is_attached(&self) -> bool {
        self.state.lock().queue.is_some()
    }

    fn is_current(&self, generation: u64) -> bool {
        self.state.lock().generation == generation
    }

    /// Frees the slot unless a newer connection holds it. Returns whether it was freed.
    fn detach(&self, generation: u64) -> bool {
        let mut state = self.state.lock();
        let current = state.generation == generation;
        if current {
            state.queue = None;
        }
        current
    }
}

/// The endless body of a stream's response.
pub(crate) struct OutgoingStream {
    shared: Arc<Shared>,
    link: Arc<Link>,
    slot: Arc<Slot>,
    kind: StreamKind,
    generation: u64,
    queue: mpsc::Receiver<Queued>,
    encoder: Encoder,
    buffer: BytesMut,
    heartbeat: Interval,
}

impl OutgoingStream {
    /// Attaches a connection to the slot.
    pub(crate) fn attach(
        shared: Arc<Shared>,
        link: Arc<Link>,
        slot: Arc<Slot>,
        kind: StreamKind,
    ) -> Self {
        let (generation, queue) = slot.attach();
        link.status.activate();
        tracing::info!(peer = %link.id, stream = kind.segment(), "peer attached its stream");
        let encoder = match kind {
            StreamKind::Appends => {
                Encoder::Appends(AppendEncoder::new(shared.config.member, link.id))
            }
            StreamKind::Messages => Encoder::Messages,
        };
        let mut heartbeat =
            interval_at(Instant::now() + LINK_HEARTBEAT_INTERVAL, LINK_HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let buffer = BytesMut::new();
        Self { shared, link, slot, kind, generation, queue, encoder, buffer, heartbeat }
    }

    /// Encodes up to one batch of queued messages. Returns false once this connection is detached
    /// from the slot.
    fn fill(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.slot.is_current(self.generation) {
            return false;
        }
        while self.heartbeat.poll_tick(cx).is_ready() {
            self.encoder.link_heartbeat(&mut self.buffer);
        }
        while self.buffer.len() < BATCH_BYTES {
            match self.queue.poll_recv(cx) {
                Poll::Ready(Some(queued)) if self.slot.is_superseded(&queued) => {}
                Poll::Ready(Some(queued)) => self.encoder.encode(&queued.message, &mut self.buffer),
                Poll::Ready(None) => return false,
                Poll::Pending => break,
            }
        }
        true
    }
}

impl Body for OutgoingStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let stream = self.get_mut();
        if !stream.fill(cx) {
            return Poll::Ready(None);
        }
        if stream.buffer.is_empty() {
            return Poll::Pending;
        }
        let batch = stream.buffer.split().freeze();
        stream.link.counters.sent_bytes.add(wide(batch.len()));
        Poll::Ready(Some(Ok(Frame::data(batch))))
    }
}

impl Drop for OutgoingStream {
    fn drop(&mut self) {
        let lost = !self.queue.is_empty();
        let broken = self.slot.detach(self.generation);
        if broken {
            self.link.status.deactivate("write", &"the connection ended");
        }
        if lost {
            self.link.counters.sent_failures.add(1);
        }
        // Data already written to the socket may be lost too, so raft must probe either way.
        if lost || broken {
            self.shared.events.report_unreachable(self.link.id);
        }
        tracing::info!(peer = %self.link.id, stream = self.kind.segment(), broken, "stream to the peer ended");
    }
}

#[cfg(test)]
mod tests {
    use raftpb::MessageType::{MsgApp, MsgHeartbeat};

    use super::*;

    #[test]
    fn only_the_appends_from_before_a_rewind_are_skipped() {
        let slot = Slot::default();
        let (_, mut queue) = slot.attach();
        let mut sent = |messages: &[(raftpb::MessageType, u64, usize)]| {
            for &(kind, index, count) in messages {
                let (r#type, entries) = (kind.into(), vec![raftpb::Entry::default(); count]);
                slot.try_send(raftpb::Message { r#type, index, entries, ..Default::default() })
                    .unwrap();
            }
            let all = std::iter::from_fn(|| queue.try_recv().ok());
            Vec::from_iter(all.filter(|it| !slot.is_superseded(it)).map(|it| it.message.index))
        };
        assert_eq!(
            sent(&[(MsgApp, 4, 2), (MsgHeartbeat, 0, 0), (MsgApp, 6, 0), (MsgApp, 6, 1)]),
            [4, 0, 6, 6]
        );
        assert_eq!(
            sent(&[(MsgApp, 7, 1), (MsgHeartbeat, 0, 0), (MsgApp, 5, 1), (MsgApp, 6, 1)]),
            [0, 5, 6]
        );
        assert_eq!(sent(&[(MsgApp, 2, 1), (MsgApp, 2, 1), (MsgApp, 2, 1)]), [2]);
    }
}
