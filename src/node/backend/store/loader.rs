//! Builds a new store from sorted rows. The caller collects them in chunks, one thread writes the
//! chunks, and another syncs the file meanwhile, so that the final sync has little left to do.

use std::{
    io, mem,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread::{self, JoinHandle},
};

use disk::Disk;

use super::{NewFile, rows::RowWriter, sizes::Usage};
use crate::{BackendError, Bucket, Options, error::from_io, pieces::Row};

/// The size of a transaction. Its pages must fit redb's write buffer, which is half of the cache.
const CHUNK_BYTES: usize = 2 << 20;
const CACHE_BYTES: usize = 8 << 20;
const CHUNKS_PER_SYNC: usize = 4;

/// A store under construction. Its file must not be used unless [`Loader::finish`] succeeds.
#[derive(Debug)]
pub struct Loader {
    chunk: Chunk,
    /// `None` in the channel ends the rows. Closing the channel without it abandons the file.
    chunks: Option<SyncSender<Option<Chunk>>>,
    writer: Option<JoinHandle<Result<Usage, redb::Error>>>,
    last_keys: [Option<Vec<u8>>; Bucket::COUNT],
}

/// Consecutive rows of one bucket.
#[derive(Debug)]
struct Chunk {
    bucket: Bucket,
    bytes: Vec<u8>,
    /// The lengths of each key and value.
    lengths: Vec<(usize, usize)>,
}

impl Loader {
    /// Creates the file, which must not exist. Uses only `sync` of the options.
    ///
    /// # Errors
    /// `Open`.
    pub fn create(disk: &dyn Disk, path: &Path, options: &Options) -> Result<Self, BackendError> {
        Self::start(disk, path, options.sync)
            .map_err(|source| BackendError::Open { path: path.into(), source: Arc::new(source) })
    }

    /// Adds a row. Keys must ascend within each bucket.
    ///
    /// # Errors
    /// `Load`, possibly for an earlier row.
    pub fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        self.push(bucket, key, value).map_err(|error| BackendError::Load(Arc::new(error)))
    }

    /// Completes the file, makes its content durable and closes it.
    ///
    /// # Errors
    /// `Load`.
    pub fn finish(self) -> Result<(), BackendError> {
        self.complete().map(drop).map_err(|error| BackendError::Load(Arc::new(error)))
    }

    pub(super) fn start(disk: &dyn Disk, path: &Path, sync: bool) -> Result<Self, redb::Error> {
        let file = NewFile::make(disk, path, CACHE_BYTES, sync)?;
        let (chunks, received) = sync_channel(1);
        let writer = thread::Builder::new().name("backend-load".to_owned());
        let writer = writer.spawn(move || write(file, &received))?;
        Ok(Self {
            chunk: Chunk::new(Bucket::Alarm, 0),
            chunks: Some(chunks),
            writer: Some(writer),
            last_keys: Default::default(),
        })
    }

    pub(super) fn push(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), redb::Error> {
        let last = &mut self.last_keys[bucket.position()];
        if last.as_deref().is_some_and(|last| last >= key) {
            let what = format!("the keys of bucket {} do not ascend", bucket.name());
            return Err(redb::Error::Corrupted(what));
        }
        key.clone_into(last.get_or_insert_default());
        let is_full = self.chunk.bytes.len() + key.len() + value.len() > CHUNK_BYTES;
        if is_full || bucket != self.chunk.bucket {
            self.replace_chunk(Chunk::new(bucket, if is_full { CHUNK_BYTES } else { 0 }))?;
        }
        self.chunk.bytes.extend_from_slice(key);
        self.chunk.bytes.extend_from_slice(value);
        self.chunk.lengths.push((key.len(), value.len()));
        Ok(())
    }

    pub(super) fn complete(mut self) -> Result<Usage, redb::Error> {
        self.replace_chunk(Chunk::new(Bucket::Alarm, 0))?;
        self.send(None)?;
        self.join()
    }

    fn replace_chunk(&mut self, next: Chunk) -> Result<(), redb::Error> {
        let chunk = mem::replace(&mut self.chunk, next);
        if chunk.lengths.is_empty() { Ok(()) } else { self.send(Some(chunk)) }
    }

    fn send(&mut self, chunk: Option<Chunk>) -> Result<(), redb::Error> {
        if self.chunks.as_ref().is_some_and(|it| it.send(chunk).is_ok()) {
            return Ok(());
        }
        self.join().and(Err(stopped()))
    }

    fn join(&mut self) -> Result<Usage, redb::Error> {
        self.chunks = None;
        self.writer.take().and_then(|it| it.join().ok()).ok_or_else(stopped)?
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        // The caller may remove the file next, so wait until it is closed.
        drop(self.join());
    }
}

impl Chunk {
    fn new(bucket: Bucket, capacity: usize) -> Self {
        Self { bucket, bytes: Vec::with_capacity(capacity), lengths: Vec::new() }
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(move |&(key, value)| {
            let (row, after) = rest.split_at(key + value);
            rest = after;
            row.split_at(key)
        })
    }
}

fn write(file: NewFile, chunks: &Receiver<Option<Chunk>>) -> Result<Usage, redb::Error> {
    let mut usage = Usage::default();
    thread::scope(|scope| {
        let (file, (request_sync, requests)) = (&file, sync_channel(1));
        let syncer = thread::Builder::new().name("backend-sync".to_owned());
        let syncer =
            syncer.spawn_scoped(scope, move || requests.iter().try_for_each(|()| file.sync()))?;
        for count in 1_usize.. {
            let Some(chunk) = chunks.recv().map_err(|_abandoned| stopped())? else { break };
            let transaction = file.database.begin_write()?;
            RowWriter::open(&transaction, chunk.bucket, &mut usage)?.append(chunk.rows())?;
            transaction.commit()?;
            if count.is_multiple_of(CHUNKS_PER_SYNC)
                && request_sync.try_send(()) == Err(TrySendError::Disconnected(()))
            {
                break;
            }
        }
        drop(request_sync);
        // The kernel reports a failed write-back only once, so the final sync would miss it.
        syncer.join().map_err(|_panic| stopped())?.map_err(from_io)
    })?;
    file.finish(usage)?;
    Ok(usage)
}

fn stopped() -> redb::Error {
    from_io(io::Error::other("the thread that writes the new store has stopped"))
}
