//! The deltas in a store. Each is one file that ends with a checksum. The names alone are enough to
//! find a chain from a backup to a revision.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, ErrorKind, Read, Write},
    sync::atomic::{AtomicU64, Ordering},
};

use disk::Open;

use super::{NOT_READ_BACK, Store};
use crate::{
    delta::{DeltaId, Position},
    delta_stream::{DeltaStream, Item, TimeSpan, describe},
    id::BackupId,
    keyring::NO_KEY,
    packed_delta::PackedDelta,
    packing::{read_back, write_synced},
    snapshot::damaged,
};

/// The prefix of an unfinished delta. The writing host and a counter follow.
const PART: &str = "delta.part-";
/// Replaces the extension `zst` or `age` of a delta that does not lead to the next backup.
const WRONG: &str = "wrong";
/// Appended to the name of a delta that fails its checksum.
pub(crate) const DAMAGED: &str = ".damaged";

/// The deltas among these files, the earliest state first.
pub(crate) fn deltas_in(files: &BTreeMap<String, u64>) -> BTreeMap<DeltaId, u64> {
    files.iter().filter_map(|(name, bytes)| Some((name.parse().ok()?, *bytes))).collect()
}

/// The deltas among these files that were set aside by [`Store::set_deltas_aside`].
pub(crate) fn set_aside_in(files: &BTreeMap<String, u64>) -> impl Iterator<Item = DeltaId> {
    let stems = files.keys().filter_map(|name| name.strip_suffix(WRONG));
    stems.filter_map(|stem| {
        ["zst", "age"].iter().find_map(|end| format!("{stem}{end}").parse().ok())
    })
}

/// The deltas among these files that were quarantined as damaged.
pub(crate) fn quarantined_in(files: &BTreeMap<String, u64>) -> impl Iterator<Item = DeltaId> {
    files.keys().filter_map(|name| name.strip_suffix(DAMAGED)?.parse().ok())
}

impl Store {
    /// Lists all deltas with their stored sizes, the earliest first.
    pub fn deltas(&self) -> io::Result<Vec<(DeltaId, u64)>> {
        Ok(deltas_in(&self.files()?).into_iter().collect())
    }

    /// Opens a delta for reading one event at a time.
    pub(crate) fn stream_delta(&self, id: DeltaId) -> io::Result<DeltaStream> {
        let opened = self.decrypted(id).and_then(|packed| DeltaStream::new(id, packed));
        opened.map_err(|error| describe(id, error))
    }

    fn decrypted(&self, id: DeltaId) -> io::Result<Box<dyn Read>> {
        let packed: Box<dyn Read> = Box::new(BufReader::new(self.reader(&id.to_string())?));
        if id.is_encrypted { self.keyring.decrypt(packed) } else { Ok(packed) }
    }

    /// The uncompressed size of a delta. Builds before 1.1.0 did not record it, so theirs are read in full.
    pub fn plain_delta_bytes(&self, id: DeltaId) -> io::Result<u64> {
        const FRAME_HEADER_MAX: u64 = 18;
        let mut header = Vec::new();
        self.decrypted(id)?.take(FRAME_HEADER_MAX).read_to_end(&mut header)?;
        match zstd::zstd_safe::get_frame_content_size(&header) {
            Ok(Some(bytes)) => Ok(bytes),
            _ => Ok(self.stream_delta(id)?.summarise()?.bytes),
        }
    }

    /// The times of all revisions of a delta.
    pub fn time_spans(&self, id: DeltaId) -> io::Result<Vec<TimeSpan>> {
        let (mut stream, mut spans) = (self.stream_delta(id)?, Vec::new());
        while let Some(item) = stream.next_item()? {
            if let Item::Span(span) = item {
                spans.push(span);
            }
        }
        Ok(spans)
    }

    /// Reads and verifies a delta, which stays compressed.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged, `InvalidInput` if its key is missing.
    pub(crate) fn load_delta(&self, id: DeltaId) -> io::Result<PackedDelta> {
        self.verify_delta(id, self.read_file(&id.to_string())?)
    }

    /// Reads a delta that was set aside. Its name no longer shows whether it is encrypted.
    pub(crate) fn load_set_aside(&self, id: DeltaId) -> io::Result<PackedDelta> {
        let content = disk::read(&*self.disk, &self.path(&id.to_string())?.with_extension(WRONG))?;
        self.verify_delta(DeltaId { is_encrypted: content.starts_with(b"age-"), ..id }, content)
    }

