//! Sends a snapshot to a peer that has fallen behind the log: first the message, then the
//! database as it is generated. Each snapshot has one task, at most one per peer, and holds only a few
//! chunks in memory.

use std::{
    any::Any,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use base::ErrorChain;
use bytes::{Bytes, BytesMut};
use http::{Request, StatusCode};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::mpsc, task::JoinHandle, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use wire::raftpb;

use crate::{
    body::SnapshotBody,
    codec::{put_framed, wide},
    events::{Content, Encoding, OutgoingSnapshot},
    headers::CLUSTER_ID,
    link::{Link, Shared},
    pipeline::{PostError, check_answer, post_failed, post_request},
};

/// Size of the chunks passed to the socket.
const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks generated ahead of the socket.
const CHUNKS_AHEAD: usize = 2;
/// A transfer fails if the peer reads nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the peer may take to make the whole file durable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a connected peer may take to report whether it accepts rows.
const NEGOTIATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Within these limits, a failed transfer is followed by a pause as long as itself.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// How often progress is checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How much has been passed to the request body.
#[derive(Debug, Default)]
struct Progress {
    bytes: AtomicU64,
    is_complete: AtomicBool,
}

/// Builds and sends the snapshot that raft requested, and reports the result.
pub(crate) async fn run(shared: Arc<Shared>, link: Arc<Link>, request: raftpb::Message) {
    let counters = &link.counters.snapshot_send;
    let _in_flight = counters.in_flight.hold();
    let started = Instant::now();
    let work = async {
        let encoding = negotiate(&shared, &link).await.unwrap_or(Encoding::Bolt);
        let snapshot = match shared.events.snapshot_for(request, encoding).await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                tracing::warn!(peer = %link.id, error = %ErrorChain(&error), "cannot build a snapshot for the peer");
                counters.failures.add(1);
                return false;
            }
        };
        match send(&shared, &link, snapshot, encoding).await {
            Ok(()) => {
                counters.success.add(1);
                counters.duration.observe(started.elapsed());
                link.status.activate();
                true
            }
            Err(error) => {
                tracing::warn!(peer = %link.id, error = %ErrorChain(&error), "failed to send a snapshot to the peer");
                counters.failures.add(1);
                post_failed(&shared, &link, &error);
                // Raft sends the next one at once, which would keep a nearly full disk full.
                tokio::time::sleep(started.elapsed().clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)).await;
                false
            }
        }
    };
    let ok = link.cancel.run_until_cancelled(work).await.unwrap_or(false);
    shared.events.report_snapshot(link.id, ok);
}

/// Asks the peer whether it accepts rows. The answer is not kept, because the peer's program may be
/// replaced at any time.
async fn negotiate(shared: &Shared, link: &Link) -> Option<Encoding> {
    let target = link.urls.pick()?.join(Encoding::Rows.path());
    let request = Request::options(target).body(Full::<Bytes>::default()).ok()?;
    let limit = shared.config.connector.dial_timeout + NEGOTIATE_TIMEOUT;
    let response = tokio::time::timeout(limit, shared.posts.request(request)).await.ok()?.ok()?;
    // A proxy may answer OPTIONS itself, but not with the cluster's ID.
    let is_member = response.headers().get(CLUSTER_ID) == shared.headers.get(CLUSTER_ID);
    (is_member && response.status() == StatusCode::NO_CONTENT).then_some(Encoding::Rows)
}

/// A snapshot being sent.
pub(crate) struct Transfer {
    /// The message, followed by the file as it is generated.
    pub(crate) body: SnapshotBody,
    /// Length of the body, if it is known in advance.
    pub(crate) bytes: Option<u64>,
    progress: Arc<Progress>,
    /// Finishes when the body has been consumed or dropped.
    pub(crate) feeding: JoinHandle<()>,
    /// Must be dropped after `feeding` finishes.
    pub(crate) guard: Box<dyn Any + Send + Sync>,
}

