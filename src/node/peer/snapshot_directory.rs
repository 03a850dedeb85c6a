//! Writes the database of a snapshot to disk as it arrives.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use axum::body::Body;
use base::{Clock, ErrorChain};
use bytes::{Buf, Bytes};
use disk::{Disk, Open};
use tokio::{runtime::Handle, sync::mpsc};

use crate::{body::next_chunk, codec::wide, metrics::ReceivedFiles};

/// Maximum chunks queued for the disk.
const CHUNKS_MAX: usize = 8;
/// The file is synced after every this many bytes, because one large sync would stall the WAL's
/// syncs.
const SYNC_BYTES: u64 = 16 * 1024 * 1024;

/// Where received snapshots are written.
#[derive(Debug, Clone)]
pub struct SnapshotDirectory {
    /// `DATA/member/snap`.
    pub path: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// Records how long each file took.
    pub times: Arc<ReceivedFiles>,
}

/// A message to the writer task.
enum Part {
    Chunk(Bytes),
    /// The body is complete: keep the file.
    End,
}

/// Builds a durable file at the given path from a body.
pub(crate) type Load = Box<dyn FnOnce(&mut dyn Read, &Path) -> io::Result<()> + Send>;

/// The writer task's end of the queue.
struct Parts<'a> {
    queue: mpsc::Receiver<Part>,
    clock: &'a dyn Clock,
    /// The part of the last chunk that [`Read`] has not returned yet.
    unread: Bytes,
    bytes: u64,
    ended: Option<Instant>,
}

impl Parts<'_> {
    /// Returns `None` once the body is complete.
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        match self.queue.blocking_recv() {
            Some(Part::Chunk(chunk)) => {
                self.bytes += wide(chunk.len());
                Ok(Some(chunk))
            }
            None if self.ended.is_none() => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer aborted the transfer"))
            }
            Some(Part::End) | None => {
                self.ended = Some(self.clock.now());
                Ok(None)
            }
        }
    }
}

impl Read for Parts<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(chunk) = self.next_chunk()? else { return Ok(0) };
            self.unread = chunk;
        }
        let count = out.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}

impl SnapshotDirectory {
    /// Writes `start` and then `body` to a temporary file, and renames it once it is durable.
    /// With `load`, the file is built from those bytes instead. Returns its path and the number of
    /// bytes received. Fails if no chunk arrives for `stall_limit`.
    pub(crate) async fn save(
        &self,
        index: u64,
        start: Bytes,
        mut body: Body,
        stall_limit: Duration,
        load: Option<Load>,
    ) -> Result<(PathBuf, u64), String> {
        let unfinished = self.path.join(format!("tmp{:016x}", rand::random::<u64>()));
        let finished = self.path.join(format!("{index:016x}.snap.db"));
        let (parts, queue) = mpsc::channel(CHUNKS_MAX);
        let writer = {
            let (directory, finished) = (self.clone(), finished.clone());
            let write = move || directory.write_file(queue, load, &unfinished, &finished);
            Handle::current().spawn_blocking(write)
        };
        let mut failure = None;
        let mut next = Some(start);
        while let Some(chunk) = next {
            if parts.send(Part::Chunk(chunk)).await.is_err() {
                break;
            }
            next = match next_chunk(&mut body, stall_limit).await {
                Ok(chunk) => chunk,
                Err(reason) => {
                    failure = Some(reason);
                    break;
                }
            };
        }
        if failure.is_none() {
            // If the writer has failed, the send fails too and the writer's result has the cause.
            drop(parts.send(Part::End).await);
        }
        drop(parts);
        let written = writer.await.map_err(|error| error.to_string())?;
        match (failure, written) {
            (Some(reason), _) => Err(reason),
            (None, Ok(bytes)) => Ok((finished, bytes)),
            (None, Err(error)) => Err(ErrorChain(&error).to_string()),
        }
    }

    /// Writes all parts and renames the file. Removes it on failure.
    fn write_file(
        &self,
        queue: mpsc::Receiver<Part>,
        load: Option<Load>,
        unfinished: &Path,
        finished: &Path,
    ) -> io::Result<u64> {
        let started = self.clock.now();
        let mut parts =
            Parts { queue, clock: &*self.clock, unread: Bytes::new(), bytes: 0, ended: None };
        let result = match load {
            Some(load) => load(&mut parts, unfinished),
            None => self.write_parts(&mut parts, unfinished),
        };
        if let (Ok(()), Some(ended)) = (&result, parts.ended) {
            self.times.sync.observe(self.clock.now().saturating_duration_since(ended));
        }
        let result = result.map(|()| parts.bytes);
        // Unblocks the sender.
        drop(parts);
        let result =
            result.and_then(|bytes| self.disk.rename(unfinished, finished).map(|()| bytes));
        if result.is_ok() {
            self.times.whole.observe(self.clock.now().saturating_duration_since(started));
        } else if let Err(error) = self.disk.remove_file(unfinished) {
            tracing::warn!(path = %unfinished.display(), %error, "cannot remove an unfinished snapshot");
        }
        result
    }

    fn write_parts(&self, parts: &mut Parts<'_>, path: &Path) -> io::Result<()> {
        let file = self.disk.open(path, Open::CreateNew)?;
        let mut synced = 0;
        while let Some(chunk) = parts.next_chunk()? {
            file.write_at(&chunk, parts.bytes - wide(chunk.len()))?;
            if parts.bytes - synced >= SYNC_BYTES {
                file.sync()?;
                synced = parts.bytes;
            }
        }
        file.sync()
    }
}
