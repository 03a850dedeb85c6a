//! The deltas in a folder of backups. Of each there is one file, which ends with a digest; a name says all that is needed to find the way
//! from a backup to a revision.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, Read},
    sync::atomic::{AtomicU64, Ordering},
};

use disk::Open;

use super::{NOT_READ_BACK, Store};
use crate::{
    chain::to_merge,
    delta::{Delta, DeltaId, Position},
    id::BackupId,
    keyring::NO_KEY,
    packing::LEVEL,
    snapshot::damaged,
};

/// Unfinished, before the name of the host that writes it, and a number.
const PART: &str = "delta.part-";
/// No delta that is read is larger, before it is compressed: one that many small ones were made of, or a single revision.
const BYTES_MAX: u64 = 1 << 30;
/// Small ones are made one up to this.
const MERGED_BYTES_MAX: u64 = 16 << 20;
/// In the place of `zst` or `age`: the delta does not lead to the next backup.
const WRONG: &str = "wrong";
/// Appended to the name of a delta that fails its checksum.
const DAMAGED: &str = ".damaged";

/// The deltas among these files, the earliest state first.
pub(crate) fn deltas_in(files: &BTreeMap<String, u64>) -> BTreeMap<DeltaId, u64> {
    files.iter().filter_map(|(name, bytes)| Some((name.parse().ok()?, *bytes))).collect()
}

/// Those that were set aside.
pub(crate) fn set_aside_in(files: &BTreeMap<String, u64>) -> impl Iterator<Item = DeltaId> {
    let stems = files.keys().filter_map(|name| name.strip_suffix(WRONG));
    stems.filter_map(|stem| {
        ["zst", "age"].iter().find_map(|end| format!("{stem}{end}").parse().ok())
    })
}

/// Those that were found damaged.
pub(crate) fn quarantined_in(files: &BTreeMap<String, u64>) -> impl Iterator<Item = DeltaId> {
    files.keys().filter_map(|name| name.strip_suffix(DAMAGED)?.parse().ok())
}

impl Store {
    /// All deltas, the earliest state first, with what each takes.
    ///
    /// # Errors
    /// The system's.
    pub fn deltas(&self) -> io::Result<Vec<(DeltaId, u64)>> {
        Ok(deltas_in(&self.files()?).into_iter().collect())
    }

    /// Reads a delta.
    ///
    /// # Errors
    /// `InvalidData`: it is damaged. `InvalidInput`: no key opens it. Else the system's.
    pub fn read_delta(&self, id: DeltaId) -> io::Result<Delta> {
        let stored = self.read_file(&id.to_string())?;
        let told = |error: io::Error| match error.kind() {
            NO_KEY => io::Error::new(NO_KEY, format!("{id} is encrypted: {error}")),
            _ => damaged(format!("{id} is damaged: {error}")),
        };
        let mut packed: Box<dyn Read> = Box::new(&*stored);
        if id.is_encrypted {
            packed = self.keyring.decrypt(packed).map_err(told)?;
        }
        let decoder = zstd::stream::read::Decoder::new(packed).map_err(told)?;
        let mut content = Vec::new();
        decoder.take(BYTES_MAX).read_to_end(&mut content).map_err(told)?;
        Delta::decode(id, &content)
    }

    /// Renames a damaged delta, so that no listing offers it any more.
    pub(crate) fn quarantine_delta(&self, id: DeltaId) -> io::Result<()> {
        let (name, new_name) = (id.to_string(), format!("{id}{DAMAGED}"));
        if self.bucket.is_none() {
            return self.disk.rename(&self.path(&name)?, &self.path(&new_name)?);
        }
        self.replace_file(&new_name, self.read_file(&name)?)?;
        self.invalidate_file(&name)
    }

    pub(crate) fn remove_quarantined(&self, id: DeltaId) -> io::Result<()> {
        self.remove_file(&format!("{id}{DAMAGED}"))
    }