impl Transfer {
    pub(crate) fn begin(runtime: &Handle, snapshot: OutgoingSnapshot) -> Self {
        let OutgoingSnapshot { message, db, db_bytes, guard } = snapshot;
        let mut prefix = BytesMut::new();
        put_framed(&message, &mut prefix);
        let bytes = db_bytes.map(|bytes| bytes.saturating_add(wide(prefix.len())));
        let progress = Arc::new(Progress::default());
        let (chunks, body) = mpsc::channel(CHUNKS_AHEAD);
        let body = StreamBody::new(ReceiverStream::new(body));
        let feed = Feed { chunks, pending: prefix, progress: Arc::clone(&progress) };
        let feeding = runtime.spawn_blocking(move || feed.run(db, bytes));
        Self { body, bytes, progress, feeding, guard }
    }
}

async fn send(
    shared: &Shared,
    link: &Link,
    snapshot: OutgoingSnapshot,
    encoding: Encoding,
) -> Result<(), PostError> {
    let index = snapshot.message.snapshot.metadata.index;
    let url = link.urls.pick().ok_or(PostError::NoUrl)?;
    let target = url.join(encoding.path());
    let transfer = Transfer::begin(&shared.runtime, snapshot);
    let Transfer { body, bytes, progress, feeding, guard } = transfer;
    tracing::info!(peer = %link.id, index, bytes, ?encoding, "sending a snapshot");
    let request = post_request(&shared.headers, &target, "application/octet-stream", body)?;
    let post = async {
        let response = shared
            .snapshots
            .request(request)
            .await
            .map_err(|source| PostError::Connect { url: target.clone(), source })?;
        check_answer(&target, response).await
    };
    let result = tokio::select! {
        result = post => result,
        error = stalled(&progress) => Err(error),
    };
    // The request has been dropped, so the task stops at its next chunk.
    if let Err(error) = feeding.await {
        tracing::error!(%error, "failed to generate the snapshot file");
    }
    drop(guard);
    match &result {
        Ok(()) => link.counters.sent_bytes.add(progress.bytes.load(Ordering::Relaxed)),
        Err(_) => link.urls.unreachable(&url),
    }
    result
}

/// Feeds a request body until the file is complete or the request is dropped.
struct Feed {
    chunks: mpsc::Sender<Result<Frame<Bytes>, io::Error>>,
    /// The message, and later the bytes that do not fill a chunk yet.
    pending: BytesMut,
    progress: Arc<Progress>,
}

impl Feed {
    fn run(mut self, file: Content, expected_bytes: Option<u64>) {
        if self.flush().is_err() {
            return;
        }
        let shared = Arc::new(Mutex::new(self));
        let sink = Arc::clone(&shared);
        let made = file(Box::new(move |bytes| sink.lock().take(bytes)));
        let mut feed = shared.lock();
        let made = made.and_then(|()| feed.flush());
        let is_short = Some(feed.progress.bytes.load(Ordering::Relaxed)) < expected_bytes;
        let error = match made {
            Err(error) => error,
            Ok(()) if is_short => io::ErrorKind::UnexpectedEof.into(),
            Ok(()) => return feed.progress.is_complete.store(true, Ordering::Relaxed),
        };
        // Aborts the request, if it still exists.
        drop(feed.chunks.blocking_send(Err(error)));
    }

    fn take(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let capacity = CHUNK_BYTES - self.pending.len();
            let (now, later) = bytes.split_at(capacity.min(bytes.len()));
            self.pending.reserve(capacity);
            self.pending.extend_from_slice(now);
            bytes = later;
            if self.pending.len() == CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let bytes = wide(self.pending.len());
        if bytes > 0 {
            let sent = self.chunks.blocking_send(Ok(Frame::data(self.pending.split().freeze())));
            sent.map_err(|_gone| io::Error::from(io::ErrorKind::BrokenPipe))?;
            self.progress.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Resolves when the transfer has made no progress for too long.
async fn stalled(progress: &Progress) -> PostError {
    let mut seen = (0, Instant::now());
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let bytes = progress.bytes.load(Ordering::Relaxed);
        if bytes != seen.0 {
            seen = (bytes, Instant::now());
        }
        let is_complete = progress.is_complete.load(Ordering::Relaxed);
        let limit = if is_complete { ANSWER_TIMEOUT } else { STALL_TIMEOUT };
        if seen.1.elapsed() >= limit {
            return PostError::Timeout { limit };
        }
    }
}
