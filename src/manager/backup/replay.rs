//! Reconstructs the keys under a prefix at one revision from a backup and its deltas, with bounded memory. All versions of those keys go
//! through an external sort, which keeps the last one.

use std::{borrow::Cow, convert::Infallible, fmt, io, ops::ControlFlow, path::Path};

use base::Revision;
use disk::{Cursor, DiskFile};
use grenad::{MergeFunction, MergerIter, Sorter};
use prost::Message;
use wire::mvccpb::{KeyValue, event::EventType};

use crate::{
    catalog::{Catalog, is_out_of_space},
    delta::{DeltaId, Position, revision_of, see},
    delta_stream::Item,
    id::BackupId,
    manifest::Manifest,
    scratch::{INDEX_LEVELS, Scratch, decode_pair},
    snapshot::{bolt_error, damaged, is_tombstone},
    store::Store,
};

/// Memory for one sorted run.
const RUN_BYTES: usize = 48 << 20;
/// Runs that are merged at once. Each holds at least one value in memory.
const RUNS_MAX: usize = 32;
/// A sorted record starts with its big-endian sequence number. A deletion has nothing else.
const SEQUENCE_BYTES: usize = 8;

/// The keys to reconstruct.
#[derive(Debug, Clone, Copy)]
pub struct KeyQuery<'a> {
    /// Must not be lower than the revision of the backup.
    pub revision: i64,
    /// An empty prefix selects all keys.
    pub prefix: &'a [u8],
    /// Holds the unpacked snapshot and the sorted runs.
    pub scratch: &'a Scratch,
}

/// Why keys could not be reconstructed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// An earlier backup may still lead to the revision.
    #[error("cannot read backup {id}")]
    Snapshot { id: BackupId, source: io::Error },
    /// A delta is missing, damaged or unreadable.
    #[error("cannot read the changes after revision {reached}")]
    Delta {
        /// The last revision that intact deltas lead to.
        reached: i64,
        source: io::Error,
    },
    /// A temporary file failed. The backup is not at fault.
    #[error("cannot use a temporary file")]
    Scratch(#[source] io::Error),
}

/// The keys that existed at a revision, in ascending order.
pub struct SortedKeys(MergerIter<Cursor, LastVersion>);

impl SortedKeys {
    /// Returns the next key with its value.
    ///
    /// # Errors
    /// A temporary file cannot be read.
    pub fn next_pair(&mut self) -> io::Result<Option<KeyValue>> {
        while let Some((key, record)) = self.0.next().map_err(io::Error::other)? {
            if record.len() > SEQUENCE_BYTES {
                return decode_pair(key, &record[SEQUENCE_BYTES..]).map(Some);
            }
        }
        Ok(None)
    }
}

impl fmt::Debug for SortedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SortedKeys").finish_non_exhaustive()
    }
}

