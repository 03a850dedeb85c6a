//! Opens a log for appending: replays it from a snapshot marker, repairs a torn tail and removes
//! any data after the last record.

use std::{io, path::Path, sync::Arc};

use disk::{Disk, DiskFile, Open};
use prost::Message;
use wire::walpb;

use crate::{
    config::WalConfig,
    encode::Encoder,
    error::{WalError, io_error},
    name,
    read::{self, LogEnd, Source, Tail},
    replay::{Collector, Replay},
    segments::{self, Segments},
    spare::Spare,
    writer::{SyncSize, Wal, WriteTail},
};

/// An upper bound on the size of the last batch.
const REWRITTEN_BYTES: u64 = 8 * 1024 * 1024;

impl Wal {
    /// Opens a log and replays the records after the snapshot marker `from`. A torn tail is
    /// truncated, after the segment is copied to `NAME.broken`. A log with other damage is not
    /// modified.
    ///
    /// # Errors
    /// [`WalError::Missing`], [`WalError::MarkNotFound`], [`WalError::Locked`],
    /// [`WalError::Corrupt`] for damage that a crash cannot explain, or an I/O error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        from: &walpb::Snapshot,
        config: WalConfig,
    ) -> Result<(Self, Replay), WalError> {
        let names = name::list(&*disk, dir)?;
        let (released, needed) = names.split_at(name::first_needed(dir, &names, from)?);
        let mut segments = Segments::new(dir, released);
        for name in needed {
            segments.push(*name, segments::lock(&*disk, &dir.join(name.to_string()))?);
        }
        let source = Source { disk: &*disk, dir, segments: needed, synced: config.sync };
        let mut collector = Collector::new(from);
        let end = read::read(source, &mut |record| collector.take(record))?;
        let last_index = collector.last_index;
        let replay = collector.finish(source, &end)?;
        let spare = Spare::new(Arc::clone(&disk), dir, &config);
        spare.adopt_leftovers()?;
        let tail = position(&*disk, &dir.join(segments.last().to_string()), &end)?;
        let wal = Self {
            dir: dir.to_owned(),
            metadata: end.metadata,
            state: replay.hard_state,
            last_index,
            encoder: Encoder::new(end.crc),
            sync_size: SyncSize::default(),
            dead: false,
            disk,
            config,
            tail,
            segments,
            spare,
        };
        Ok((wal, replay))
    }
}

/// Decodes the metadata record of a log.
pub(crate) fn decode_metadata(end: &LogEnd, path: &Path) -> Result<walpb::Metadata, WalError> {
    walpb::Metadata::decode(end.metadata.clone()).map_err(|error| WalError::Corrupt {
        path: path.to_owned(),
        offset: 0,
        what: format!("cannot decode the metadata: {error}"),
    })
}

/// Prepares the last segment for appending, leaving only zeroes after the last record. A later
/// write could partly cover leftover bytes, and after a crash the rest would look like damage or
/// even like records.
fn position(disk: &dyn Disk, path: &Path, end: &LogEnd) -> Result<WriteTail, WalError> {
    if end.tail == Tail::Torn {
        let mut broken = path.as_os_str().to_owned();
        broken.push(".broken");
        tracing::warn!(path = %path.display(), offset = end.offset, "truncating a torn WAL record");
        disk::copy(disk, path, Path::new(&broken)).map_err(io_error("copy", path))?;
    }
    let file = disk.open(path, Open::Write).map_err(io_error("open", path))?;
    let mut zeroed_to = end.len;
    if end.tail != Tail::Zero {
        file.set_len(end.offset).map_err(io_error("truncate", path))?;
        zeroed_to = end.offset;
    }
    rewrite_end(&*file, end.offset).map_err(io_error("rewrite the end of", path))?;
    file.sync().map_err(io_error("sync", path))?;
    let dir = path.parent().unwrap_or(path);
    disk.sync_dir(dir).map_err(io_error("sync", dir))?;
    let (path, offset) = (path.to_owned(), end.offset);
    Ok(WriteTail { path, file, offset, zeroed_to, dirty: false, has_cached_zeroes: true })
}

/// Rewrites the end of the log so that the next sync really persists it. After a failed sync, the
/// kernel marks the pages clean, so the last batch may exist only in the page cache.
fn rewrite_end(file: &dyn DiskFile, end: u64) -> io::Result<()> {
    let start = end.saturating_sub(REWRITTEN_BYTES);
    let mut bytes = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
    let count = file.read_at(&mut bytes, start)?;
    file.write_at(&bytes[..count], start)
}
