//! Builds the snapshot of a later revision from a backup and its deltas. The result has the format
//! of `etcdctl snapshot save` and the same rows as the cluster had.

mod revocations;
mod superseded;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use disk::{Disk, Open};
use prost::Message;
use wire::{leasepb::Lease, mvccpb::KeyValue};

use self::{
    revocations::Revocations,
    superseded::{Origin, RowKeys, Superseded},
};
use crate::{
    catalog::{Catalog, Route},
    delta::{Position, is_deletion, revision_of, row_of},
    delta_stream::Item,
    inventory::ListedLocation,
    leases::{UNKNOWN_TTL, leases_in},
    manifest::Manifest,
    packed_delta::PackedDelta,
    snapshot::{COMPACTION, append_digest, bolt_error, damaged},
    store::{Backup, Store, if_found},
};

/// Whether a composed snapshot keeps earlier versions of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    /// Keep all versions, as in the cluster.
    Kept,
    /// Keep only the last version of each key changed since the backup, as after a compaction. The
    /// snapshot stays small.
    Dropped,
}

impl Store {
    /// Like [`Catalog::unpack_at`], but uses only the files of this store.
    pub fn unpack_at(
        &self,
        manifest: &Manifest,
        revision: i64,
        history: History,
        to: &Path,
    ) -> io::Result<()> {
        let backup = Backup::unverified(manifest.clone());
        let source = ListedLocation::with_backups(self.clone(), vec![backup])?;
        Catalog::new(vec![source]).with_meter(&self.meter).unpack_at(
            &*self.disk,
            manifest,
            revision,
            history,
            to,
        )
    }
}

/// A snapshot file that deltas are added to.
#[derive(Debug, Clone, Copy)]
pub struct Base<'a> {
    pub file: &'a Path,
    /// The epoch of the deltas.
    pub epoch: u64,
    /// The last revision in the file.
    pub position: Position,
}

impl Catalog {
    /// Writes the snapshot at `revision` to a new file, from a backup and the deltas after it.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists. `InvalidData` if a file is damaged or the deltas do not
    /// reach the revision. A partial output file is removed.
    pub fn unpack_at(
        &self,
        disk: &dyn Disk,
        manifest: &Manifest,
        revision: i64,
        history: History,
        to: &Path,
    ) -> io::Result<()> {
        let (id, file) = (manifest.id, disk.open(to, Open::CreateNew)?);
        let written = if revision <= manifest.facts.revision {
            self.read_snapshot(id, Some(&*file)).and_then(|()| file.sync())
        } else {
            let path = alongside(to);
            let composed = || {
                let position = manifest.position();
                let position = position.ok_or_else(|| {
                    damaged(format!("backup {id} was taken by a build that did not support deltas"))
                })?;
                if_found(disk.remove_file(&path))?;
                self.read_snapshot(id, Some(&*disk.open(&path, Open::CreateNew)?))?;
                let base = Base { file: &path, epoch: id.epoch, position };
                self.advance(disk, base, revision, history, to).inspect_err(|error| {
                    let stop = error.get_ref().and_then(|it| it.downcast_ref::<ChainEnd>());
                    stop.into_iter().for_each(|stop| self.note_dead_end(id, stop.reached));
                })
            };
            let (composed, removed) = (composed(), if_found(disk.remove_file(&path)));
            composed.and(removed).map(drop)
        };
        drop(file);
        if written.is_err() {
            disk.remove_file(to)?;
        }
        written
    }

    /// Writes `base` plus the deltas up to `until` to `to`, replacing its content.
    ///
    /// # Errors
    /// `InvalidData` if the deltas do not reach `until`.
    pub fn advance(
        &self,
        disk: &dyn Disk,
        base: Base<'_>,
        until: i64,
        history: History,
        to: &Path,
    ) -> io::Result<()> {
        self.advance_with_leases(disk, base, until, history, None, to)
    }

