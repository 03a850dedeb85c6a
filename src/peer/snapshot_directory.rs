//! Writes the bbolt file of a snapshot to disk as it arrives.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use base::{Clock, ErrorChain};
use bytes::Bytes;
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

impl SnapshotDirectory {
    /// Writes `start` and then `body` to a temporary file, and renames it once it is durable.
    /// Returns its path and length. Fails if no chunk arrives for `stall_limit`.
    pub(crate) async fn save(
        &self,
        index: u64,
        start: Bytes,
        mut body: Body,
        stall_limit: Duration,
    ) -> Result<(PathBuf, u64), String> {
        let unfinished = self.path.join(format!("tmp{:016x}", rand::random::<u64>()));
        let finished = self.path.join(format!("{index:016x}.snap.db"));
        let (parts, queue) = mpsc::channel(CHUNKS_MAX);
        let writer = {
            let (directory, finished) = (self.clone(), finished.clone());
            let write = move || directory.write_file(queue, &unfinished, &finished);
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
        mut parts: mpsc::Receiver<Part>,
        unfinished: &Path,
        finished: &Path,
    ) -> io::Result<u64> {
        let started = self.clock.now();
        let result = self.write_parts(&mut parts, unfinished);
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

    fn write_parts(&self, parts: &mut mpsc::Receiver<Part>, path: &Path) -> io::Result<u64> {
        let file = self.disk.open(path, Open::CreateNew)?;
        let mut written = 0;
        let mut synced = 0;
        while let Some(part) = parts.blocking_recv() {
            match part {
                Part::Chunk(bytes) => {
                    file.write_at(&bytes, written)?;
                    written += wide(bytes.len());
                    if written - synced >= SYNC_BYTES {
                        file.sync()?;
                        synced = written;
                    }
                }
                Part::End => {
                    let started = self.clock.now();
                    file.sync()?;
                    self.times.sync.observe(self.clock.now().saturating_duration_since(started));
                    return Ok(written);
                }
            }
        }
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer aborted the transfer"))
    }
}