    /// Adds what a delta has beyond those that are there; `host` tells the unfinished files of several writers apart.
    ///
    /// # Errors
    /// The system's, also if the folder is not there: a backup comes first. Then no such delta is there.
    pub fn add_delta(&self, delta: Delta, epoch: u64, host: &str) -> io::Result<()> {
        let last = self.last_delta(epoch)?.map_or(i64::MIN, |last| last.end.revision);
        // Others may write to a shared folder.
        match delta.since(last) {
            Some(new) => self.write_delta(&new, epoch, host).map(drop),
            None => Ok(()),
        }
    }

    /// Whether deltas are missing before this revision that another folder may have.
    ///
    /// # Errors
    /// The system's.
    pub fn lacks_deltas(&self, (epoch, before): (u64, i64)) -> io::Result<bool> {
        let last = self.last_delta(epoch)?.map(|last| last.end);
        let last = last.or(self.list_ids()?.last().copied().filter(|id| id.epoch == epoch));
        Ok(last.is_none_or(|last| last.revision < before))
    }

    /// The last delta of an epoch.
    fn last_delta(&self, epoch: u64) -> io::Result<Option<DeltaId>> {
        let deltas = self.deltas()?.into_iter().map(|(id, _)| id);
        Ok(deltas.filter(|id| id.end.epoch == epoch).max())
    }

    /// Returns its name and what it takes.
    pub(crate) fn write_delta(
        &self,
        delta: &Delta,
        epoch: u64,
        host: &str,
    ) -> io::Result<(DeltaId, u64)> {
        /// A write that hung may go on beside the next one.
        static WRITES: AtomicU64 = AtomicU64::new(0);
        let id = DeltaId { is_encrypted: self.keyring.encrypts(), ..delta.id(epoch) };
        let mut packed = Vec::new();
        self.keyring
            .encrypt(&mut packed, |to| zstd::stream::copy_encode(&*delta.encode(), to, LEVEL))?;
        let added = (id, packed.len() as u64);
        if self.bucket.is_some() {
            return self.replace_file(&id.to_string(), packed).map(|()| added);
        }
        let number = WRITES.fetch_add(1, Ordering::Relaxed);
        let part = self.folder.join(format!("{PART}{host}-{number}"));
        let written = || -> io::Result<()> {
            let file = self.disk.open(&part, Open::Create)?;
            file.set_len(0)?;
            file.write_at(&packed, 0)?;
            file.sync()?;
            if disk::read(&*self.disk, &part)? != packed {
                return Err(damaged(NOT_READ_BACK));
            }
            self.disk.rename(&part, &self.folder.join(id.to_string()))
        };
        written().inspect_err(|_| self.disk.remove_file(&part).unwrap_or_default())?;
        Ok(added)
    }

    /// Removes what a crash has left of deltas that this host was writing.
    ///
    /// # Errors
    /// The system's.
    pub fn clear_deltas(&self, host: &str) -> io::Result<()> {
        let start = format!("{PART}{host}-");
        let items = self.disk.list(self.on_disk()?)?;
        let left = items.into_iter().filter(|item| {
            let number = item.name.strip_prefix(&start);
            number.is_some_and(|number| number.parse::<u64>().is_ok())
        });
        left.into_iter().try_for_each(|item| self.disk.remove_file(&item.path))
    }

    /// Copies the deltas of another folder that come after all that are here, up to a revision.
    ///
    /// # Errors
    /// The system's, or a delta there is damaged.
    pub fn fill_from(
        &self,
        other: &Self,
        (epoch, until): (u64, i64),
        host: &str,
    ) -> io::Result<()> {
        let last = self.last_delta(epoch)?.map(|last| last.end.revision);
        for (id, _) in other.deltas()? {
            let is_new = id.end.epoch == epoch && id.end.revision <= until;
            if is_new && last.is_none_or(|last| id.end.revision > last) {
                match other.read_delta(id) {
                    // One that is damaged or of an earlier key must not keep the later ones out.
                    Err(error) if [NO_KEY, ErrorKind::InvalidData].contains(&error.kind()) => {}
                    delta => self.add_delta(delta?, epoch, host)?,
                }
            }
        }
        Ok(())
    }

