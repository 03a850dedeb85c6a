//! The reading end of a stream. One task per peer and stream kind keeps redialling the peer and
//! passes each message to the server.

use std::{pin::Pin, sync::Arc, time::Duration};

use base::{ErrorChain, MemberId};
use bytes::BytesMut;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::{Instant, Sleep, sleep_until},
};
use wire::raftpb::{self, MessageType};

use crate::{
    codec::{Decoder, Frame, StreamKind, appends::AppendDecoder, wide},
    dial::{self, OpenStream, StreamError},
    events::PeerEvents,
    link::{Link, Shared},
};

/// The usual minimum time between two dials.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval after a lasting stream has ended. It doubles with each dial. Failover waits for a
/// refused connection, but a dying process may close its listener last, and a restarted one may
/// listen again a few milliseconds later.
const REDIAL_INTERVAL_FIRST: Duration = Duration::from_micros(500);
/// The interval after the peer reported that this member was removed, when the server is about to
/// stop.
const REDIAL_INTERVAL_REMOVED: Duration = Duration::from_secs(2);
/// Size of the decode buffer. Decoded messages share its allocation.
const CONTENT_BYTES: usize = 16 * 1024;
/// Size of a socket read.
const READ_BYTES: usize = 64 * 1024;

/// Keeps one stream from a peer open until the link is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, link: Arc<Link>, kind: StreamKind) {
    let cancelled = link.cancel.clone();
    let work = async {
        let mut quiet = false;
        let mut interval = REDIAL_INTERVAL;
        loop {
            let dialled = Instant::now();
            let (opened, error) = run_once(&shared, &link, kind).await;
            report(&shared, &link, kind, &error, quiet && !opened);
            quiet = true;
            if opened && dialled.elapsed() >= REDIAL_INTERVAL {
                interval = REDIAL_INTERVAL_FIRST;
            }
            let pause = match error {
                StreamError::Removed => REDIAL_INTERVAL_REMOVED,
                _ => interval,
            };
            interval =
                base::Backoff::new(REDIAL_INTERVAL_FIRST, REDIAL_INTERVAL).after(Some(interval));
            sleep_until(dialled + pause).await;
        }
    };
    cancelled.run_until_cancelled(work).await;
}

/// Dials once and reads the stream until it ends. Returns whether it was opened, and the error.
async fn run_once(shared: &Shared, link: &Link, kind: StreamKind) -> (bool, StreamError) {
    let Some(url) = link.urls.pick() else { return (false, StreamError::NoUrl) };
    let stream = match dial::dial(shared, link, kind, &url).await {
        Ok(stream) => stream,
        Err(error) => {
            link.urls.unreachable(&url);
            let report = || shared.events.report_refusing(link.id, true);
            let connect_error = match &error {
                StreamError::Connect { source, .. } => Some(source.kind()),
                _ => None,
            };
            link.listening.failed((&url, &link.urls), connect_error, report);
            return (false, error);
        }
    };
    *link.version.lock() = Some(stream.version.clone());
    link.status.activate();
    link.listening.opened(|| shared.events.report_refusing(link.id, false));
    tracing::info!(peer = %link.id, stream = kind.segment(), url = url.authority(), "stream from the peer is open");
    let mut decoder = decoder(kind, shared.config.member, link.id);
    let mut gate = Gate::new(shared, link);
    let error = read_stream(stream, &mut decoder, &mut gate, shared.config.timeouts.read).await;
    link.listening.closed();
    (true, error)
}

fn decoder(kind: StreamKind, local: MemberId, remote: MemberId) -> Decoder {
    match kind {
        StreamKind::Appends => Decoder::Appends(AppendDecoder::new(local, remote)),
        StreamKind::Messages => Decoder::Messages,
    }
}

fn report(shared: &Shared, link: &Link, kind: StreamKind, error: &StreamError, repeated: bool) {
    let stream = kind.segment();
    if repeated {
        tracing::debug!(peer = %link.id, stream, error = %ErrorChain(error), "still no stream from the peer");
    } else {
        tracing::warn!(peer = %link.id, stream, error = %ErrorChain(error), "no stream from the peer");
    }
    match error {
        // The peer closed the stream cleanly, perhaps for a newer one.
        StreamError::Closed | StreamError::Unsupported { .. } => {}
        StreamError::Removed => {
            shared.events.removed_from_cluster();
            link.status.deactivate(stream, error);
        }
        _ => link.status.deactivate(stream, error),
    }
}