    fn verify_delta(&self, id: DeltaId, mut content: Vec<u8>) -> io::Result<PackedDelta> {
        if id.is_encrypted {
            let stored = std::mem::take(&mut content);
            content.reserve(stored.len());
            let decrypted = self.keyring.decrypt(Box::new(&*stored));
            let read = decrypted.and_then(|mut it| it.read_to_end(&mut content));
            read.map_err(|error| describe(id, error))?;
        }
        PackedDelta::verify(id, content.into())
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

    /// Stores the revisions of `delta` that follow the last stored delta. `host` distinguishes the
    /// temporary files of several writers.
    /// `listed` is a current listing of the deltas.
    ///
    /// # Errors
    /// Also fails if the directory does not exist, because a backup must come first.
    pub(crate) fn append_delta(
        &self,
        delta: PackedDelta,
        host: &str,
        listed: &[(DeltaId, u64)],
    ) -> io::Result<()> {
        let last = listed.iter().rfind(|(id, _)| id.end.epoch == delta.id().end.epoch);
        // Other hosts may write to a shared directory.
        let new = delta.between(last.map_or(i64::MIN, |(last, _)| last.end.revision), i64::MAX)?;
        new.map_or(Ok(()), |new| self.write_packed(&new, host).map(drop))
    }

    /// Writes a delta with this store's keys. Returns its name and stored size.
    pub(crate) fn write_packed(
        &self,
        delta: &PackedDelta,
        host: &str,
    ) -> io::Result<(DeltaId, u64)> {
        /// Makes temporary names unique, because a hung write may still be running.
        static WRITES: AtomicU64 = AtomicU64::new(0);
        let id = DeltaId { is_encrypted: self.keyring.encrypts(), ..delta.id() };
        let encrypt =
            |to: &mut dyn Write| self.keyring.encrypt(to, |to| to.write_all(delta.content()));
        if self.bucket.is_some() {
            let mut stored = Vec::new();
            encrypt(&mut stored)?;
            let bytes = stored.len() as u64;
            return self.replace_file(&id.to_string(), stored).map(|()| (id, bytes));
        }
        let number = WRITES.fetch_add(1, Ordering::Relaxed);
        let part = self.dir.join(format!("{PART}{host}-{number}"));
        let write = || -> io::Result<(DeltaId, u64)> {
            let written = write_synced(self.disk.open(&part, Open::Create)?, encrypt)?;
            if read_back(self.disk.open(&part, Open::Read)?)? != written {
                return Err(damaged(NOT_READ_BACK));
            }
            self.disk.rename(&part, &self.dir.join(id.to_string()))?;
            Ok((id, written.0))
        };
        write().inspect_err(|_| self.disk.remove_file(&part).unwrap_or_default())
    }

    /// Removes this host's unfinished deltas after a crash.
    pub(crate) fn clear_deltas(&self, host: &str) -> io::Result<()> {
        let start = format!("{PART}{host}-");
        let items = self.disk.list(self.on_disk()?)?;
        let left = items.into_iter().filter(|item| {
            let number = item.name.strip_prefix(&start);
            number.is_some_and(|number| number.parse::<u64>().is_ok())
        });
        left.into_iter().try_for_each(|item| self.disk.remove_file(&item.path))
    }

    /// Renames the deltas between two backups so that they are no longer used. Called when they do
    /// not lead from the first backup to the second.
    pub(crate) fn set_deltas_aside(&self, after: BackupId, until: BackupId) -> io::Result<()> {
        let is_wrong = |id: &DeltaId| {
            id.end.epoch == until.epoch
                && id.after < until.revision
                && id.end.revision > after.revision
        };
        let wrong = self.deltas()?.into_iter().map(|(id, _)| id).filter(is_wrong);
        wrong.into_iter().try_for_each(|id| self.set_delta_aside(id))
    }

    pub(crate) fn set_delta_aside(&self, id: DeltaId) -> io::Result<()> {
        let path = self.path(&id.to_string())?;
        self.disk.rename(&path, &path.with_extension(WRONG))
    }

    /// Returns the positions from which recording can continue in the newest epoch: the end of the
    /// last delta, and the last backup if that is later. Files that are damaged or cannot be
    /// decrypted are ignored.
    pub fn ends(&self) -> io::Result<Vec<(BackupId, Position)>> {
        let (mut ends, mut known) = (Vec::new(), None);
        if let Some((id, _)) = self.deltas()?.last() {
            known = Some(id.end);
            match self.stream_delta(*id).and_then(DeltaStream::summarise) {
                Ok(summary) => ends.push((id.end, summary.end)),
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
