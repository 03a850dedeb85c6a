//! Sends a snapshot to a peer that has fallen behind the log: first the message, then the bbolt
//! file as it is generated. Each snapshot has one task, at most one per peer, and holds only a few
//! chunks in memory.

use std::{
    any::Any,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use base::ErrorChain;
use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::{runtime::Handle, sync::mpsc, task::JoinHandle, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use wire::raftpb;

use crate::{
    body::SnapshotBody,
    codec::{put_framed, wide},
    events::{Content, OutgoingSnapshot},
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
/// How often progress is checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How much of the file has been passed to the request body.
#[derive(Debug, Default)]
struct Progress {
    bytes: AtomicU64,
    total: u64,
}

/// Builds and sends the snapshot that raft requested, and reports the result.
pub(crate) async fn run(shared: Arc<Shared>, link: Arc<Link>, request: raftpb::Message) {
    let counters = &link.counters.snapshot_send;
    let _in_flight = counters.in_flight.hold();
    let started = Instant::now();
    let work = async {
        let snapshot = match shared.events.snapshot_for(request).await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                tracing::warn!(peer = %link.id, error = %ErrorChain(&error), "cannot build a snapshot for the peer");
                counters.failures.add(1);
                return false;
            }
        };
        match send(&shared, &link, snapshot).await {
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
                false
            }
        }
    };
    let ok = link.cancel.run_until_cancelled(work).await.unwrap_or(false);
    shared.events.report_snapshot(link.id, ok);
}

/// A snapshot being sent.
pub(crate) struct Transfer {
    /// The message, followed by the file as it is generated.
    pub(crate) body: SnapshotBody,
    /// Length of the body.
    pub(crate) bytes: u64,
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
        let bytes = wide(prefix.len()).saturating_add(db_bytes);
        let progress = Arc::new(Progress { bytes: AtomicU64::new(0), total: db_bytes });
        let (chunks, body) = mpsc::channel(CHUNKS_AHEAD);
        let body = StreamBody::new(ReceiverStream::new(body));
        let feed = Feed { chunks, pending: BytesMut::new(), progress: Arc::clone(&progress) };
        let prefix = prefix.freeze();
        let feeding = runtime.spawn_blocking(move || feed.run(prefix, db));
        Self { body, bytes, progress, feeding, guard }
    }
}

async fn send(shared: &Shared, link: &Link, snapshot: OutgoingSnapshot) -> Result<(), PostError> {
    let index = snapshot.message.snapshot.metadata.index;
    let url = link.urls.pick().ok_or(PostError::NoUrl)?;
    let target = url.join("/raft/snapshot");
    let transfer = Transfer::begin(&shared.runtime, snapshot);
    let Transfer { body, bytes: total, progress, feeding, guard } = transfer;
    tracing::info!(peer = %link.id, index, bytes = total, "sending a snapshot");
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
        Ok(()) => link.counters.sent_bytes.add(total),
        Err(_) => link.urls.unreachable(&url),
    }
    result
}

/// Feeds a request body until the file is complete or the request is dropped.
struct Feed {
    chunks: mpsc::Sender<Result<Frame<Bytes>, io::Error>>,
    /// Bytes of the file that do not fill a chunk yet.
    pending: BytesMut,
    progress: Arc<Progress>,
}

impl Feed {
    fn run(mut self, message: Bytes, file: Content) {
        if self.chunks.blocking_send(Ok(Frame::data(message))).is_err() {
            return;
        }
        let (chunks, progress) = (self.chunks.clone(), Arc::clone(&self.progress));
        let made = file(Box::new(move |bytes| self.take(bytes)));
        let is_short = progress.bytes.load(Ordering::Relaxed) < progress.total;
        let error = match made {
            Err(error) => error,
            Ok(()) if is_short => io::ErrorKind::UnexpectedEof.into(),
            Ok(()) => return,
        };
        // Aborts the request, if it still exists.
        drop(chunks.blocking_send(Err(error)));
    }

    fn take(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let capacity = CHUNK_BYTES - self.pending.len();
            let (now, later) = bytes.split_at(capacity.min(bytes.len()));
            self.pending.extend_from_slice(now);
            bytes = later;
            let taken = self.progress.bytes.load(Ordering::Relaxed) + wide(self.pending.len());
            if self.pending.len() == CHUNK_BYTES || taken == self.progress.total {
                let chunk = Ok(Frame::data(self.pending.split().freeze()));
                let sent = self.chunks.blocking_send(chunk);
                sent.map_err(|_gone| io::Error::from(io::ErrorKind::BrokenPipe))?;
                self.progress.bytes.store(taken, Ordering::Relaxed);
            }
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
        let limit = if bytes == progress.total { ANSWER_TIMEOUT } else { STALL_TIMEOUT };
        if seen.1.elapsed() >= limit {
            return PostError::Timeout { limit };
        }
    }
}
