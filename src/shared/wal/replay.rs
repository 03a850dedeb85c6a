//! Reconstructs the raft state from a log at startup.

use wire::{raftpb, walpb};

use crate::{
    error::{WalError, mark_not_found},
    open::decode_metadata,
    read::{LogEnd, Record, Source, Tail},
};

/// The content of a log after a snapshot marker.
#[derive(Debug, Clone, PartialEq)]
pub struct Replay {
    /// The member and cluster that wrote the log.
    pub metadata: walpb::Metadata,
    /// The last hard state written.
    pub hard_state: raftpb::HardState,
    /// The consecutive entries after the marker. Those above the commit index may still be
    /// replaced.
    pub entries: Vec<raftpb::Entry>,
    /// Whether the tail was torn. [`crate::Wal::open`] truncates it and keeps a `.broken` copy;
    /// read-only callers skip it.
    pub repaired: bool,
}

/// Collects a [`Replay`] from records.
#[derive(Debug)]
pub(crate) struct Collector<'a> {
    from: &'a walpb::Snapshot,
    mark_found: bool,
    hard_state: raftpb::HardState,
    entries: Vec<raftpb::Entry>,
    /// The index of the last entry, or of a later snapshot marker.
    pub(crate) last_index: u64,
}

impl<'a> Collector<'a> {
    pub(crate) fn new(from: &'a walpb::Snapshot) -> Self {
        Self {
            from,
            mark_found: false,
            hard_state: raftpb::HardState::default(),
            entries: Vec::new(),
            last_index: 0,
        }
    }

    /// Adds the next record. Fails if it cannot follow the previous ones.
    pub(crate) fn take(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Entry(entry) => self.take_entry(entry),
            Record::State(state) => {
                self.hard_state = state;
                Ok(())
            }
            Record::Mark(mark) => self.take_mark(&mark),
        }
    }

    /// Returns the result once the whole log has been read.
    pub(crate) fn finish(self, source: Source<'_>, end: &LogEnd) -> Result<Replay, WalError> {
        if !self.mark_found {
            return Err(mark_not_found(source.dir, self.from));
        }
        let last = source.segments.last().map(|name| source.dir.join(name.to_string()));
        Ok(Replay {
            metadata: decode_metadata(end, &last.unwrap_or_default())?,
            hard_state: self.hard_state,
            entries: self.entries,
            repaired: end.tail == Tail::Torn,
        })
    }

    fn take_entry(&mut self, entry: raftpb::Entry) -> Result<(), String> {
        self.last_index = entry.index;
        let Some(position) = entry.index.checked_sub(self.from.index + 1) else {
            // An entry before the snapshot replaces all later ones. etcd only skips it, and so
            // revives entries that were replaced before the snapshot.
            self.entries.clear();
            return Ok(());
        };
        match usize::try_from(position) {
            // An entry replaces the older one at its index and all later ones.
            Ok(position) if position <= self.entries.len() => {
                self.entries.truncate(position);
                self.entries.push(entry);
                Ok(())
            }
            _ => Err(format!(
                "entry {} cannot follow entry {}",
                entry.index,
                self.entries.last().map_or(self.from.index, |last| last.index)
            )),
        }
    }

    fn take_mark(&mut self, mark: &walpb::Snapshot) -> Result<(), String> {
        self.last_index = self.last_index.max(mark.index);
        if mark.index == self.from.index {
            if mark.term != self.from.term {
                return Err(format!(
                    "the snapshot at index {} has term {} in the WAL, but term {} in its file",
                    mark.index, mark.term, self.from.term
                ));
            }
            self.mark_found = true;
            // Terms never decrease along a log, so entries of lower terms were discarded when the
            // leader's snapshot was installed.
            if let Some(stale) = self.entries.iter().position(|entry| entry.term < mark.term) {
                self.entries.truncate(stale);
            }
        }
        Ok(())
    }
}
