//! Diagnoses a log for operators and the manager. Unlike [`crate::scan()`], it also reports the
//! content before any damage.

use std::path::{Path, PathBuf};

use disk::{Disk, DiskLock};
use wire::{raftpb, walpb};

use crate::{
    ConfChangeRecord, WalError,
    error::io_error,
    frames::Frames,
    identity::identity,
    name::{self, SegmentName},
    open::decode_metadata,
    read::{self, LogEnd, Progress, Record, Source, Tail},
    scan::Sums,
    segments,
};

/// The condition of one part of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Judgement {
    /// Every check passed.
    Intact,
    /// The part does not exist.
    Absent,
    /// The last write is incomplete. A start truncates it, which loses no acknowledged data.
    Torn {
        /// The segment.
        path: PathBuf,
        /// The byte offset at which the segment would be truncated.
        offset: u64,
        /// The bytes from there to the last non-zero byte.
        cut_bytes: u64,
    },
    /// Damage that no crash explains.
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The byte offset of the damage, if known.
        offset: Option<u64>,
        what: String,
    },
    /// The part could not be read, so its condition is unknown.
    Unreadable {
        /// The I/O error, with its path.
        what: String,
    },
}

/// The result of reading one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    pub path: PathBuf,
    /// The segment's sequence number.
    pub sequence: u64,
    /// All entries of the segments before have lower indices.
    pub first_index: u64,
    /// The file's length; `None` if reading stopped before this segment.
    pub bytes: Option<u64>,
    /// The offset at which the last valid record ends.
    pub used_bytes: u64,
    /// The number of valid records.
    pub records: u64,
    /// The chain's CRC after the last valid record.
    pub crc: u32,
}

/// The diagnosis of a log. If it is damaged, the fields describe the part before the damage.
#[derive(Debug, Clone, PartialEq)]
pub struct Examination {
    pub judgement: Judgement,
    /// The member and cluster that wrote the log.
    pub metadata: Option<walpb::Metadata>,
    /// The last hard state.
    pub hard_state: Option<raftpb::HardState>,
    /// Index of the first entry; 0 if there is none.
    pub first_index: u64,
    /// The index of the last entry, or of a later snapshot marker.
    pub last_index: u64,
    /// The term at `last_index`.
    pub last_term: u64,
    /// All snapshot markers, in order.
    pub marks: Vec<walpb::Snapshot>,
    /// Configuration changes that no later entry replaced.
    pub conf_changes: Vec<ConfChangeRecord>,
    /// All segments, in order.
    pub segments: Vec<SegmentReport>,
}

/// Reads a whole log without modifying it. The caller must hold [`lock_shared`] or know that there
/// is no writer. Detects lost records on the assumption that the writer synced.
#[must_use]
pub fn examine(disk: &dyn Disk, dir: &Path) -> Examination {
    let mut found = Examination {
        judgement: Judgement::Absent,
        metadata: None,
        hard_state: None,
        first_index: 0,
        last_index: 0,
        last_term: 0,
        marks: Vec::new(),
        conf_changes: Vec::new(),
        segments: Vec::new(),
    };
    let names = match name::list(disk, dir) {
        Ok(names) => names,
        Err(WalError::Missing { .. }) => return found,
        Err(error) => {
            found.judgement = classify(&error);
            return found;
        }
    };
    found.metadata = identity(disk, dir).ok();
    let mut sums = Checked::default();
    let mut progress = Vec::new();
    let source = Source { disk, dir, segments: &names, synced: true };
    let outcome = name::check_consecutive(dir, &names)
        .and_then(|()| read::read_noting(source, &mut progress, &mut |record| sums.take(record)));
    let last = names.last().map_or_default(|name| dir.join(name.to_string()));
    found.segments = segment_reports(dir, &names, &progress);
    found.judgement = match outcome {
        Err(error) => classify(&error),
        Ok(end) => match decode_metadata(&end, &last) {
            Ok(metadata) => {
                found.metadata = Some(metadata);
                classify_end(disk, &last, &end)
            }
            Err(error) => classify(&error),
        },
    };
    let Checked { sums, states } = sums;
    if found.judgement == Judgement::Intact && sums.hard_state.commit > sums.last_index {
        let (commit, end) = (sums.hard_state.commit, sums.last_index);
        let what = format!("entry {commit} is committed, but the log ends at entry {end}");
        found.judgement = Judgement::Corrupt { path: last, offset: None, what };
    }
    found.hard_state = (states > 0).then_some(sums.hard_state);
    found.first_index = sums.first_index;
    (found.last_index, found.last_term) = (sums.last_index, sums.last_term);
    (found.marks, found.conf_changes) = (sums.marks, sums.conf_changes);
    found
}

/// Takes shared locks on all segments, which exclude a writer but not other readers.
///
/// # Errors
/// [`WalError::Locked`] if a member is running, or an I/O error.
pub fn lock_shared(disk: &dyn Disk, dir: &Path) -> Result<Vec<Box<dyn DiskLock>>, WalError> {
    let names = match name::list(disk, dir) {
        Err(WalError::Missing { .. }) => return Ok(Vec::new()),
        names => names?,
    };
    names.iter().map(|name| segments::lock_shared(disk, &dir.join(name.to_string()))).collect()
}

/// Wraps `Sums` with a check that entries are consecutive.
#[derive(Debug, Default)]
struct Checked {
    sums: Sums,
    states: u64,
}

impl Checked {
    fn take(&mut self, record: Record) -> Result<(), String> {
        let last = self.sums.last_index;
        match &record {
            Record::Entry(entry) if self.sums.first_index > 0 && entry.index > last + 1 => {
                return Err(format!("entry {} cannot follow entry {last}", entry.index));
            }
            Record::State(_) => self.states += 1,
            Record::Entry(_) | Record::Mark(_) => {}
        }
        self.sums.take(record)
    }
}

fn segment_reports(dir: &Path, names: &[SegmentName], progress: &[Progress]) -> Vec<SegmentReport> {
    let report = |(position, name): (usize, &SegmentName)| {
        let read = progress.get(position);
        SegmentReport {
            path: dir.join(name.to_string()),
            sequence: name.sequence,
            first_index: name.first_index,
            bytes: read.map(|read| read.bytes),
            used_bytes: read.map_or(0, |read| read.used_bytes),
            records: read.map_or(0, |read| read.records),
            crc: read.map_or(0, |read| read.crc),
        }
    };
    names.iter().enumerate().map(report).collect()
}

fn classify_end(disk: &dyn Disk, path: &Path, end: &LogEnd) -> Judgement {
    if end.tail == Tail::Zero {
        return Judgement::Intact;
    }
    let cut = Frames::open(disk, path).and_then(|mut frames| {
        frames.nonzero_bytes_from(end.offset).map_err(io_error("read", path))
    });
    match cut {
        Ok(cut_bytes) => Judgement::Torn { path: path.to_owned(), offset: end.offset, cut_bytes },
        Err(error) => classify(&error),
    }
}

fn classify(error: &WalError) -> Judgement {
    match error {
        WalError::Corrupt { path, offset, what } => {
            Judgement::Corrupt { path: path.clone(), offset: Some(*offset), what: what.clone() }
        }
        error => Judgement::Unreadable { what: base::ErrorChain(error).to_string() },
    }
}
