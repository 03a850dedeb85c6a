//! The watch events that are not stored yet. A revision with very many events, such as a mass deletion, is compressed while it arrives
//! and becomes a delta of its own.

use std::{collections::BTreeSet, io};

use wire::{backuppb::Part, leasepb::Lease, mvccpb::Event};

use crate::{
    delta::{Delta, Recording, RecordingError, revision_of},
    packed_delta::{PackedDelta, Packer},
};

/// An incomplete revision is compressed once its decoded events take this much memory.
const LARGE_BYTES: usize = 4 << 20;
/// The largest revision that is recorded. Earlier builds read no delta above 1 GiB.
const REVISION_BYTES_MAX: u64 = 1000 << 20;
/// The same after compression. This limits the recorder's memory.
const PACKED_BYTES_MAX: usize = 256 << 20;

/// Why events cannot be added to a [`Backlog`].
#[derive(Debug, thiserror::Error)]
pub enum BacklogError {
    #[error(transparent)]
    Mismatch(#[from] RecordingError),
    #[error(transparent)]
    TooLarge(#[from] RevisionTooLarge),
    #[error("cannot compress a large revision: {0}")]
    Compress(#[from] io::Error),
}

/// A revision that is too large to record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "revision {0} has more than {plain} MiB of changes, or more than {packed} MiB after compression",
    plain = REVISION_BYTES_MAX >> 20,
    packed = PACKED_BYTES_MAX >> 20
)]
pub struct RevisionTooLarge(i64);

/// A [`Recording`] whose memory is bounded even within one revision.
#[derive(Debug)]
pub struct Backlog {
    /// Complete revisions that precede those in `recording`.
    ready: Vec<PendingDelta>,
    ready_bytes: usize,
    recording: Recording,
    /// The incomplete next revision, if it is large. `recording` is then empty.
    large: Option<Box<LargeRevision>>,
    /// The limits of a revision, before and after compression.
    limits: (u64, usize),
}

/// Complete revisions that become a delta once the TTLs of their leases are known.
#[derive(Debug)]
pub struct PendingDelta(Events);

#[derive(Debug)]
enum Events {
    Decoded(Delta),
    Compressed(Box<LargeRevision>),
}

#[derive(Debug)]
struct LargeRevision {
    packer: Packer,
    /// The times at which its first events arrived. It was written before that.
    part: Part,
    leases: BTreeSet<i64>,
}

impl Backlog {
    #[must_use]
    pub const fn new(recording: Recording) -> Self {
        let limits = (REVISION_BYTES_MAX, PACKED_BYTES_MAX);
        Self { ready: Vec::new(), ready_bytes: 0, recording, large: None, limits }
    }

    /// The last revision that has been received completely.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.recording.revision()
    }

    /// The approximate memory use, without a large revision that is still arriving. At most 4 MiB remain after [`Backlog::take`].
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.ready_bytes + self.recording.bytes()
    }

    /// Records that all writes before `at_ms` have been received.
    pub const fn complete_until(&mut self, at_ms: u64) {
        self.recording.complete_until(at_ms);
    }

    /// Discards an incomplete revision, and returns the revision at which a new watch must start.
    pub fn resume(&mut self) -> i64 {
        self.large = None;
        self.recording.resume()
    }

    /// Adds events that arrived at `at_ms`. `more` means that further events of the last revision may follow.
    ///
    /// # Errors
    /// No further events may be added before [`Backlog::resume`]. The complete revisions can still be taken.
    pub fn add(
        &mut self,
        mut events: Vec<Event>,
        more: bool,
        at_ms: u64,
    ) -> Result<(), BacklogError> {
        if let Some(mut large) = self.large.take() {
            let revision = large.packer.end().revision;
            let count = events.iter().take_while(|it| revision_of(it) == revision).count();
            let later = events.split_off(count);
            large.extend(&events, self.limits)?;
            if more && later.is_empty() {
                self.large = Some(large);
                return Ok(());
            }
            self.recording.skip_to(large.packer.end());
            // The constant stands for the compressor's own memory.
            self.ready_bytes += large.packer.packed_bytes() + LARGE_BYTES;
            self.ready.push(PendingDelta(Events::Compressed(large)));
            events = later;
        }
        self.recording.add(events, more, at_ms)?;
        if self.recording.incomplete_bytes() > LARGE_BYTES {
            self.move_complete();
            let (after, mut part) = self.recording.take_incomplete();
            let events = std::mem::take(&mut part.events);
            let packer = Packer::new(after)?;
            let mut large = Box::new(LargeRevision { packer, part, leases: BTreeSet::new() });
            large.extend(&events, self.limits)?;
            self.large = Some(large);
        }
        Ok(())
    }

    /// Removes and returns all complete revisions, in order.
    pub fn take(&mut self) -> Vec<PendingDelta> {
        self.move_complete();
        self.ready_bytes = 0;
        std::mem::take(&mut self.ready)
    }

    fn move_complete(&mut self) {
        let bytes = self.recording.bytes();
        self.ready.extend(self.recording.take().map(Events::Decoded).map(PendingDelta));
        self.ready_bytes += bytes.saturating_sub(self.recording.bytes());
    }
}

impl LargeRevision {
    fn extend(&mut self, events: &[Event], limits: (u64, usize)) -> Result<(), BacklogError> {
        self.leases.extend(leases_of(events));
        events.iter().try_for_each(|event| self.packer.push(event))?;
        if self.packer.part_bytes() > limits.0 || self.packer.packed_bytes() > limits.1 {
            return Err(RevisionTooLarge(self.packer.end().revision).into());
        }
        Ok(())
    }
}

