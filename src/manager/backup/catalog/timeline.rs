//! Finds the revision that was current at a given time.
//!
//! Each host stamps revisions with its own clock, as an interval in which the write must have happened. Every source therefore gives a
//! lower and an upper bound for the revision at that time. The result satisfies all upper bounds, so no clock considers it too late.

use std::{collections::BTreeSet, path::PathBuf};

use super::{Catalog, FileId};
use crate::{delta::DeltaId, delta_stream::TimeSpan, id::BackupId};

/// Writes are timed to about a second. A longer interval than this means that no recorder was running.
const PRECISION_MS: u64 = 5000;
/// Stamps that contradict each other by more than this come from clocks that disagree.
const CLOCK_TOLERANCE_MS: u64 = 2000;
/// The name of a backup gives its time rounded down to a second.
const NAME_PRECISION_MS: u64 = 1000;

/// The state at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The last state that is known to have been written by then. It may not be restorable.
    pub state: BackupId,
    /// Whether later revisions may also have been written by then.
    pub certainty: Certainty,
    /// The number of hosts whose deltas confirm it. Object stores only hold copies, and do not count.
    pub clocks: usize,
}

/// Whether later revisions were also written by the requested time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Certainty {
    /// No later revision had been written.
    Exact,
    /// These revisions were written within seconds of it, before or after.
    Close(TimeSpan),
    /// Nothing later is recorded.
    LastRecorded,
    /// The state is the last of its epoch. The next epoch may have started before the requested
    /// time.
    LastOfEpoch,
    /// No deltas were kept for this period; the state is that of the last earlier backup.
    LastBackup,
}

/// Why the state at a time is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The time precedes all files.
    #[error("no backup had been taken by that time")]
    TooEarly,
    /// The time may be inside a gap after this state.
    #[error("no readable delta records the changes after revision {}", .0.revision)]
    Gap(BackupId),
    /// The revisions after this state were recorded late.
    #[error("{1}, and their individual times are not recorded")]
    Untimed(BackupId, TimeSpan),
    /// The hosts' clocks give different results.
    #[error("the clocks that timed the deltas disagree")]
    Clocks(Vec<ClockReading>),
}

/// The state at the requested time according to one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockReading {
    /// The directory or URL.
    pub location: PathBuf,
    pub state: BackupId,
}

/// A limit on the revision at the requested time, and the stamp that it follows from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bound {
    epoch: u64,
    revision: i64,
    stamp_ms: u64,
}

impl Bound {
    const fn position(self) -> (u64, i64) {
        (self.epoch, self.revision)
    }

    const fn state(self) -> BackupId {
        BackupId { epoch: self.epoch, revision: self.revision, at_s: self.stamp_ms.div_ceil(1000) }
    }

