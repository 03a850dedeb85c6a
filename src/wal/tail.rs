//! Reads a stopped node's entries after a snapshot marker, without modifying its log.

use std::path::Path;

use disk::Disk;
use wire::walpb;

use crate::{
    error::WalError,
    name,
    read::{self, Source},
    replay::{Collector, Replay},
};

/// Returns the same replay as [`crate::Wal::open`], without writing or locking. A torn tail is
/// skipped but not removed. The caller must hold [`crate::lock_shared`] or know that there is no
/// writer. Detects lost records on the assumption that the writer synced.
///
/// # Errors
/// [`WalError::Missing`], [`WalError::MarkNotFound`], [`WalError::Corrupt`] or an I/O error.
pub fn read_behind(
    disk: &dyn Disk,
    dir: &Path,
    from: &walpb::Snapshot,
) -> Result<Replay, WalError> {
    let names = name::list(disk, dir)?;
    let segments = &names[name::first_needed(dir, &names, from)?..];
    let source = Source { disk, dir, segments, synced: true };
    let mut collector = Collector::new(from);
    let end = read::read(source, &mut |record| collector.take(record))?;
    collector.finish(source, &end)
}