/// Receives the output of a stream.
pub(crate) trait Sink {
    /// Reports the number of body bytes read.
    fn received(&mut self, bytes: usize);
    fn message(&mut self, message: raftpb::Message);
}

/// A sink that passes only valid messages to raft.
#[derive(Debug)]
pub(crate) struct Gate<'a> {
    shared: &'a Shared,
    link: &'a Link,
}

impl<'a> Gate<'a> {
    pub(crate) fn new(shared: &'a Shared, link: &'a Link) -> Self {
        Self { shared, link }
    }
}

impl Sink for Gate<'_> {
    fn received(&mut self, bytes: usize) {
        self.link.counters.received_bytes.add(wide(bytes));
    }

    fn message(&mut self, message: raftpb::Message) {
        let events: &dyn PeerEvents = &*self.shared.events;
        if let Err(reason) =
            check_message(&message, self.shared.config.member, self.link.id, events)
        {
            self.link.counters.received_failures.add(1);
            tracing::warn!(peer = %self.link.id, kind = message.r#type, %reason, "dropped a message from the peer");
            return;
        }
        events.step(message);
    }
}

/// Why a message must not reach raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Inadmissible {
    #[error("it is for another member")]
    OtherReceiver,
    #[error("its sender was removed from the cluster")]
    RemovedSender,
    #[error("it is a snapshot without a database")]
    BareSnapshot,
}

/// Validates a message from a stream or a POST to `/raft`. `peer` is a member known not to be
/// removed, because its link still exists.
pub(crate) fn check_message(
    message: &raftpb::Message,
    local: MemberId,
    peer: MemberId,
    events: &dyn PeerEvents,
) -> Result<(), Inadmissible> {
    if message.to != local.get() {
        return Err(Inadmissible::OtherReceiver);
    }
    if message.from != peer.get() && events.is_removed(MemberId::new(message.from)) {
        return Err(Inadmissible::RemovedSender);
    }
    if message.r#type == i32::from(MessageType::MsgSnap) {
        return Err(Inadmissible::BareSnapshot);
    }
    Ok(())
}

/// Reads a stream until it ends, and returns the reason. It also ends if nothing arrives for
/// `silence_max`.
pub(crate) async fn read_stream<R>(
    stream: OpenStream<R>,
    decoder: &mut Decoder,
    sink: &mut impl Sink,
    silence_max: Duration,
) -> StreamError
where
    R: AsyncRead + Unpin,
{
    let OpenStream { mut io, mut framing, mut raw, .. } = stream;
    let mut content = BytesMut::with_capacity(CONTENT_BYTES);
    let mut silence = SilenceWatch::new(silence_max);
    loop {
        let ended = match framing.feed(&raw, &mut content) {
            Ok(ended) => ended,
            Err(error) => return error.into(),
        };
        sink.received(raw.len());
        raw.clear();
        raw.reserve(READ_BYTES);
        loop {
            match decoder.decode(&mut content) {
                Ok(Some(Frame::Message(message))) => sink.message(message),
                Ok(Some(Frame::LinkHeartbeat)) => {}
                Ok(None) => break,
                Err(error) => return error.into(),
            }
        }
        if ended {
            return StreamError::Closed;
        }
        tokio::select! {
            biased;
            read = io.read_buf(&mut raw) => match read {
                Ok(0) => return StreamError::Closed,
                Ok(_) => silence.heard(),
                Err(error) => return StreamError::Read(error),
            },
            () = silence.expired() => return StreamError::Silent(silence_max),
        }
    }
}

/// An idle timeout that rearms its timer once per deadline rather than on every read.
struct SilenceWatch {
    limit: Duration,
    heard: Instant,
    timer: Pin<Box<Sleep>>,
}

impl SilenceWatch {
    fn new(limit: Duration) -> Self {
        let heard = Instant::now();
        Self { limit, heard, timer: Box::pin(sleep_until(heard + limit)) }
    }

    fn heard(&mut self) {
        self.heard = Instant::now();
    }

    async fn expired(&mut self) {
        loop {
            self.timer.as_mut().await;
            let deadline = self.heard + self.limit;
            if Instant::now() >= deadline {
                return;
            }
            self.timer.as_mut().reset(deadline);
        }
    }
}

#[cfg(test)]
mod tests;
