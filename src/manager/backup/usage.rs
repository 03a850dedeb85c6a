//! Measures the key space from a snapshot and deltas, with bounded memory. The size of every version
//! of every key goes through an external sort. `tally` then adds them up in key order.

mod tally;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, convert::Infallible, io, ops::ControlFlow, path::Path};

use base::Revision;
use disk::DiskFile;
use grenad::{MergeFunction, Sorter};
use prost::Message;
use serde::Serialize;
use wire::mvccpb::{Event, KeyValue, event::EventType};

use self::tally::Tally;
pub use self::tally::{KeyUsage, UsageCounts, UsageOrder, UsageQuery, UsageRow};
use crate::{
    activity::{Activity, Window},
    catalog::{Catalog, Route},
    replay::{ReplayError, scan_keys, scratch_failed},
    scratch::{INDEX_LEVELS, Scratch},
    snapshot::{COMPACTION, bolt_error},
};

/// Memory for one sorted run.
const RUN_BYTES: usize = 48 << 20;
/// Runs that are merged at once.
const RUNS_MAX: usize = 32;
/// The size of the revision under which etcd stores a version.
const ROW_KEY_BYTES: usize = 17;
/// A sort key ends with two zero bytes and the revision.
const SUFFIX_BYTES: usize = 10;

/// The flags of a version. One with neither `STORED` nor `BASELINE` only counts as a write.
mod flag {
    /// It is in the snapshot or deltas of the measured state.
    pub(super) const STORED: u8 = 1;
    /// It is in the snapshot or deltas of the earlier state.
    pub(super) const BASELINE: u8 = 2;
    pub(super) const DELETION: u8 = 4;
    pub(super) const LEASED: u8 = 8;
}

/// The state to measure, and an earlier one of the same epoch to compare it with.
#[derive(Debug, Clone, Copy)]
pub struct UsagePeriod<'a> {
    pub since: Route<'a>,
    pub until: Route<'a>,
    /// The revision of the cluster's last compaction, which deltas do not record; 0 if unknown.
    pub compacted: i64,
}

/// Revisions that no readable delta covers, so their writes may not be counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct RevisionGap {
    pub first: i64,
    pub last: i64,
}

impl Catalog {
    /// Measures a state. `progress` receives the number of records read so far.
    ///
    /// # Errors
    /// One of the two states cannot be read. The catalog may then offer another route.
    pub fn usage(
        &self,
        period: UsagePeriod<'_>,
        query: &UsageQuery,
        scratch: &Scratch,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(KeyUsage, Vec<RevisionGap>), ReplayError> {
        loop {
            let (mut versions, findings) = (Versions::new(scratch, progress), self.faults().len());
            let gaps = self.read_period(period, scratch, &mut versions)?;
            // A damaged delta yields events before it fails its check. The next pass avoids it.
            if self.faults().len() == findings {
                let usage = versions.tally(query, period.since.state.revision, period.compacted)?;
                return Ok((usage, gaps));
            }
        }
    }

    fn read_period(
        &self,
        UsagePeriod { since, until, .. }: UsagePeriod<'_>,
        scratch: &Scratch,
        versions: &mut Versions<'_>,
    ) -> Result<Vec<RevisionGap>, ReplayError> {
        let mut read = |route: Route<'_>, source| {
            let mut add = |pair: KeyValue, is_deletion| versions.add(&pair, is_deletion, source);
            self.scan_snapshot(route.manifest, scratch, &mut add)?;
            self.replay(route.manifest, route.state.revision, &mut add)
        };
        let (after, base) = (since.state.revision, until.manifest.id);
        if after >= base.revision {
            return read(until, flag::STORED | flag::BASELINE).map(|()| Vec::new());
        }
        read(since, flag::BASELINE)?;
        read(until, flag::STORED)?;
        let (mut gaps, mut added) = (Vec::new(), Ok(()));
        self.activity_with_events(
            Window { epoch: base.epoch, after, until: base.revision, prefix: &[] },
            &mut |entry| {
                if let Activity::Gap { first, last, .. } = entry {
                    gaps.push(RevisionGap { first, last });
                }
            },
            &mut |event: &Event| {
                if let Some(pair) = event.kv.as_ref().filter(|_| added.is_ok()) {
                    added = versions.add(pair, event.r#type() == EventType::Delete, 0);
                }
            },
        );
        added.map(|()| gaps)
    }
}

/// Measures a snapshot file. Growth and writes count from its last compaction, whose revision is
/// also returned. `path` only appears in errors.
///
/// # Errors
/// The snapshot or a temporary file cannot be read.
pub fn snapshot_usage(
    file: Box<dyn DiskFile>,
    path: &Path,
    query: &UsageQuery,
    scratch: &Scratch,
    progress: &mut dyn FnMut(u64),
) -> io::Result<(KeyUsage, i64)> {
    let reader = bolt::Reader::from_file(file, path).map_err(bolt_error)?;
    let mut compacted = 1;
    let scanned = reader.scan(b"meta", &mut |key, value| {
        if COMPACTION.contains(&key) {
            compacted = Revision::of_row(value).map_or(0, Revision::get).max(compacted);
        }
        ControlFlow::Continue(())
    });
    scanned.map_err(bolt_error)?;
    let mut versions = Versions::new(scratch, progress);
    let added = scan_keys(&reader, &mut |pair, is_deletion| {
        versions.add(&pair, is_deletion, flag::STORED | flag::BASELINE)
    })?;
    let usage = added.and_then(|()| versions.tally(query, compacted, 0));
    Ok((usage.map_err(io::Error::other)?, compacted))
}

/// Sorts versions by key and revision. A record is the flags and the size. In the sort key, a zero
/// byte is followed by 1, so that the suffix preserves the order of the keys.
struct Versions<'a> {
    sorter: Sorter<SameVersion, Scratch>,
    sort_key: Vec<u8>,
    count: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> Versions<'a> {
    fn new(scratch: &Scratch, progress: &'a mut dyn FnMut(u64)) -> Self {
        let mut builder = Sorter::builder(SameVersion).chunk_creator(scratch.clone());
        builder.dump_threshold(RUN_BYTES).allow_realloc(false).max_nb_chunks(RUNS_MAX);
        builder.index_levels(INDEX_LEVELS);
        Self { sorter: builder.build(), sort_key: Vec::new(), count: 0, progress }
    }

