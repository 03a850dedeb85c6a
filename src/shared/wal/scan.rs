//! Summarizes a stopped node's log without modifying it.

use std::path::Path;

use disk::Disk;
use wire::{
    raftpb::{self, EntryType},
    walpb,
};

use crate::{
    error::WalError,
    name,
    open::decode_metadata,
    read::{self, LogEnd, Record, Source, Tail},
};

/// A summary of a log's content.
#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    /// The member and cluster that wrote the log.
    pub metadata: walpb::Metadata,
    /// The last hard state.
    pub hard_state: raftpb::HardState,
    /// Index of the first entry that is still in the log; 0 if there is none.
    pub first_index: u64,
    /// The index of the last entry, or of a later snapshot marker.
    pub last_index: u64,
    /// The term at `last_index`.
    pub last_term: u64,
    /// All snapshot markers in order, including those above the commit index.
    pub marks: Vec<walpb::Snapshot>,
    /// Configuration changes that no later entry replaced; committed ones are those up to the
    /// commit index.
    pub conf_changes: Vec<ConfChangeRecord>,
    /// The number of segments.
    pub segments: usize,
    /// Whether the tail is torn, which opening the log would repair.
    pub torn: bool,
}

/// A configuration change in the log.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfChangeRecord {
    pub term: u64,
    pub index: u64,
    /// The entry. Its type determines how the payload is encoded.
    pub entry: raftpb::Entry,
}

/// Reads all segments of a log and summarizes them, ignoring a torn tail. Takes no lock, so the log
/// must not be written concurrently.
///
/// # Errors
/// As `Wal::open`.
pub fn scan(disk: &dyn Disk, dir: &Path) -> Result<Summary, WalError> {
    scan_last(disk, dir, usize::MAX)
}

/// Like [`scan`] for the last two segments, which suffice for the hard state and the last entry.
///
/// # Errors
/// As [`scan`].
pub fn scan_end(disk: &dyn Disk, dir: &Path) -> Result<Summary, WalError> {
    scan_last(disk, dir, 2)
}

fn scan_last(disk: &dyn Disk, dir: &Path, count: usize) -> Result<Summary, WalError> {
    let mut sums = Sums::default();
    let (end, segments) = read_last(disk, dir, count, &mut |record| sums.take(record))?;
    Ok(Summary {
        metadata: decode_metadata(&end, dir)?,
        hard_state: sums.hard_state,
        first_index: sums.first_index,
        last_index: sums.last_index,
        last_term: sums.last_term,
        marks: sums.marks,
        conf_changes: sums.conf_changes,
        segments,
        torn: end.tail == Tail::Torn,
    })
}

/// Returns the snapshot markers that a start may use: those up to the last commit index, oldest
/// first. Later ones were written just before a crash.
///
/// # Errors
/// As `Wal::open`.
pub fn snapshot_marks(disk: &dyn Disk, dir: &Path) -> Result<Vec<walpb::Snapshot>, WalError> {
    let Summary { mut marks, hard_state, .. } = scan(disk, dir)?;
    marks.retain(|mark| mark.index <= hard_state.commit);
    Ok(marks)
}

fn read_last(
    disk: &dyn Disk,
    dir: &Path,
    count: usize,
    visit: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<(LogEnd, usize), WalError> {
    let names = name::list(disk, dir)?;
    name::check_consecutive(dir, &names)?;
    // It is unknown whether the writer synced, so do not infer lost records from their order.
    let segments = &names[names.len().saturating_sub(count)..];
    let end = read::read(Source { disk, dir, segments, synced: false }, visit)?;
    Ok((end, names.len()))
}

/// Accumulates the summary of a sequence of records.
#[derive(Debug, Default)]
pub(crate) struct Sums {
    pub(crate) hard_state: raftpb::HardState,
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    pub(crate) last_term: u64,
    pub(crate) marks: Vec<walpb::Snapshot>,
    pub(crate) conf_changes: Vec<ConfChangeRecord>,
}

impl Sums {
    pub(crate) fn take(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::State(state) => self.hard_state = state,
            Record::Mark(mark) => self.take_mark(mark),
            Record::Entry(entry) => self.take_entry(entry),
        }
        Ok(())
    }

    fn take_mark(&mut self, mark: walpb::Snapshot) {
        // A marker with a higher term is a leader's snapshot, which replaced all entries.
        if mark.index > self.last_index || mark.term > self.last_term {
            (self.last_index, self.last_term) = (mark.index, mark.term);
            self.conf_changes.retain(|change| change.index <= mark.index);
        }
        self.marks.push(mark);
    }

    fn take_entry(&mut self, entry: raftpb::Entry) {
        if self.first_index == 0 {
            self.first_index = entry.index;
        }
        self.first_index = self.first_index.min(entry.index);
        (self.last_index, self.last_term) = (entry.index, entry.term);
        self.conf_changes.retain(|change| change.index < entry.index);
        if entry.r#type() != EntryType::EntryNormal {
            self.conf_changes.push(ConfChangeRecord {
                term: entry.term,
                index: entry.index,
                entry,
            });
        }
    }
}
