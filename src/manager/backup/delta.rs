//! The delta format, and the buffer that collects watch events into deltas.
//!
//! A delta holds all changes in a range of revisions. Together with the preceding backup, it
//! determines the key space at each of those revisions.

use std::{fmt, str::FromStr};

use prost::Message;
use serde::{Deserialize, Serialize};
use wire::{
    backuppb::Part,
    mvccpb::{Event, KeyValue, event::EventType},
};

use crate::{id::BackupId, keyring::ENCRYPTED};

/// In a file name, separates the last revision from the revision before the first.
const AFTER: &str = ".after-";
const ENDING: &str = ".delta.zst";
/// The field number of `parts` in `backuppb::Delta`.
pub(crate) const PARTS_FIELD: u32 = 2;
/// The last second of the year 9999, the latest time that a name can hold.
pub(crate) const AT_MS_MAX: u64 = 253_402_300_799_000;

/// The file name of a delta, such as `20261223T031510Z-e1-r12345.after-12300.delta.zst`. Names are
/// ordered by their end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeltaId {
    /// The last revision, and the time by which it was written.
    pub end: BackupId,
    /// The revision before its first.
    pub after: i64,
    /// Whether the name ends with `.age`.
    pub is_encrypted: bool,
}

impl DeltaId {
    /// Whether it ends at or before this state. Times are ignored.
    #[must_use]
    pub fn ends_by(&self, state: Option<BackupId>) -> bool {
        state.is_some_and(|it| (self.end.epoch, self.end.revision) <= (it.epoch, it.revision))
    }

    /// Whether the delta contains this revision.
    #[must_use]
    pub const fn contains(&self, epoch: u64, revision: i64) -> bool {
        self.end.epoch == epoch && self.after < revision && revision <= self.end.revision
    }

    /// Whether the two have a revision in common.
    pub(crate) const fn overlaps(&self, other: &Self) -> bool {
        self.end.epoch == other.end.epoch
            && self.after < other.end.revision
            && other.after < self.end.revision
    }
}

impl fmt::Display for DeltaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = if self.is_encrypted { ENCRYPTED } else { "" };
        write!(f, "{}{AFTER}{}{ENDING}{age}", self.end, self.after)
    }
}

impl FromStr for DeltaId {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        let is_encrypted = name.ends_with(ENCRYPTED);
        let name = name.strip_suffix(ENCRYPTED).unwrap_or(name);
        let (end, after) =
            name.strip_suffix(ENDING).and_then(|it| it.split_once(AFTER)).ok_or(())?;
        let id = Self {
            end: end.parse().map_err(drop)?,
            after: after.parse().map_err(drop)?,
            is_encrypted,
        };
        if id.after < id.end.revision { Ok(id) } else { Err(()) }
    }
}

/// A revision and a checksum of its puts. The checksum distinguishes two histories of the same
/// length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub revision: i64,
    /// CRC-32C of the puts at this revision. Deletions are excluded, because compaction removes
    /// them.
    pub puts: u32,
}

impl Position {
    /// Advances over the next row. `put` is its value, or `None` for a deletion.
    pub(crate) fn see(&mut self, revision: i64, put: Option<&[u8]>) {
        let before = if revision == self.revision { self.puts } else { 0 };
        let puts = put.map_or(before, |put| crc32c::crc32c_append(before, put));
        *self = Self { revision, puts };
    }
}

/// All changes in a range of revisions.
#[derive(Debug, Clone, PartialEq)]
pub struct Delta {
    /// The position that the delta continues from.
    pub after: Position,
    /// The events, grouped by the second in which they arrived. There is at least one.
    pub parts: Vec<Part>,
}

pub(crate) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

pub(crate) fn is_deletion(event: &Event) -> bool {
    event.r#type() == EventType::Delete
}

/// The database row of an event: whether it is a deletion, and its value.
pub(crate) fn row_of(event: &Event) -> (bool, Vec<u8>) {
    let kv = event.kv.clone().unwrap_or_default();
    if is_deletion(event) {
        return (true, KeyValue { key: kv.key, ..KeyValue::default() }.encode_to_vec());
    }
    (false, kv.encode_to_vec())
}