    /// Like [`Catalog::advance`]. If `leases` are given, the result has exactly those.
    pub fn advance_with_leases(
        &self,
        disk: &dyn Disk,
        base: Base<'_>,
        until: i64,
        history: History,
        leases: Option<&[Lease]>,
        to: &Path,
    ) -> io::Result<()> {
        if let Some(conflict) = self.first_conflict(base.epoch, base.position.revision, until) {
            let end = ChainEnd { reached: conflict.revision - 1, cause: conflict.into() };
            return Err(io::Error::new(end.cause.kind(), end));
        }
        let superseded = match history {
            History::Kept => None,
            History::Dropped => Some(self.superseded(disk, base, until, to)?),
        };
        let (position, leases) = (base.position, leases.map(<[Lease]>::to_vec));
        let revocations =
            if leases.is_some() { Revocations::default() } else { leased_keys(disk, base.file)? };
        let mut changes =
            Changes { until, position, leased: BTreeMap::new(), leases, revocations, superseded };
        self.rewrite(disk, base, to, &mut changes)?;
        append_digest(disk, to)
    }

    /// Whether the snapshot of a state can have a lease with [`UNKNOWN_TTL`]. Writes nothing.
    pub fn may_have_unknown_ttls(&self, route: &Route<'_>) -> io::Result<bool> {
        let mut found = route.manifest.facts.leases > 0;
        if let Some(position) = route.manifest.position().filter(|_| !found) {
            self.for_each_delta(
                route.manifest.id.epoch,
                position,
                route.state.revision,
                |delta, _| {
                    let mut stream = delta.stream()?;
                    while let Some(item) = stream.next_item()? {
                        found |= matches!(item, Item::Span(_))
                            && stream.leases().iter().any(|it| it.ttl == UNKNOWN_TTL);
                    }
                    Ok(())
                },
            )?;
        }
        Ok(found)
    }

