//! Reads a node's entries after a snapshot marker, without modifying its log.

use std::path::{Path, PathBuf};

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
    Ok(read_from(disk, dir, from, true)?.0)
}

/// Like [`read_behind`], for a log that a running member may be appending to.
///
/// Records that arrive while the reader checks the space after the last record look like evidence of
/// lost ones. Damage therefore counts only if a second read stops at the same position.
///
/// # Errors
/// As for [`read_behind`].
pub fn read_live(disk: &dyn Disk, dir: &Path, from: &walpb::Snapshot) -> Result<Replay, WalError> {
    let first = read_behind(disk, dir, from);
    let Err(WalError::Corrupt { path, offset, .. }) = &first else { return first };
    match read_from(disk, dir, from, false) {
        Ok((replay, segment, end)) if (&segment, &end) > (path, offset) => Ok(replay),
        _ => first,
    }
}

/// Returns the replay, the last segment and the offset at which its last record ends.
fn read_from(
    disk: &dyn Disk,
    dir: &Path,
    from: &walpb::Snapshot,
    synced: bool,
) -> Result<(Replay, PathBuf, u64), WalError> {
    let names = name::list(disk, dir)?;
    let segments = &names[name::first_needed(dir, &names, from)?..];
    let source = Source { disk, dir, segments, synced };
    let mut collector = Collector::new(from);
    let end = read::read(source, &mut |record| collector.take(record))?;
    let last = segments.last().map_or_default(|name| dir.join(name.to_string()));
    Ok((collector.finish(source, &end)?, last, end.offset))
}