impl PendingDelta {
    /// The leases that its keys are attached to.
    #[must_use]
    pub fn leases(&self) -> BTreeSet<i64> {
        match &self.0 {
            Events::Decoded(delta) => {
                delta.parts.iter().flat_map(|part| leases_of(&part.events)).collect()
            }
            Events::Compressed(large) => large.leases.clone(),
        }
    }

    /// Builds the delta, with the granted TTL of each lease. Takes about a second for a million events.
    ///
    /// # Errors
    /// The compressor fails.
    pub fn pack(self, epoch: u64, ttl_of: impl Fn(i64) -> i64) -> io::Result<PackedDelta> {
        let with_ttls = |ids: BTreeSet<i64>| -> Vec<Lease> {
            ids.into_iter().map(|id| Lease { id, ttl: ttl_of(id), remaining_ttl: 0 }).collect()
        };
        match self.0 {
            Events::Decoded(mut delta) => {
                for part in &mut delta.parts {
                    part.leases = with_ttls(leases_of(&part.events).collect());
                }
                delta.pack(epoch)
            }
            Events::Compressed(large) => {
                let LargeRevision { mut packer, part, leases } = *large;
                packer.end_part(Part { leases: with_ttls(leases), ..part });
                packer.finish(epoch)
            }
        }
    }
}

/// The lease of each event that has one.
pub fn leases_of(events: &[Event]) -> impl Iterator<Item = i64> {
    events.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)).filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    use wire::mvccpb::{KeyValue, event::EventType};

    use super::*;
    use crate::Position;

    const START: Position = Position { revision: 1, puts: 0 };
    /// Enough events for more than twice [`LARGE_BYTES`].
    const MANY: usize = 40_000;

    /// A put with the revision as its lease, followed by deletions.
    fn revision(mod_revision: i64, count: usize) -> Vec<Event> {
        let event = |number: usize| {
            let (key, is_put) = (format!("/jobs/{number:07}").into(), number == 0);
            let lease = if is_put { mod_revision } else { 0 };
            let kv = Some(KeyValue { key, mod_revision, lease, ..KeyValue::default() });
            let kind = if is_put { EventType::Put } else { EventType::Delete };
            Event { r#type: kind.into(), kv, prev_kv: None }
        };
        (0..count).map(event).collect()
    }

    fn add_fragments(backlog: &mut Backlog, events: &[Event]) -> Result<(), BacklogError> {
        events.chunks(999).try_for_each(|events| backlog.add(events.to_vec(), true, 5000))
    }

    /// Takes the deltas, and reads them with the decoder of earlier builds.
    fn take(backlog: &mut Backlog) -> Vec<Delta> {
        let decode = |pending: PendingDelta| {
            let packed = pending.pack(1, |id| 10 * id).unwrap();
            Delta::decode(packed.id(), &zstd::decode_all(packed.content()).unwrap()).unwrap()
        };
        backlog.take().into_iter().map(decode).collect()
    }

    #[test]
    fn large_revisions_become_deltas_of_their_own_in_an_unbroken_chain() {
        let events =
            [revision(2, 3), revision(3, MANY), revision(4, MANY), revision(5, 1)].concat();
        let mut backlog = Backlog::new(Recording::new(START, 4000));
        for fragment in events.chunks(999) {
            add_fragments(&mut backlog, fragment).unwrap();
            assert!(backlog.recording.bytes() < LARGE_BYTES + 1000);
        }
        backlog.add(Vec::new(), false, 5000).unwrap();
        let deltas = take(&mut backlog);
        assert_eq!((backlog.revision(), backlog.bytes(), deltas.len()), (5, 0, 4));
        assert!(deltas.iter().flat_map(Delta::events).eq(&events));
        let mut position = START;
        for delta in deltas {
            assert_eq!(delta.after, position);
            position = delta.end();
            let lease =
                Lease { id: position.revision, ttl: 10 * position.revision, remaining_ttl: 0 };
            let parts: Vec<_> =
                delta.parts.into_iter().map(|it| (it.since_ms, it.at_ms, it.leases)).collect();
            assert_eq!(parts, [(4000, 5000, vec![lease])]);
        }
    }

    #[test]
    fn a_large_revision_is_recorded_once_when_watches_break_during_and_after_it() {
        let events = [revision(2, 1), revision(3, MANY), revision(4, 1)].concat();
        let mut backlog = Backlog::new(Recording::new(START, 0));
        add_fragments(&mut backlog, &events[..MANY]).unwrap();
        let mut deltas = take(&mut backlog);
        assert_eq!((deltas.len(), backlog.resume()), (1, 2));
        add_fragments(&mut backlog, &events[..=MANY]).unwrap();
        backlog.add(Vec::new(), false, 5000).unwrap();
        assert_eq!(backlog.resume(), 3);
        add_fragments(&mut backlog, &events[1..]).unwrap();
        backlog.add(Vec::new(), false, 5000).unwrap();
        deltas.extend(take(&mut backlog));
        assert!(deltas.iter().flat_map(Delta::events).eq(&events));
    }

    #[test]
    fn a_revision_above_either_limit_is_refused_and_earlier_ones_are_kept() {
        for limits in [(700_000, usize::MAX), (u64::MAX, 1000)] {
            let mut backlog = Backlog { limits, ..Backlog::new(Recording::new(START, 0)) };
            let added = add_fragments(&mut backlog, &[revision(2, 1), revision(3, MANY)].concat());
            assert!(matches!(added, Err(BacklogError::TooLarge(RevisionTooLarge(3)))), "{added:?}");
            assert_eq!((backlog.revision(), take(&mut backlog).len()), (2, 1));
        }
    }
}
