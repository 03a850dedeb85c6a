//! Decides which files of a directory to read next, in order to find damage before a restore does.

use std::{
    collections::BTreeMap,
    io,
    time::{Duration, SystemTime},
};

use crate::inventory::{FileId, ListedLocation};

/// Every file is read at least this often, as far as the rate allows.
const PERIOD: Duration = Duration::from_secs(24 * 60 * 60);
/// The average rate of routine reads.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// Routine reads of one round stop after this much.
const ROUND_BYTES: u64 = 3 * BYTES_PER_SECOND;

/// A new file below this size is read at once. The writer of a larger one has just read it back.
const SMALL_BYTES: u64 = 1 << 20;

/// The size and modification time of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub(super) bytes: u64,
    pub(super) modified: Option<SystemTime>,
}

/// The state of one directory.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The files in order, and when each was last read. `None` until the first listing.
    files: Option<Vec<(FileId, Stamp, Option<Duration>)>>,
    paused_until: Option<Duration>,
}

/// The stamps of all files that are not known to be damaged. `modified` has the times of the deltas.
pub(super) fn stamps(
    source: &ListedLocation,
    modified: Vec<Option<SystemTime>>,
) -> io::Result<BTreeMap<FileId, Stamp>> {
    let backups = source.inventory.backups.iter().filter_map(|backup| backup.whole());
    let backups = backups.map(|manifest| (FileId::Backup(manifest.id), manifest.file_name()));
    let deltas = source.inventory.deltas.iter().zip(modified);
    let mut stamps: BTreeMap<_, _> = deltas
        .map(|(&(id, bytes), modified)| (FileId::Delta(id), Stamp { bytes, modified }))
        .collect();
    for (file, name) in backups {
        match source.store.disk.attributes(&source.store.dir().join(name)) {
            Ok(it) => stamps.insert(file, Stamp { bytes: it.len, modified: it.modified }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
    }
    Ok(stamps)
}

impl Scrub {
    /// Returns the files to read now, and counts them as read: all that were modified, small new ones,
    /// and those whose turn it is if the directory `is_idle`.
    pub(super) fn due(
        &mut self,
        stamps: &BTreeMap<FileId, Stamp>,
        now: Duration,
        is_idle: bool,
    ) -> Vec<FileId> {
        let mut before = self.files.take().map(|files| files.into_iter().peekable());
        let (mut files, mut due) = (Vec::with_capacity(stamps.len()), Vec::new());
        for (file, stamp) in stamps {
            let known = before.as_mut().map(|before| {
                while before.next_if(|(old, ..)| old < file).is_some() {}
                before.next_if(|(old, ..)| old == file)
            });
            let read_at = match known {
                None => None,
                Some(Some((_, old, read_at))) if old == *stamp => read_at,
                Some(known) => {
                    due.extend((known.is_some() || stamp.bytes < SMALL_BYTES).then_some(*file));
                    Some(now)
                }
            };
            files.push((*file, *stamp, read_at));
        }
        if is_idle && self.paused_until.is_none_or(|until| until <= now) {
            let mut routine: Vec<_> = files.iter_mut().rev().collect();
            routine.retain(|(_, _, read_at)| read_at.is_none_or(|at| at + PERIOD <= now));
            routine.sort_by_key(|(_, _, read_at)| *read_at);
            let mut bytes = 0;
            for (file, stamp, read_at) in routine {
                (bytes, *read_at) = (bytes + stamp.bytes, Some(now));
                due.push(*file);
                if bytes >= ROUND_BYTES {
                    break;
                }
            }
            self.paused_until = Some(now + Duration::from_secs(bytes / BYTES_PER_SECOND));
        }
        self.files = Some(files);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupId;

    fn file(revision: i64) -> FileId {
        FileId::Backup(BackupId { epoch: 1, revision, at_s: 0 })
    }

    fn stamp(mebibytes: u64) -> Stamp {
        Stamp { bytes: mebibytes << 20, modified: None }
    }

    #[test]
    fn routine_reads_are_paced_and_modified_files_are_read_at_once() {
        let (mut scrub, start) = (Scrub::default(), Duration::ZERO);
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut stamps = BTreeMap::from([(file(1), stamp(10)), (file(2), stamp(10))]);
        assert_eq!(scrub.due(&stamps, at(0), true), [file(2)]);
        stamps.insert(file(3), stamp(1));
        assert_eq!(scrub.due(&stamps, at(5), true), []);
        stamps.extend([(file(3), stamp(2)), (file(4), stamp(0))]);
        assert_eq!(scrub.due(&stamps, at(6), true), [file(3), file(4)]);
        assert_eq!(scrub.due(&stamps, at(10), true), [file(1)]);
        assert_eq!(scrub.due(&stamps, at(1000), true), []);
        assert_eq!(scrub.due(&stamps, start + PERIOD, true), [file(2)]);
    }
}