impl Catalog {
    /// Reconstructs keys. Every file involved is verified before this returns. `progress` receives the number of records read so far.
    ///
    /// # Errors
    /// The revision cannot be reached exactly from this backup.
    pub fn keys_at(
        &self,
        manifest: &Manifest,
        query: KeyQuery<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<SortedKeys, ReplayError> {
        loop {
            if let Some(keys) = self.try_keys_at(manifest, query, progress)? {
                return Ok(keys);
            }
        }
    }

    /// Returns `None` if events of a bad delta were used before it failed its check. The next attempt avoids that file.
    fn try_keys_at(
        &self,
        manifest: &Manifest,
        query: KeyQuery<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<SortedKeys>, ReplayError> {
        let mut fault_count = 0;
        let keys = sort_keys(query, progress, |add| {
            self.scan_snapshot(manifest, query.scratch, add)?;
            fault_count = self.faults().len();
            self.replay(manifest, query.revision, add)
        })?;
        Ok((self.faults().len() <= fault_count).then_some(keys))
    }

    pub(crate) fn scan_snapshot(
        &self,
        manifest: &Manifest,
        scratch: &Scratch,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReplayError> {
        let unreadable = |source: io::Error| {
            if is_out_of_space(&source) {
                return ReplayError::Scratch(source);
            }
            ReplayError::Snapshot { id: manifest.id, source }
        };
        let (name, file) = (manifest.file_name(), scratch.file().map_err(ReplayError::Scratch)?);
        self.read_snapshot(manifest.id, Some(&*file)).map_err(unreadable)?;
        let reader = bolt::Reader::from_file(file, Path::new(&name)).map_err(bolt_error);
        reader.and_then(|reader| scan_keys(&reader, visit)).map_err(unreadable)?
    }

    /// Visits the changes after a backup, up to and including revision `until`.
    pub(crate) fn replay(
        &self,
        manifest: &Manifest,
        until: i64,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReplayError> {
        let revision = manifest.facts.revision;
        if until <= revision {
            return Ok(());
        }
        let source = damaged("the backup was taken by a build that did not support deltas");
        let mut position =
            manifest.position().ok_or(ReplayError::Delta { reached: revision, source })?;
        if let Some(conflict) = self.first_conflict(manifest.id.epoch, revision, until) {
            let reached = conflict.revision - 1;
            self.note_dead_end(manifest.id, reached);
            return Err(ReplayError::Delta { reached, source: conflict.into() });
        }
        while position.revision < until {
            let next = self.read_next(manifest.id.epoch, position, until, |store, id| {
                store.replay_delta(id, position, until, visit)
            });
            let reached = position.revision;
            position = next.map_err(|source| {
                self.note_dead_end(manifest.id, reached);
                ReplayError::Delta { reached, source }
            })??;
        }
        Ok(())
    }
}

/// The latest keys of a snapshot file. `query.revision` is not used, and `path` only in errors.
pub fn snapshot_keys(
    file: Box<dyn DiskFile>,
    path: &Path,
    query: KeyQuery<'_>,
    progress: &mut dyn FnMut(u64),
) -> io::Result<SortedKeys> {
    let reader = bolt::Reader::from_file(file, path).map_err(bolt_error)?;
    let mut unreadable = None;
    let keys = sort_keys(query, progress, |add| {
        scan_keys(&reader, add).unwrap_or_else(|error| {
            unreadable = Some(error);
            Ok(())
        })
    });
    unreadable.map_or_else(|| keys.map_err(io::Error::other), Err)
}

/// Keeps the last version of each selected key that `scan` visits.
fn sort_keys(
    query: KeyQuery<'_>,
    progress: &mut dyn FnMut(u64),
    scan: impl FnOnce(&mut Visit<'_>) -> Result<(), ReplayError>,
) -> Result<SortedKeys, ReplayError> {
    let mut builder = Sorter::builder(LastVersion).chunk_creator(query.scratch.clone());
    builder.dump_threshold(RUN_BYTES).allow_realloc(false).max_nb_chunks(RUNS_MAX);
    builder.index_levels(INDEX_LEVELS);
    let (mut sorter, mut sequence) = (builder.build(), 0_u64);
    let mut add = |mut pair: KeyValue, is_deletion: bool| {
        sequence += 1;
        progress(sequence);
        if !pair.key.starts_with(query.prefix) {
            return Ok(());
        }
        let (key, mut record) = (std::mem::take(&mut pair.key), sequence.to_be_bytes().to_vec());
        if !is_deletion {
            // Never empty: a stored pair has a revision.
            record.extend(pair.encode_to_vec());
        }
        sorter.insert(key, record).map_err(scratch_failed)
    };
    scan(&mut add)?;
    sorter.into_stream_merger_iter().map(SortedKeys).map_err(scratch_failed)
}

impl Store {
    /// Visits the changes of one delta that follow `from`, up to revision `until`. Returns the position reached or the visitor's
    /// error; `None` if the delta belongs to a different history.
    pub(crate) fn replay_delta<E>(
        &self,
        id: DeltaId,
        from: Position,
        until: i64,
        visit: &mut Visit<'_, E>,
    ) -> io::Result<Option<Result<Position, E>>> {
        let mut stream = self.stream_delta(id)?;
        // The delta may start before `from`. Its own version of that revision shows whether it belongs to the same history.
        let (mut overlap, mut position) = (None, from);
        while let Some(item) = stream.next_item()? {
            let Item::Event(event) = item else { continue };
            let revision = revision_of(&event);
            if revision == from.revision {
                see(overlap.get_or_insert_with(|| stream.after()), &event);
            } else if revision > from.revision && revision <= until {
                see(&mut position, &event);
                let is_deletion = event.r#type() == EventType::Delete;
                if let Err(error) = visit(event.kv.unwrap_or_default(), is_deletion) {
                    return Ok(Some(Err(error)));
                }
            }
        }
        Ok((overlap.unwrap_or_else(|| stream.after()) == from).then_some(Ok(position)))
    }
}

/// Receives a version of a key, and whether it is a deletion.
pub(crate) type Visit<'a, E = ReplayError> = dyn FnMut(KeyValue, bool) -> Result<(), E> + 'a;

/// Visits every version in a snapshot. The inner error is the visitor's.
pub(crate) fn scan_keys(
    reader: &bolt::Reader,
    visit: &mut Visit<'_>,
) -> io::Result<Result<(), ReplayError>> {
    let mut visited = Ok(Ok(()));
    let scanned = reader.scan(b"key", &mut |row, value| {
        visited = KeyValue::decode(value).map_err(io::Error::from).map(|mut pair| {
            if is_tombstone(row) {
                pair.mod_revision = Revision::of_row(row).map_or(0, Revision::get);
            }
            visit(pair, is_tombstone(row))
        });
        if matches!(visited, Ok(Ok(()))) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    scanned.map_err(bolt_error)?;
    visited
}

pub(crate) fn scratch_failed(error: grenad::Error) -> ReplayError {
    ReplayError::Scratch(io::Error::other(error))
}

/// Keeps the record with the highest sequence number.
pub(crate) struct LastVersion;

impl MergeFunction for LastVersion {
    type Error = Infallible;

    fn merge<'a>(&self, _: &[u8], records: &[Cow<'a, [u8]>]) -> Result<Cow<'a, [u8]>, Infallible> {
        Ok(records.iter().max().cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use disk::{RealDisk, sim::SimDisk};
    use proptest::prelude::*;
    use wire::mvccpb::Event;

    use super::*;
    use crate::{
        ListedLocation,
        fixture::{backup, history, recorded},
    };

    fn keys(
        store: &Store,
        manifest: &Manifest,
        revision: i64,
        prefix: &[u8],
    ) -> Result<Vec<KeyValue>, ReplayError> {
        let scratch =
            Scratch::new(Arc::new(RealDisk), std::env::temp_dir()).map_err(ReplayError::Scratch)?;
        let query = KeyQuery { revision, prefix, scratch: &scratch };
        let catalog =
            Catalog::new(vec![ListedLocation::list(store.clone()).map_err(ReplayError::Scratch)?]);
        let mut keys = catalog.keys_at(manifest, query, &mut |_| ())?;
        Ok(std::iter::from_fn(|| keys.next_pair().unwrap()).collect())
    }

    fn model(history: &[Vec<Event>], revision: i64, prefix: &[u8]) -> Vec<KeyValue> {
        let mut keys = BTreeMap::new();
        for event in history.iter().flatten().filter(|event| revision_of(event) <= revision) {
            let pair = event.kv.clone().unwrap();
            keys.insert(pair.key.clone(), (event.r#type() == EventType::Put).then_some(pair));
        }
        keys.into_values().flatten().filter(|pair| pair.key.starts_with(prefix)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn every_revision_has_the_keys_of_the_model(
            transactions in prop::collection::vec(prop::collection::vec((0_u8..6, any::<u8>(), prop::bool::weighted(0.3)), 1..5), 2..20),
            (base, later, size) in (1_i64..20, 0_i64..10, 1_usize..9),
            prefix in prop::sample::select(vec![&b""[..], b"k", b"k\x02", b"z"]),
        ) {
            let (disk, history) = (SimDisk::new(), history(&transactions));
            let last = i64::try_from(history.len()).unwrap() + 1;
            let (store, first) = recorded(&disk, &history, base.min(last), size);
            let second = backup(&disk, &store, &history, (base + later).min(last));
            for manifest in [first, second] {
                for revision in manifest.id.revision..=last {
                    let found = keys(&store, &manifest, revision, prefix).unwrap();
                    prop_assert_eq!(found, model(&history, revision, prefix));
                }
            }
        }
    }

    #[test]
    fn a_missing_damaged_or_foreign_delta_reports_the_last_intact_revision() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &history(&vec![vec![(1, 0, false)]; 40]), 10, 4);
        let reached = |manifest: &Manifest| match keys(&store, manifest, 41, b"") {
            Err(ReplayError::Delta { reached, .. }) => reached,
            other => panic!("{other:?}"),
        };
        let deltas = store.deltas().unwrap();
        store.remove_delta(deltas[5].0).unwrap();
        assert_eq!(reached(&manifest), deltas[5].0.after);
        disk::replace(&disk, &store.dir().join(deltas[2].0.to_string()), b"damage").unwrap();
        assert_eq!(reached(&manifest), deltas[2].0.after);
        let mut foreign = manifest;
        foreign.facts.puts = Some(7);
        assert_eq!(reached(&foreign), 10);
    }
}