    const fn of_name(state: BackupId) -> Self {
        Self { epoch: state.epoch, revision: state.revision, stamp_ms: state.at_s * 1000 }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Bounds {
    /// This revision had been written.
    lower: Option<Bound>,
    /// The revision after this one had not.
    upper: Option<Bound>,
}

impl Catalog {
    /// Finds the state at a Unix time in milliseconds.
    pub fn state_at(&self, at_ms: u64) -> Result<Moment, TimeError> {
        let all: Vec<Bounds> = (0..self.sources.len()).map(|it| self.bounds(it, at_ms)).collect();
        let uppers = || all.iter().filter_map(|bounds| bounds.upper);
        let lowers = || all.iter().filter_map(|bounds| bounds.lower);
        let contradicts = |lower: Bound, upper: Bound| {
            lower.position() > upper.position()
                && upper.stamp_ms > lower.stamp_ms + CLOCK_TOLERANCE_MS
        };
        if lowers().any(|lower| uppers().any(|upper| contradicts(lower, upper))) {
            return Err(TimeError::Clocks(self.readings(&all)));
        }
        let upper = uppers().min();
        let is_allowed = |it: &Bound| upper.is_none_or(|upper| it.position() <= upper.position());
        let backups = || self.listed_backups().map(|it| Bound::of_name(it.id)).filter(is_allowed);
        let lower = lowers().max().map(|lower| match upper {
            Some(upper) if !is_allowed(&lower) => Bound { stamp_ms: at_ms, ..upper },
            _ => lower,
        });
        let earlier = backups().filter(|it| it.stamp_ms + NAME_PRECISION_MS <= at_ms).max();
        // A backup of the requested second counts only if nothing times its revision better.
        let same_second = backups()
            .filter(|it| it.stamp_ms <= at_ms)
            .max()
            .filter(|backup| self.deltas_with(backup.epoch, backup.revision).is_empty());
        let found =
            [same_second, earlier, lower].into_iter().flatten().max_by_key(|it| it.position());
        let found = found.ok_or(TimeError::TooEarly)?;
        let is_exact = upper.is_some_and(|upper| upper.position() == found.position())
            || backups().any(|it| it.position() == found.position() && it.stamp_ms >= at_ms);
        let state = found.state();
        let certainty = if is_exact { Certainty::Exact } else { self.certainty(state)? };
        Ok(Moment { state, certainty, clocks: self.clocks(&all, found) })
    }

    /// When a revision was written: the narrowest interval that the readable deltas give.
    #[must_use]
    pub fn write_time(&self, epoch: u64, revision: i64) -> Option<TimeSpan> {
        let mut spans = Vec::new();
        for (index, id) in self.deltas_with(epoch, revision) {
            if spans.is_empty() || !self.is_spared(index) {
                spans.extend(self.spans(index, id));
            }
        }
        spans.into_iter().filter(|span| (span.first..=span.last).contains(&revision)).reduce(
            |one, other| TimeSpan {
                first: one.first.max(other.first),
                last: one.last.min(other.last),
                since_ms: one.since_ms.max(other.since_ms),
                at_ms: one.at_ms.min(other.at_ms),
            },
        )
    }

    fn certainty(&self, state: BackupId) -> Result<Certainty, TimeError> {
        let BackupId { epoch, revision, .. } = state;
        if let Some(next) = self.write_time(epoch, revision + 1) {
            let next = TimeSpan { first: revision + 1, ..next };
            return if next.at_ms <= next.since_ms + PRECISION_MS {
                Ok(Certainty::Close(next))
            } else {
                Err(TimeError::Untimed(state, next))
            };
        }
        let is_later = |it: &BackupId| it.epoch == epoch && it.revision > revision;
        if !self.recorded_states().any(|it| is_later(&it)) {
            let is_last = self.recorded_states().all(|it| it.epoch <= epoch);
            return Ok(if is_last { Certainty::LastRecorded } else { Certainty::LastOfEpoch });
        }
        // Deltas are pruned oldest first, so any delta before the next backup shows that some are missing.
        let next_backup = self.listed_backups().map(|it| it.id).filter(is_later).min();
        let has_deltas = |next: BackupId| {
            self.listed_deltas().any(|it| it.end.epoch == epoch && it.end.revision < next.revision)
        };
        if next_backup.is_none_or(has_deltas) {
            return Err(TimeError::Gap(state));
        }
        Ok(Certainty::LastBackup)
    }

    fn bounds(&self, index: usize, at_ms: u64) -> Bounds {
        loop {
            let listed = || self.findings.lock().deltas[index].keys().copied().collect::<Vec<_>>();
            let deltas = listed();
            let (earlier, later): (Vec<DeltaId>, Vec<DeltaId>) =
                deltas.iter().partition(|id| id.end.at_s * 1000 <= at_ms);
            let lower = earlier.last().map(|id| Bound::of_name(id.end));
            let mut bounds = Bounds { lower, upper: None };
            for id in later {
                let epoch = id.end.epoch;
                for span in self.spans(index, id) {
                    if span.at_ms <= at_ms {
                        let lower = Bound { epoch, revision: span.last, stamp_ms: span.at_ms };
                        bounds.lower = bounds.lower.max(Some(lower));
                    }
                    if span.since_ms > at_ms && bounds.upper.is_none() {
                        let (revision, stamp_ms) = (span.first - 1, span.since_ms);
                        bounds.upper = Some(Bound { epoch, revision, stamp_ms });
                    }
                }
                if bounds.upper.is_some() {
                    break;
                }
            }
            // The listing changes if a delta was merged before it could be read.
            if listed() == deltas {
                return bounds;
            }
        }
    }

    /// The times in a delta; none if it cannot be read.
    fn spans(&self, index: usize, id: DeltaId) -> Vec<TimeSpan> {
        if !self.findings.lock().is_usable(index, FileId::Delta(id)) {
            return Vec::new();
        }
        let store = &self.stores[index];
        let reported = store.agent().and_then(|agent| agent.time_spans(id));
        reported.map_or_else(|| store.time_spans(id), Ok).unwrap_or_else(|error| {
            let file = FileId::Delta(id);
            self.note_fault(index, file, &self.sources[index].classify(file, error));
            Vec::new()
        })
    }

    fn readings(&self, all: &[Bounds]) -> Vec<ClockReading> {
        let mut readings = Vec::new();
        for (source, Bounds { lower, upper }) in self.sources.iter().zip(all) {
            // A clock that was set back contradicts itself, and gives two readings.
            let is_early = |upper: &Bound| lower.is_none_or(|it| upper.position() < it.position());
            let location = source.store.dir();
            let states = upper.filter(is_early).into_iter().chain(*lower).map(Bound::state);
            readings.extend(states.map(|state| ClockReading { location: location.into(), state }));
        }
        readings
    }

    fn clocks(&self, all: &[Bounds], found: Bound) -> usize {
        // A shared directory is listed twice if it has changed between two hosts' listings.
        let mut seen = BTreeSet::new();
        let confirming = self.sources.iter().zip(all).filter(|(source, bounds)| {
            let is_new = source.inventory.directory_id.as_ref().is_none_or(|id| seen.insert(id));
            let is_directory = source.store.is_local() || source.store.host().is_some();
            let has_reached = bounds.lower.is_some_and(|it| it.position() >= found.position());
            is_new && is_directory && (has_reached || bounds.upper.is_some())
        });
        // Copied deltas have the stamps of the host that recorded them.
        let (hosts, stamps): (BTreeSet<_>, BTreeSet<_>) =
            confirming.map(|(source, it)| (source.store.host(), (it.lower, it.upper))).unzip();
        hosts.len().min(stamps.len())
    }
}
