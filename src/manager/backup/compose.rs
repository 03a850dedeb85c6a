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
    catalog::Catalog,
    delta::{Position, is_deletion, revision_of, row_of},
    delta_stream::Item,
    inventory::ListedLocation,
    leases::{SUBSTITUTE_TTL, UNKNOWN_TTL, leases_in},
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

/// The leases of a composed snapshot.
#[derive(Debug, Clone, Copy)]
pub enum Leases<'a> {
    /// Those of the backup and its deltas. One whose TTL was not recorded gets this many seconds.
    Recorded {
        unknown_ttl: i64,
    },
    Exactly(&'a [Lease]),
}

impl Leases<'_> {
    const DEFAULT: Self = Self::Recorded { unknown_ttl: SUBSTITUTE_TTL };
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
        self.unpack_with_leases(disk, manifest, revision, history, Leases::DEFAULT, to)
    }

    /// Like [`Catalog::unpack_at`], with another rule for the leases of the deltas.
    pub fn unpack_with_leases(
        &self,
        disk: &dyn Disk,
        manifest: &Manifest,
        revision: i64,
        history: History,
        leases: Leases<'_>,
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
                self.advance_with_leases(disk, base, revision, history, leases, to).inspect_err(
                    |error| {
                        let stop = error.get_ref().and_then(|it| it.downcast_ref::<ChainEnd>());
                        stop.into_iter().for_each(|stop| self.note_dead_end(id, stop.reached));
                    },
                )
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
        self.advance_with_leases(disk, base, until, history, Leases::DEFAULT, to)
    }

    /// Like [`Catalog::advance`]. It takes another rule for the leases.
    pub fn advance_with_leases(
        &self,
        disk: &dyn Disk,
        base: Base<'_>,
        until: i64,
        history: History,
        leases: Leases<'_>,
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
        let (leases, unknown_ttl) = match leases {
            Leases::Recorded { unknown_ttl } => (None, unknown_ttl),
            Leases::Exactly(leases) => (Some(leases.to_vec()), SUBSTITUTE_TTL),
        };
        let position = base.position;
        let revocations =
            if leases.is_some() { Revocations::default() } else { leased_keys(disk, base.file)? };
        let mut changes = Changes {
            until,
            position,
            leased: BTreeMap::new(),
            leases,
            unknown_ttl,
            revocations,
            superseded,
        };
        self.rewrite(disk, base, to, &mut changes)?;
        append_digest(disk, to)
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
    /// The TTL for a lease whose own was not recorded.
    unknown_ttl: i64,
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
                let recorded = self.leased.values().copied();
                let unknown = recorded.clone().filter(|it| it.ttl == UNKNOWN_TTL);
                let unknown = unknown.map(|it| Lease { ttl: self.unknown_ttl, ..it });
                let leases = unknown.chain(recorded.filter(|it| it.ttl != UNKNOWN_TTL));
                let leases = leases.filter(|_| self.leases.is_none());
                let leases = leases.chain(self.leases.iter().flatten().copied());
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
mod tests;