    fn add(&mut self, pair: &KeyValue, is_deletion: bool, source: u8) -> Result<(), ReplayError> {
        // A restore raises the revision with an empty row, which is not a key.
        if pair.key.is_empty() {
            return Ok(());
        }
        self.count += 1;
        (self.progress)(self.count);
        self.sort_key.clear();
        for part in pair.key.split_inclusive(|byte| *byte == 0) {
            self.sort_key.extend_from_slice(part);
            self.sort_key.extend(part.ends_with(&[0]).then_some(1_u8));
        }
        self.sort_key.extend_from_slice(&[0, 0]);
        self.sort_key.extend_from_slice(&pair.mod_revision.to_be_bytes());
        let (kind, bytes) = if is_deletion {
            let tombstone = KeyValue { key: pair.key.clone(), ..KeyValue::default() };
            (flag::DELETION, tombstone.encoded_len() + 1)
        } else {
            (if pair.lease == 0 { 0 } else { flag::LEASED }, pair.encoded_len())
        };
        let [a, b, c, d] = u32::try_from(ROW_KEY_BYTES + bytes).unwrap_or(u32::MAX).to_be_bytes();
        self.sorter.insert(&self.sort_key, [source | kind, a, b, c, d]).map_err(scratch_failed)
    }

    fn tally(
        self,
        query: &UsageQuery,
        since: i64,
        compacted: i64,
    ) -> Result<KeyUsage, ReplayError> {
        let mut sorted = self.sorter.into_stream_merger_iter().map_err(scratch_failed)?;
        let (mut tally, mut key, mut history) = (Tally::new(query), Vec::new(), None::<KeyHistory>);
        let mut finish = |key: &mut Vec<u8>, history: Option<KeyHistory>| {
            let mut previous = 1;
            key.retain(|byte| std::mem::replace(&mut previous, *byte) != 0);
            if let Some(history) = history {
                tally.add(key, history.counts());
            }
        };
        while let Some((sort_key, record)) = sorted.next().map_err(scratch_failed)? {
            let (escaped, version) = Version::decode(sort_key, record)
                .ok_or_else(|| ReplayError::Scratch(io::ErrorKind::InvalidData.into()))?;
            if escaped != key {
                finish(&mut key, history.take());
                escaped.clone_into(&mut key);
            }
            history.get_or_insert_default().add(version, since, compacted);
        }
        finish(&mut key, history);
        Ok(tally.finish())
    }
}

/// Combines the records of a version that is in several files.
struct SameVersion;

impl MergeFunction for SameVersion {
    type Error = Infallible;

    fn merge<'a>(&self, _: &[u8], records: &[Cow<'a, [u8]>]) -> Result<Cow<'a, [u8]>, Infallible> {
        let Some((last, earlier)) = records.split_last() else { return Ok(Cow::default()) };
        let mut merged = last.clone();
        for record in earlier {
            merged.to_mut()[0] |= record[0] & (flag::STORED | flag::BASELINE);
        }
        Ok(merged)
    }
}

#[derive(Clone, Copy)]
struct Version {
    revision: i64,
    flags: u8,
    bytes: u32,
}

impl Version {
    fn decode<'a>(sort_key: &'a [u8], record: &[u8]) -> Option<(&'a [u8], Self)> {
        let (escaped, suffix) = sort_key.split_last_chunk::<SUFFIX_BYTES>()?;
        let revision = i64::from_be_bytes(*suffix.last_chunk()?);
        let (flags, bytes) = (*record.first()?, u32::from_be_bytes(*record.last_chunk()?));
        Some((escaped, Self { revision, flags, bytes }))
    }

    const fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// The versions of one key, which are added in revision order.
#[derive(Default)]
struct KeyHistory {
    current: Option<Version>,
    baseline: Option<Version>,
    old_bytes: u64,
    writes: u64,
}

impl KeyHistory {
    fn add(&mut self, version: Version, since: i64, compacted: i64) {
        let live = Some(version).filter(|it| !it.has(flag::DELETION));
        if version.revision > since {
            self.writes += 1;
        } else if version.has(flag::BASELINE) {
            self.baseline = live;
        }
        if version.has(flag::STORED) {
            let replaced = std::mem::replace(&mut self.current, live);
            if version.revision > compacted {
                self.old_bytes += replaced.map_or(0, |it| u64::from(it.bytes));
                self.old_bytes += if live.is_none() { u64::from(version.bytes) } else { 0 };
            }
        }
    }

    fn counts(&self) -> UsageCounts {
        let [bytes, before] = [self.current, self.baseline].map(|it| it.map_or(0, |it| it.bytes));
        UsageCounts {
            keys: self.current.is_some().into(),
            leased_keys: self.current.is_some_and(|it| it.has(flag::LEASED)).into(),
            bytes: bytes.into(),
            old_bytes: self.old_bytes,
            growth_bytes: i64::from(bytes) - i64::from(before),
            writes: self.writes,
        }
    }
}