/// Advances a position over the next event.
pub(crate) fn see(position: &mut Position, event: &Event) {
    let put = (!is_deletion(event)).then(|| row_of(event).1);
    position.see(revision_of(event), put.as_deref());
}

impl Delta {
    /// All events, in order.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.parts.iter().flat_map(|part| &part.events)
    }

    /// The position after the last event.
    #[must_use]
    pub fn end(&self) -> Position {
        end(self.after, &self.parts)
    }

    /// The approximate uncompressed size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let bytes = self.parts.iter().map(Message::encoded_len).sum::<usize>();
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// The file name, without the encryption suffix.
    #[must_use]
    pub fn id(&self, epoch: u64) -> DeltaId {
        let at_ms = self.parts.last().map_or(0, |part| part.at_ms);
        let (revision, at_s) = (self.end().revision, at_ms.div_ceil(1000));
        DeltaId {
            end: BackupId { epoch, revision, at_s },
            after: self.after.revision,
            is_encrypted: false,
        }
    }
}

/// The position after the events in `parts`.
fn end(after: Position, parts: &[Part]) -> Position {
    let events = || parts.iter().flat_map(|part| &part.events);
    let revision = events().next_back().map_or(after.revision, revision_of);
    let mut end = after;
    events().filter(|event| revision_of(event) == revision).for_each(|event| see(&mut end, event));
    end
}

/// Approximate memory use of an event. For small events the struct is much larger than the content.
fn memory_of(event: &Event) -> usize {
    size_of::<Event>() + event.encoded_len()
}

/// Why watch events do not continue a [`Recording`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    #[error("the cluster's revision {0} differs from the recorded one")]
    DifferentHistory(i64),
    #[error("the watch sent revision {revision} after revision {last}")]
    OutOfOrder { last: i64, revision: i64 },
}

/// Buffers the watch events received since the last delta. A new watch starts at the last recorded
/// revision, so that a different history is detected.
#[derive(Debug)]
pub struct Recording {
    /// The position that the next delta continues from.
    after: Position,
    /// The last revision whose events have all been received.
    complete: i64,
    parts: Vec<Part>,
    bytes: usize,
    /// The share of `bytes` that the last revision takes.
    last_bytes: usize,
    /// All writes before this time have been received.
    complete_ms: u64,
    /// The recorded position at which the current watch starts, and the same revision as the watch
    /// reports it. The two must match.
    started: Position,
    watched: Option<Position>,
    /// Whether the checksum in `after` is known. If not, it is taken from the watch.
    is_anchored: bool,
}

impl Recording {
    /// Starts recording after a known position. All writes before `complete_ms` are included in
    /// that position.
    #[must_use]
    pub fn new(after: Position, complete_ms: u64) -> Self {
        let (parts, complete) = (Vec::new(), after.revision);
        Self {
            after,
            complete,
            parts,
            bytes: 0,
            last_bytes: 0,
            complete_ms,
            started: after,
            watched: None,
            is_anchored: true,
        }
    }

    /// Starts after a revision that no backup or delta holds yet. The deltas become usable with the next backup.
    #[must_use]
    pub fn unanchored(revision: i64, complete_ms: u64) -> Self {
        Self { is_anchored: false, ..Self::new(Position { revision, puts: 0 }, complete_ms) }
    }