    /// Makes one file of many small ones, when there are enough.
    ///
    /// # Errors
    /// The system's, or one is damaged or does not follow the one before; then all is there, and some of it maybe twice.
    pub fn merge_deltas(&self, host: &str) -> io::Result<()> {
        self.merge_among(&mut deltas_in(&self.files()?), host)
    }

    /// The same for who knows which are there; `known` is kept up to date.
    pub(crate) fn merge_among(
        &self,
        known: &mut BTreeMap<DeltaId, u64>,
        host: &str,
    ) -> io::Result<()> {
        // What is encrypted stays so, and without a key it cannot be read.
        let is_open = |(id, _): &(DeltaId, u64)| !id.is_encrypted || self.keyring.encrypts();
        let deltas: Vec<_> = known.clone().into_iter().filter(is_open).collect();
        let (mut merged, mut bytes, mut replaced) = (None::<Delta>, 0, Vec::new());
        for (id, _) in to_merge(&deltas) {
            let delta = self.read_delta(*id)?;
            bytes += delta.bytes();
            if bytes > MERGED_BYTES_MAX && replaced.len() > 1 {
                break;
            }
            replaced.push(*id);
            // One that begins no later has all that came before it.
            let Some(merged) = merged.as_mut().filter(|it| it.after.revision < id.after) else {
                merged = Some(delta);
                continue;
            };
            let end = merged.end();
            let Some(new) = delta.since(end.revision) else { continue };
            if new.after != end {
                return Err(damaged(format!("{id} does not follow the one before")));
            }
            merged.parts.extend(new.parts);
        }
        let (Some(merged), [first, _, ..]) = (merged, &*replaced) else { return Ok(()) };
        let (name, bytes) = self.write_delta(&merged, first.end.epoch, host)?;
        known.insert(name, bytes);
        for id in replaced.into_iter().filter(|id| *id != name) {
            self.remove_delta(id)?;
            known.remove(&id);
        }
        Ok(())
    }

    /// Renames the deltas between two backups, so that nothing reads them any more: they do not lead from one to the other.
    ///
    /// # Errors
    /// The system's.
    pub fn set_deltas_aside(&self, (after, until): (BackupId, BackupId)) -> io::Result<()> {
        let is_wrong = |id: &DeltaId| {
            id.end.epoch == until.epoch
                && id.after < until.revision
                && id.end.revision > after.revision
        };
        let wrong = self.deltas()?.into_iter().map(|(id, _)| id).filter(is_wrong);
        wrong.into_iter().try_for_each(|id| {
            let path = self.path(&id.to_string())?;
            self.disk.rename(&path, &path.with_extension(WRONG))
        })
    }

    /// Deletes a delta.
    ///
    /// # Errors
    /// The system's.
    pub fn remove_delta(&self, id: DeltaId) -> io::Result<()> {
        self.remove_file(&id.to_string())
    }

    /// Where what is recorded of the newest epoch ends: the last delta's end, and the last backup's state if that is later. One that is
    /// damaged, or of another key, tells nothing.
    ///
    /// # Errors
    /// The system's.
    pub fn ends(&self) -> io::Result<Vec<(BackupId, Position)>> {
        let (mut ends, mut known) = (Vec::new(), None);
        if let Some((id, _)) = self.deltas()?.last() {
            known = Some(id.end);
            match self.read_delta(*id) {
                Ok(delta) => ends.push((id.end, delta.end())),
                Err(error) if [ErrorKind::InvalidData, NO_KEY].contains(&error.kind()) => {}
                Err(error) => return Err(error),
            }
        }
        let last = self.list_ids()?.last().copied().filter(|id| known.is_none_or(|end| end < *id));
        if let Some(id) = last {
            let facts = self.find(id)?.and_then(|backup| Some(backup.manifest.ok()?.facts));
            let position = facts.and_then(|facts| {
                Some((id, Position { revision: facts.revision, puts: facts.puts? }))
            });
            ends.extend(position);
            ends.retain(|(end, _)| end.epoch == id.epoch);
        }
        Ok(ends)
    }
}
