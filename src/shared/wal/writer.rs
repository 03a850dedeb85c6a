//! Appends to a log with one write and at most one sync per batch, and starts a new segment when
//! one is full.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use base::Index;
use bytes::Bytes;
use disk::{Disk, DiskFile};
use prost::Message;
use wire::{raftpb, walpb};

use crate::{
    config::WalConfig,
    encode::{Encoder, Kind, widen},
    error::{WalError, io_error},
    name::{self, SegmentName},
    segments::{self, Segments},
    spare::{Prepared, Spare},
};

/// A segment that was not zero-filled in advance is extended with this many zeroes at a time.
const AHEAD_BYTES: u64 = 4 * 1024 * 1024;
/// The block size of common file systems.
const BLOCK_BYTES: u64 = 4096;

/// A log open for appending. There is only one writer.
///
/// After a failed write or sync the state of the tail is unknown, so every later write fails.
/// Reopen the log to continue.
#[derive(Debug)]
pub struct Wal {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) config: WalConfig,
    /// Repeated at the start of each segment.
    pub(crate) metadata: Bytes,
    /// The last hard state written. Repeated at the start of each segment.
    pub(crate) state: raftpb::HardState,
    /// The index of the last entry written, or of a later snapshot marker.
    pub(crate) last_index: u64,
    pub(crate) encoder: Encoder,
    pub(crate) tail: WriteTail,
    pub(crate) segments: Segments,
    pub(crate) spare: Spare,
    pub(crate) sync_size: SyncSize,
    pub(crate) dead: bool,
}

/// A moving average of the bytes that a sync writes.
#[derive(Debug, Default)]
pub(crate) struct SyncSize {
    average: u64,
    unsynced: u64,
}

impl SyncSize {
    /// Roughly the number of syncs that the average covers.
    const WINDOW: u64 = 128;

    fn synced(&mut self) {
        let latest = std::mem::take(&mut self.unsynced);
        self.average = (self.average * (Self::WINDOW - 1) + latest) / Self::WINDOW;
    }
}

/// The file that is appended to.
#[derive(Debug)]
pub(crate) struct WriteTail {
    /// The file's current path.
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn DiskFile>,
    /// Where the next record goes.
    pub(crate) offset: u64,
    /// The end of the allocated part. Everything between `offset` and here is zero.
    pub(crate) zeroed_to: u64,
    /// Whether something was written since the last sync.
    pub(crate) dirty: bool,
    /// Whether the zeroes may be in the page cache. Linux caches bulk reads and writes in large
    /// folios, and charges a whole folio to the process's `write_bytes` for each small append.
    pub(crate) has_cached_zeroes: bool,
}