    /// The last revision that has been received completely.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.complete
    }

    /// The approximate memory use.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that all writes before `at_ms` have been received.
    pub const fn complete_until(&mut self, at_ms: u64) {
        self.complete_ms = at_ms;
    }

    /// Prepares for a new watch, and returns the revision at which it must start.
    pub fn resume(&mut self) -> i64 {
        self.split_off();
        self.started = end(self.after, &self.parts);
        let revision = self.started.revision;
        self.watched = Some(Position { revision, puts: 0 });
        revision
    }

    /// Adds events that arrived at `at_ms`. `more` means that further events of the last revision
    /// follow.
    ///
    /// # Errors
    /// The events do not continue the recorded history.
    pub fn add(
        &mut self,
        events: Vec<Event>,
        more: bool,
        at_ms: u64,
    ) -> Result<(), RecordingError> {
        for event in events {
            let revision = revision_of(&event);
            if revision <= self.started.revision {
                if let Some(watched) =
                    self.watched.as_mut().filter(|watched| revision == watched.revision)
                {
                    see(watched, &event);
                }
                continue;
            }
            if let Some(watched) = self.watched.filter(|_| !self.is_anchored) {
                (self.after, self.started, self.is_anchored) = (watched, watched, true);
            }
            if let Some(watched) = self.watched.take().filter(|watched| *watched != self.started) {
                return Err(RecordingError::DifferentHistory(watched.revision));
            }
            let last = self.last();
            if revision != last && revision != last + 1 {
                return Err(RecordingError::OutOfOrder { last, revision });
            }
            let bytes = memory_of(&event);
            self.bytes += bytes;
            self.last_bytes = if revision == last { self.last_bytes + bytes } else { bytes };
            self.put(event, revision == last, at_ms);
        }
        self.complete = if more { self.complete.max(self.last() - 1) } else { self.last() };
        Ok(())
    }

    /// The approximate memory use of an incomplete last revision.
    pub(crate) fn incomplete_bytes(&self) -> usize {
        if self.last() > self.complete { self.last_bytes } else { 0 }
    }

    /// Removes the incomplete last revision, and returns it with the position that it follows. Call [`Recording::take`] first.
    pub(crate) fn take_incomplete(&mut self) -> (Position, Part) {
        self.bytes = 0;
        (self.after, self.split_off().pop().unwrap_or_default())
    }

    /// Continues after a revision from [`Recording::take_incomplete`] that the caller has completed.
    pub(crate) const fn skip_to(&mut self, end: Position) {
        self.after = end;
        self.complete = end.revision;
    }

    fn last(&self) -> i64 {
        let last = self.parts.last().and_then(|part| part.events.last());
        last.map_or(self.after.revision, revision_of)
    }

    /// Appends an event. All events of a revision go into the same part.
    fn put(&mut self, event: Event, is_same: bool, at_ms: u64) {
        match self.parts.last_mut() {
            Some(part) if is_same || part.at_ms / 1000 == at_ms / 1000 => {
                part.at_ms = part.at_ms.max(at_ms);
                part.events.push(event);
            }
            _ => {
                let since_ms = self.complete_ms;
                self.parts.push(Part { at_ms, since_ms, events: vec![event], leases: Vec::new() });
            }
        }
    }

    /// Removes and returns the events of an incomplete last revision.
    fn split_off(&mut self) -> Vec<Part> {
        let Some(part) = self.parts.last_mut() else { return Vec::new() };
        let split = part.events.partition_point(|event| revision_of(event) <= self.complete);
        let Part { at_ms, since_ms, .. } = *part;
        let rest =
            Part { at_ms, since_ms, events: part.events.split_off(split), leases: Vec::new() };
        self.parts.retain(|part| !part.events.is_empty());
        if rest.events.is_empty() { Vec::new() } else { vec![rest] }
    }

    /// Removes all complete revisions and returns them as a delta, if there are any.
    pub fn take(&mut self) -> Option<Delta> {
        let rest = self.split_off();
        let parts = std::mem::replace(&mut self.parts, rest);
        self.bytes = self.parts.iter().flat_map(|part| &part.events).map(memory_of).sum();
        if parts.is_empty() {
            return None;
        }
        let delta = Delta { after: self.after, parts };
        self.after = delta.end();
        Some(delta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(mod_revision: i64) -> Event {
        let kv = KeyValue { key: "key".into(), mod_revision, ..KeyValue::default() };
        Event { kv: Some(kv), ..Event::default() }
    }

    #[test]
    fn an_unanchored_recording_takes_its_checksum_from_the_watch() {
        let mut expected = Position { revision: 7, puts: 0 };
        see(&mut expected, &put(7));
        let mut recording = Recording::unanchored(7, 0);
        // The first watch breaks before anything new arrives.
        for events in [vec![put(7)], vec![put(7), put(8)]] {
            assert_eq!(recording.resume(), 7);
            recording.add(events, false, 1).unwrap();
        }
        let delta = recording.take().unwrap();
        assert_eq!((delta.after, delta.end().revision), (expected, 8));

        // From then on, a different history is detected.
        assert_eq!(recording.resume(), 8);
        assert_eq!(recording.add(vec![put(9)], false, 2), Err(RecordingError::DifferentHistory(8)));
    }
}