    /// The rows that [`History::Dropped`] leaves out. Temporary files are created next to `to`.
    fn superseded(
        &self,
        disk: &dyn Disk,
        base: Base<'_>,
        until: i64,
        to: &Path,
    ) -> io::Result<Superseded> {
        let mut keys = RowKeys::new(disk, to.parent().unwrap_or(to));
        let reader = bolt::Reader::open(disk, base.file).map_err(bolt_error)?;
        let mut pushed = Ok(());
        let scanned = reader.scan(b"key", &mut |_, value| {
            let pair = KeyValue::decode(value).map_err(io::Error::from);
            pushed = pair.and_then(|pair| keys.push(&pair.key, Origin::Snapshot));
            if pushed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(bolt_error)?;
        pushed?;
        self.for_each_delta(base.epoch, base.position, until, |delta, from| {
            let mut stream = delta.stream()?;
            while let Some(event) = stream.next_event()? {
                if (from + 1..=until).contains(&revision_of(&event)) {
                    let origin = if is_deletion(&event) { Origin::Deletion } else { Origin::Put };
                    keys.push(&event.kv.unwrap_or_default().key, origin)?;
                }
            }
            Ok(())
        })?;
        keys.superseded()
    }

    /// Visits a chain of deltas, each with the revision that has been reached before it.
    fn for_each_delta(
        &self,
        epoch: u64,
        mut position: Position,
        until: i64,
        mut visit: impl FnMut(&PackedDelta, i64) -> io::Result<()>,
    ) -> io::Result<()> {
        while position.revision < until {
            let delta = self.read_next(epoch, position, until, |store, id| {
                store.load_delta(id)?.following(position)
            });
            let reached = position.revision;
            let delta =
                delta.map_err(|cause| io::Error::new(cause.kind(), ChainEnd { reached, cause }))?;
            visit(&delta, reached)?;
            position = delta.end();
        }
        Ok(())
    }

    /// Copies a snapshot row by row, with the rows and the leases that deltas add.
    fn rewrite(
        &self,
        disk: &dyn Disk,
        base: Base<'_>,
        to: &Path,
        changes: &mut Changes,
    ) -> io::Result<()> {
        let reader = bolt::Reader::open(disk, base.file).map_err(bolt_error)?;
        let mut writer = bolt::Writer::create(disk, to).map_err(bolt_error)?;
        for bucket in reader.buckets().map_err(bolt_error)? {
            writer.bucket(&bucket).map_err(bolt_error)?;
            let mut new = changes.rows(&bucket);
            let mut failed = None;
            let mut put = |key: &[u8], value: &[u8]| match writer.put(key, value) {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            };
            let scanned = reader.scan(&bucket, &mut |key, value| {
                while let Some(first) =
                    new.first_entry().filter(|first| first.key().as_slice() < key)
                {
                    let (new, value) = first.remove_entry();
                    if put(&new, &value).is_break() {
                        return ControlFlow::Break(());
                    }
                }
                let new = new.remove(key);
                match bucket.as_slice() {
                    b"key" if !changes.keeps_next() => ControlFlow::Continue(()),
                    b"meta" => put(key, new.as_deref().unwrap_or(value)),
                    b"lease" if changes.leases.is_some() => {
                        new.map_or(ControlFlow::Continue(()), |row| put(key, &row))
                    }
                    b"lease" if changes.revocations.contains(key) => ControlFlow::Continue(()),
                    // Keep an existing lease, because its row has the remaining TTL.
                    _ => put(key, value),
                }
            });
            scanned.map_err(bolt_error)?;
            if let Some(error) = failed {
                return Err(bolt_error(error));
            }
            for (key, lease) in new {
                writer.put(&key, &lease).map_err(bolt_error)?;
            }
            if bucket == b"key" {
                let until = changes.until;
                self.for_each_delta(base.epoch, base.position, until, |delta, _| {
                    changes.append(delta, &mut writer)
                })?;
            }
        }
        writer.finish().map(drop).map_err(bolt_error)
    }
}

/// Reads which keys are attached to the leases of a snapshot.
fn leased_keys(disk: &dyn Disk, snapshot: &Path) -> io::Result<Revocations> {
    let mut revocations = Revocations::new(leases_in(disk, snapshot)?.iter().map(|it| it.id));
    if !revocations.has_leases() {
        return Ok(revocations);
    }
    let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
    let mut decoded = Ok(None);
    let scanned = reader.scan(b"key", &mut |_, row| {
        decoded = KeyValue::decode(row).map(|pair| revocations.attach(&pair.key, pair.lease));
        if decoded.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.map_err(bolt_error)?;
    decoded?;
    Ok(revocations)
}

/// The deltas end before the requested revision.
#[derive(Debug, thiserror::Error)]
#[error("the deltas end at revision {reached}: {cause}")]
struct ChainEnd {
    reached: i64,
    cause: io::Error,
}

/// The temporary path of the unpacked base snapshot.
fn alongside(to: &Path) -> PathBuf {
    let mut name = OsString::from(to);
    name.push(".base");
    name.into()
}

/// The changes that deltas apply to a snapshot.
struct Changes {
    until: i64,
    position: Position,
    /// The leases of the keys put since the backup, by key.
    leased: BTreeMap<Bytes, Lease>,
    /// If set, these replace all other leases.
    leases: Option<Vec<Lease>>,
    revocations: Revocations,
    /// Set with [`History::Dropped`].
    superseded: Option<Superseded>,
}

impl Changes {
    /// Appends the rows of a delta, which must continue from the current position.
    fn append(&mut self, delta: &PackedDelta, writer: &mut bolt::Writer) -> io::Result<()> {
        let (from, mut stream, mut sub) = (self.position, delta.stream()?, 0_i64);
        // The lease IDs of the current part, by key. Its leases follow its events.
        let mut attached = BTreeMap::<Bytes, i64>::new();
        while let Some(item) = stream.next_item()? {
            let Item::Event(event) = item else {
                let leases: BTreeMap<_, _> =
                    stream.leases().iter().map(|it| (it.id, *it)).collect();
                let keys = std::mem::take(&mut attached).into_iter();
                self.leased.extend(keys.filter_map(|(key, id)| Some((key, *leases.get(&id)?))));
                continue;
            };
            let revision = revision_of(&event);
            if revision <= from.revision || revision > self.until {
                continue;
            }
            sub = if revision == self.position.revision { sub + 1 } else { 0 };
            let (is_deletion, value) = row_of(&event);
            self.position.see(revision, (!is_deletion).then_some(&*value));
            if self.keeps_next() {
                let mut key = [&revision.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
                key.extend(is_deletion.then_some(b't'));
                writer.put(&key, &value).map_err(bolt_error)?;
            }
            let kv = event.kv.unwrap_or_default();
            self.revocations.apply(&kv, is_deletion);
            self.leased.remove(&kv.key);
            attached.remove(&kv.key);
            if !is_deletion && kv.lease != 0 {
                attached.insert(kv.key, kv.lease);
            }
        }
        Ok(())
    }

    /// Whether the next row of the bucket `key` is kept. Must be called once for each row.
    fn keeps_next(&mut self) -> bool {
        !self.superseded.as_mut().is_some_and(Superseded::skips_next)
    }

    /// The rows to add to a bucket or to replace in it.
    fn rows(&self, bucket: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
        match bucket {
            b"lease" => {
                // The later entry wins, so a TTL that any delta knows replaces an unknown one.
                let unknown = self.leased.values().filter(|it| it.ttl == UNKNOWN_TTL);
                let leases = unknown.chain(self.leased.values().filter(|it| it.ttl != UNKNOWN_TTL));
                let leases = leases.filter(|_| self.leases.is_none());
                let leases = leases.chain(self.leases.iter().flatten());
                leases.map(|it| (it.id.to_be_bytes().to_vec(), it.encode_to_vec())).collect()
            }
            b"meta" if self.superseded.is_some() => {
                let mut compacted = self.until.to_be_bytes().to_vec();
                compacted.push(b'_');
                compacted.extend([0; 8]);
                COMPACTION.map(|name| (name.to_vec(), compacted.clone())).into()
            }
            _ => BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::sim::SimDisk;
    use proptest::prelude::*;
    use wire::mvccpb::Event;

    use super::*;
    use crate::{
        BackupId, Delta,
        fixture::{backup, history, recorded, snapshot},
        read_snapshot,
    };

    type Rows = BTreeMap<(Vec<u8>, Vec<u8>), Vec<u8>>;

    /// The last version of each key that is not deleted.
    fn live(rows: &Rows) -> BTreeMap<Bytes, KeyValue> {
        let mut live = BTreeMap::new();
        for ((_, row), value) in rows.iter().filter(|((bucket, _), _)| bucket == b"key") {
            let kv = KeyValue::decode(&**value).unwrap();
            if row.len() == 18 {
                live.remove(&kv.key);
            } else {
                live.insert(kv.key.clone(), kv);
            }
        }
        live
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// The rows are identical, except that leases without keys may remain.
        #[test]
        fn a_backup_and_its_deltas_are_the_snapshot_of_each_later_revision(
            transactions in prop::collection::vec(prop::collection::vec((0_u8..6, any::<u8>(), prop::bool::weighted(0.3)), 1..5), 2..40),
            (base, later, size) in (1_i64..40, 0_i64..20, 1_usize..9),
        ) {
            let (disk, history) = (SimDisk::new(), history(&transactions));
            let last = i64::try_from(history.len()).unwrap() + 1;
            let (store, first) = recorded(&disk, &history, base.min(last), size);
            // A later backup falls in the middle of a delta.
            let second = backup(&disk, &store, &history, (base + later).min(last));
            let ways = [&first, &second].into_iter();
            let ways = ways.flat_map(|from| (from.id.revision..=last).map(move |revision| (from, revision)));
            for (manifest, revision) in ways {
                let (ours, theirs) = (Path::new("/scratch/ours"), Path::new("/scratch/theirs"));
                store.unpack_at(manifest,revision, History::Kept, ours).unwrap();
                snapshot(&disk, &history, revision, theirs);
                let rows = |path: &Path| {
                    let mut rows = BTreeMap::new();
                    let reader = bolt::Reader::open(&disk, path).unwrap();
                    reader.scan_all(&mut |bucket, key, value| {
                        rows.insert((bucket.to_vec(), key.to_vec()), value.to_vec());
                        ControlFlow::Continue(())
                    }).unwrap();
                    rows
                };
                let (mut composed, sent) = (rows(ours), rows(theirs));
                composed.retain(|row, _| row.0 != b"lease" || sent.contains_key(row));
                prop_assert_eq!(&composed, &sent);
                prop_assert_eq!(read_snapshot(&disk, ours).unwrap().0.revision, revision);
                disk.remove_file(ours).unwrap();
                // Without history, the live keys are the same and superseded versions are gone.
                store.unpack_at(manifest,revision, History::Dropped, ours).unwrap();
                prop_assert_eq!(live(&rows(ours)), live(&sent));
                prop_assert!(rows(ours).len() <= sent.len() + 2);
                prop_assert_eq!(read_snapshot(&disk, ours).unwrap().0.revision, revision);
                disk.remove_file(ours).unwrap();
            }
        }
    }

    #[test]
    fn a_lease_is_dropped_only_after_a_revision_that_looks_like_its_revocation() {
        let delete = |key| (key, 0, true);
        for (later, expected) in [
            (vec![vec![delete(1), delete(2)]], vec![2]),
            (vec![vec![delete(1)], vec![delete(2)], vec![delete(3)]], vec![]),
            (vec![vec![delete(1)]], vec![1, 2]),
            (vec![vec![delete(1), delete(2), delete(3)]], vec![1, 2]),
            (vec![vec![delete(3), (4, 0, false)]], vec![1, 2]),
            (vec![vec![(3, 0, false)], vec![delete(3)]], vec![1, 2]),
            (vec![vec![delete(3)], vec![(4, 2, false)]], vec![1, 2]),
            (vec![vec![(4, 2, false)], vec![delete(3)]], vec![1, 2]),
        ] {
            let (disk, out) = (SimDisk::new(), Path::new("/scratch/out"));
            let mut all = vec![vec![(1, 1, false), (2, 1, false), (3, 2, false)]];
            all.extend(later);
            let (store, manifest) = recorded(&disk, &history(&all), 2, 1);
            let last = i64::try_from(all.len()).unwrap() + 1;
            store.unpack_at(&manifest, last, History::Dropped, out).unwrap();
            let ids: Vec<i64> = leases_in(&disk, out).unwrap().iter().map(|it| it.id).collect();
            assert_eq!(ids, expected, "{all:?}");
        }
    }

    fn puts(count: usize) -> Vec<Vec<Event>> {
        history(
            &(0..count)
                .map(|at| vec![(u8::try_from(at % 200).unwrap(), 0, false)])
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn a_different_history_and_a_gap_are_refused() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &puts(40), 10, 4);
        let out = Path::new("/scratch/out");
        let refused = store.unpack_at(&manifest, 90, History::Kept, out).unwrap_err().to_string();
        assert!(refused.contains("end at revision 41"), "{refused}");
        // Simulate a manual restore followed by different writes.
        let mut other = manifest.clone();
        other.facts.puts = Some(7);
        let refused = store.unpack_at(&other, 20, History::Kept, out).unwrap_err().to_string();
        assert!(refused.contains("a different history: its revision 10 has"), "{refused}");
        let (id, _) = store.deltas().unwrap()[3];
        store.remove_delta(id).unwrap();
        let refused = store.unpack_at(&manifest, 41, History::Kept, out).unwrap_err().to_string();
        assert!(refused.contains(&format!("end at revision {}", id.after)), "{refused}");
        assert!(!disk.exists(out).unwrap() && !disk.exists(&alongside(out)).unwrap());
    }

    #[test]
    fn any_flipped_bit_of_a_delta_is_found_or_changes_nothing() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &puts(9), 5, 100);
        let (id, bytes) = store.deltas().unwrap()[0];
        let whole = store.read_delta(id).unwrap();
        let file = disk.open(&store.dir().join(id.to_string()), Open::Write).unwrap();
        let mut found = 0;
        for at in 0..bytes {
            let mut byte = [0];
            file.read_at(&mut byte, at).unwrap();
            file.write_at(&[byte[0] ^ 16], at).unwrap();
            match store.read_delta(id) {
                // A bit that zstd does not use.
                Ok(same) => assert_eq!(same, whole, "byte {at}"),
                Err(error) => {
                    assert!(error.to_string().contains(&format!("{id} is damaged")), "{error}");
                    assert!(
                        store
                            .unpack_at(&manifest, 9, History::Kept, "/scratch/out".as_ref())
                            .is_err()
                    );
                    found += 1;
                }
            }
            file.write_at(&byte, at).unwrap();
        }
        assert!(found + 2 > bytes, "{found} of {bytes}");
        store.unpack_at(&manifest, 9, History::Kept, "/scratch/out".as_ref()).unwrap();
    }

    #[test]
    fn deltas_that_were_set_aside_end_the_chain() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &puts(40), 5, 5);
        let end = |revision| BackupId { epoch: 1, revision, at_s: 0 };
        store.set_deltas_aside(end(12), end(22)).unwrap();
        let names: Vec<_> = store.deltas().unwrap().into_iter().map(|(id, _)| id).collect();
        let reached = crate::chain::restorable_to(manifest.id, &names).revision;
        assert!((8..=12).contains(&reached), "{names:?}");
        assert!(names.iter().all(|id| id.end.revision <= 12 || id.after >= 22), "{names:?}");
        assert_eq!(names.last().map(|id| id.end.revision), Some(41));
    }

    #[test]
    fn merged_deltas_restore_the_same_snapshot() {
        let disk = SimDisk::new();
        let (store, manifest) = recorded(&disk, &puts(150), 5, 1);
        let before = store.deltas().unwrap();
        let state_at =
            || Catalog::new(vec![ListedLocation::list(store.clone()).unwrap()]).state_at(20_000);
        let at = state_at().unwrap();
        assert!(at.state.revision > 30, "{at:?}");
        store.unpack_at(&manifest, 151, History::Kept, "/scratch/before".as_ref()).unwrap();
        store.merge_deltas("h1").unwrap();
        let after = store.deltas().unwrap();
        assert_eq!(after.len(), before.len() - 59);
        assert_eq!(state_at().unwrap(), at);
        store.unpack_at(&manifest, 151, History::Kept, "/scratch/after".as_ref()).unwrap();
        let read = |path: &str| disk::read(&disk, path.as_ref()).unwrap();
        assert_eq!(read("/scratch/before"), read("/scratch/after"));
    }

    #[test]
    fn merging_is_limited_by_the_uncompressed_size() {
        let (store, _) = recorded(&SimDisk::new(), &puts(2), 2, 1);
        let mut position = store.ends().unwrap()[0].1;
        let mut add = |value_bytes: usize| {
            let mod_revision = position.revision + 1;
            let value = vec![0; value_bytes].into();
            let kv = KeyValue { key: "k".into(), value, mod_revision, ..KeyValue::default() };
            let events = vec![Event { kv: Some(kv), ..Event::default() }];
            let parts = vec![wire::backuppb::Part { events, ..Default::default() }];
            let delta = Delta { after: position, parts };
            position = delta.end();
            store.add_delta(delta, 1, "h1").unwrap();
            store.merge_deltas("h1").unwrap();
        };
        (0..130).for_each(|_| add(200 << 10));
        (0..200).for_each(|_| add(10));
        let deltas = store.deltas().unwrap();
        let sizes = deltas.iter().map(|(id, _)| store.read_delta(*id).unwrap().bytes());
        assert!(sizes.max() < Some(9 << 20));
        assert!(deltas.len() < 65, "small deltas after large ones are still merged");
        assert!(deltas.windows(2).all(|pair| pair[0].0.end.revision == pair[1].0.after));
        assert_eq!(deltas.last().unwrap().0.end.revision, position.revision);
    }

    #[test]
    fn missing_deltas_are_filled_and_two_writers_store_no_duplicates() {
        let disk = SimDisk::new();
        let (store, _) = recorded(&disk, &puts(60), 5, 10);
        let other = Store::new(Arc::new(disk), "/other".as_ref(), "c", "0e88c01b-0ee3");
        other.disk.create_dir_all(other.dir()).unwrap();
        let ids = |store: &Store| {
            store.deltas().unwrap().into_iter().map(|(id, _)| id).collect::<Vec<_>>()
        };
        let all = ids(&store);
        other.add_delta(store.read_delta(all[0]).unwrap(), 1, "h2").unwrap();
        other.fill_from(&store, 1, all[3].end.revision, "h2").unwrap();
        assert_eq!(ids(&other), all[..4]);
        // This delta overlaps the last stored one and extends it.
        let mut both = store.read_delta(all[3]).unwrap();
        both.parts.extend(store.read_delta(all[4]).unwrap().parts);
        other.add_delta(both, 1, "h3").unwrap();
        assert_eq!(ids(&other), all[..5]);
        assert_eq!(other.read_delta(all[4]).unwrap(), store.read_delta(all[4]).unwrap());
    }
}