impl Wal {
    /// Creates a log with the marker of the empty snapshot, and its directory if needed.
    ///
    /// # Errors
    /// [`WalError::AlreadyExists`] if there is a log already, or an I/O error, which leaves no
    /// partial log.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: walpb::Metadata,
        config: WalConfig,
    ) -> Result<Self, WalError> {
        if name::exists(&*disk, dir).map_err(io_error("list", dir))? {
            return Err(WalError::AlreadyExists { dir: dir.to_owned() });
        }
        disk.create_dir_all(dir).map_err(io_error("create", dir))?;
        let mut spare = Spare::new(Arc::clone(&disk), dir, &config);
        spare.adopt_leftovers()?;
        let prepared = spare.take()?;
        let mut wal = Self {
            tail: WriteTail::new(prepared),
            segments: Segments::new(dir, &[]),
            dir: dir.to_owned(),
            metadata: metadata.encode_to_vec().into(),
            state: raftpb::HardState::default(),
            last_index: 0,
            encoder: Encoder::new(0),
            sync_size: SyncSize::default(),
            dead: false,
            disk,
            config,
            spare,
        };
        wal.encoder.chain();
        wal.encoder.payload(Kind::Metadata, &wal.metadata);
        wal.encoder.message(Kind::Snapshot, &walpb::Snapshot::default());
        wal.write_encoded()?;
        wal.sync()?;
        // This rename creates the log atomically.
        wal.publish(SegmentName { sequence: 0, first_index: 0 })?;
        Ok(wal)
    }

    /// Appends `entries` and then `state` in one write. Syncs if `sync` is set or there are
    /// entries. Pass `sync = false` only if nothing but the commit index changed. With nothing to
    /// write, `sync` flushes earlier writes.
    ///
    /// # Errors
    /// Fails on an I/O error, a gap in the indices or an earlier failure. The batch may then be
    /// partly written, and the writer is unusable.
    pub fn append(
        &mut self,
        entries: &[raftpb::Entry],
        state: Option<&raftpb::HardState>,
        sync: bool,
    ) -> Result<(), WalError> {
        self.attempt(|wal| wal.append_batch(entries, state, sync))
    }

    /// Writes and syncs the marker of a snapshot whose `.snap` file is durable.
    ///
    /// # Errors
    /// Fails on an I/O error or an earlier failure. The writer is then unusable.
    pub fn mark_snapshot(&mut self, mark: &walpb::Snapshot) -> Result<(), WalError> {
        self.attempt(|wal| {
            wal.encoder.message(Kind::Snapshot, mark);
            wal.write_encoded()?;
            wal.last_index = wal.last_index.max(mark.index);
            wal.sync_or_cut(true)
        })
    }

    /// Releases the segments that hold only entries below `index`. The log must already have a
    /// snapshot marker at that index.
    pub fn release_before(&mut self, index: Index) {
        self.segments.release_before(index.get());
    }

    /// Removes or recycles released segments, oldest first, until `keep` segments remain; 0 means
    /// no limit. Returns the number removed.
    ///
    /// # Errors
    /// Returns any I/O error. The writer stays usable.
    pub fn purge(&mut self, keep: usize) -> Result<usize, WalError> {
        if keep == 0 { Ok(0) } else { self.segments.purge(&*self.disk, keep) }
    }

    fn attempt(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        if self.dead {
            return Err(WalError::Dead { dir: self.dir.clone() });
        }
        self.dead = true;
        write(self)?;
        self.dead = false;
        Ok(())
    }

    fn append_batch(
        &mut self,
        entries: &[raftpb::Entry],
        state: Option<&raftpb::HardState>,
        sync: bool,
    ) -> Result<(), WalError> {
        let mut last = self.last_index;
        for (position, entry) in entries.iter().enumerate() {
            // The first entry may replace existing ones, but there must be no gap.
            if entry.index > last + 1 || (position > 0 && entry.index != last + 1) {
                return Err(WalError::NotConsecutive { last, next: entry.index });
            }
            last = entry.index;
            self.encoder.entry(entry);
        }
        self.last_index = last;
        if let Some(state) = state.filter(|state| **state != raftpb::HardState::default()) {
            self.state = *state;
            self.encoder.message(Kind::State, state);
        }
        self.write_encoded()?;
        self.sync_or_cut(sync || !entries.is_empty())
    }

    /// Writes the encoder's buffer after the last record.
    fn write_encoded(&mut self) -> Result<(), WalError> {
        let bytes = self.encoder.bytes();
        if bytes.is_empty() {
            return Ok(());
        }
        let end = self.tail.offset + widen(bytes.len());
        self.lay_zeroes(end)?;
        // Write a new block in full, or the kernel would first read its zeroes from the disk.
        let block_end = end.next_multiple_of(BLOCK_BYTES);
        if block_end - self.tail.offset >= BLOCK_BYTES && block_end <= self.tail.zeroed_to {
            self.encoder.pad(block_end - end);
        }
        let started = self.config.clock.now();
        let written = self.tail.file.write_at(self.encoder.bytes(), self.tail.offset);
        written.map_err(io_error("write", &self.tail.path))?;
        self.encoder.clear();
        if let Some(on_write) = &self.config.on_write {
            let took = self.config.clock.now().saturating_duration_since(started);
            on_write(end - self.tail.offset, took);
        }
        self.sync_size.unsynced += end - self.tail.offset;
        self.tail.offset = end;
        self.tail.dirty = true;
        Ok(())
    }

    /// Extends the file with zeroes ahead of the next write, so that most syncs allocate no blocks.
    fn lay_zeroes(&mut self, end: u64) -> Result<(), WalError> {
        if end <= self.tail.zeroed_to {
            return Ok(());
        }
        let to = (end + AHEAD_BYTES).min(self.config.segment_bytes).max(end);
        // If the allocation fails, the write below succeeds or reports the cause.
        if self.has_large_syncs() && self.tail.file.reserve(to).is_ok() {
            self.tail.zeroed_to = to;
            return Ok(());
        }
        let zeroes = vec![0; usize::try_from(to - end).unwrap_or_default()];
        if !zeroes.is_empty() {
            let written = self.tail.file.write_at(&zeroes, end);
            written.map_err(io_error("extend", &self.tail.path))?;
        }
        self.tail.zeroed_to = to;
        self.tail.has_cached_zeroes |= to > end;
        Ok(())
    }

    fn has_large_syncs(&self) -> bool {
        self.sync_size.average >= self.config.large_sync_bytes
    }

    fn sync_or_cut(&mut self, sync: bool) -> Result<(), WalError> {
        if self.tail.offset >= self.config.segment_bytes {
            return self.cut();
        }
        if self.tail.offset >= self.config.segment_bytes / 2 && !self.has_large_syncs() {
            self.spare.start();
        }
        if sync { self.sync() } else { Ok(()) }
    }

    /// Finishes the current segment and starts the next.
    fn cut(&mut self) -> Result<(), WalError> {
        let length_set = self.tail.file.set_len(self.tail.offset);
        length_set.map_err(io_error("truncate", &self.tail.path))?;
        self.tail.dirty = true;
        self.sync()?;
        let next = SegmentName {
            sequence: self.segments.last().sequence + 1,
            first_index: self.last_index + 1,
        };
        let prepared = self.spare.take()?;
        self.tail = WriteTail::new(prepared);
        self.encoder.chain();
        self.encoder.payload(Kind::Metadata, &self.metadata);
        if self.state != raftpb::HardState::default() {
            self.encoder.message(Kind::State, &self.state);
        }
        self.write_encoded()?;
        self.sync()?;
        self.publish(next)
    }

    /// Locks a durable segment and gives it its final name.
    fn publish(&mut self, name: SegmentName) -> Result<(), WalError> {
        let path = &mut self.tail.path;
        let lock = segments::lock(&*self.disk, path)?;
        let target = self.dir.join(name.to_string());
        self.disk.rename(path, &target).map_err(io_error("rename", path))?;
        *path = target;
        self.segments.push(name, lock);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), WalError> {
        if !self.config.sync || !self.tail.dirty {
            return Ok(());
        }
        let started = self.config.clock.now();
        self.tail.file.sync().map_err(io_error("sync", &self.tail.path))?;
        self.tail.dirty = false;
        self.sync_size.synced();
        if let Some(on_sync) = &self.config.on_sync {
            on_sync(self.config.clock.now().saturating_duration_since(started));
        }
        if std::mem::take(&mut self.tail.has_cached_zeroes) {
            self.tail.file.uncache();
        }
        Ok(())
    }
}

impl WriteTail {
    fn new(prepared: Prepared) -> Self {
        let Prepared { path, file, zeroed_to } = prepared;
        Self { path, file, offset: 0, zeroed_to, dirty: false, has_cached_zeroes: true }
    }
}
