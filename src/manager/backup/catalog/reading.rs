//! Reads a backup or a delta from the first copy that works, and records the copies that do not.

use std::io::{self, ErrorKind};

use bucket::{Refusal, StoreError};
use disk::DiskFile;

use super::{Catalog, Fault, FileId, RevisionRange};
use crate::{
    delta::{DeltaId, Position},
    id::BackupId,
    keyring::NO_KEY,
    manifest::Manifest,
    packing::unpack,
    snapshot::damaged,
    store::Store,
};

impl Catalog {
    /// Reads the snapshot of a backup and compares it with its manifest. Writes it to `to`, if given.
    pub(crate) fn read_snapshot(&self, id: BackupId, to: Option<&dyn DiskFile>) -> io::Result<()> {
        self.read_backup(id, |store, manifest| {
            to.map_or(Ok(()), |to| to.set_len(0))?;
            unpack(store.snapshot_reader(manifest)?, manifest, store.keyring(), to)
        })
    }

    /// Calls `read` for each copy of a backup until it succeeds. A full disk is blamed on the destination.
    pub(crate) fn read_backup<T>(
        &self,
        id: BackupId,
        mut read: impl FnMut(&Store, &Manifest) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut cause = damaged(format!("backup {id} has no intact copy"));
        for (index, copy) in self.copies(id) {
            let Ok(manifest) = &copy.manifest else { continue };
            match read(&self.stores[index], manifest) {
                Err(error) if !is_out_of_space(&error) => {
                    self.note_fault(index, FileId::Backup(id), &error);
                    cause = error;
                }
                result => return result,
            }
        }
        Err(cause)
    }

    /// Calls `read` for each delta with the revision after `from` until one continues from there. `read` returns `None` for a delta of
    /// a different history. The deltas up to `until` may be downloaded in advance.
    pub(crate) fn read_next<T>(
        &self,
        epoch: u64,
        from: Position,
        until: i64,
        mut read: impl FnMut(&Store, DeltaId) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        let revision = from.revision;
        self.findings.lock().replayed = Some(revision);
        let range = RevisionRange { epoch, after: revision, until };
        if self.findings.lock().remaining != Some(range) {
            self.meter.start("deltas", self.preferred_chain(range).map(|(.., bytes)| bytes).sum());
        }
        let mut cause = damaged(format!("no intact delta contains revision {}", revision + 1));
        loop {
            let mut candidates = self.deltas_with(epoch, revision + 1).into_iter();
            let is_untried = |(index, id): &(usize, DeltaId)| {
                !self.findings.lock().foreign.contains(&(*index, *id, from))
            };
            let Some((index, id)) = candidates.find(is_untried) else { return Err(cause) };
            let (bytes, rest) =
                (self.delta_bytes(index, id), RevisionRange { after: id.end.revision, ..range });
            let later = self
                .preferred_chain(rest)
                .map_while(|(of, id, bytes)| (of == index).then_some((id, bytes)));
            self.stores[index].read_ahead(std::iter::once((id, bytes)).chain(later));
            match read(&self.stores[index], id) {
                Ok(Some(result)) => {
                    self.meter.add(bytes);
                    self.findings.lock().remaining = Some(rest);
                    return Ok(result);
                }
                Ok(None) => {
                    cause = damaged(format!(
                        "{id} belongs to a different history: its revision {revision} has other writes"
                    ));
                    let fault = self.fault(index, FileId::Delta(id), &cause);
                    let mut findings = self.findings.lock();
                    findings.foreign.insert((index, id, from));
                    findings.faults.push(Fault { is_damage: false, ..fault });
                }
                Err(error) => {
                    let error = self.sources[index].classify(FileId::Delta(id), error);
                    if self.note_fault(index, FileId::Delta(id), &error) {
                        cause = error;
                    }
                }
            }
        }
    }

    /// The source, name and size of the deltas that a pass reads if none fails.
    pub(super) fn preferred_chain(
        &self,
        mut range: RevisionRange,
    ) -> impl Iterator<Item = (usize, DeltaId, u64)> {
        std::iter::from_fn(move || {
            let next = (range.after < range.until).then(|| range.after + 1)?;
            let (index, id) = *self.deltas_with(range.epoch, next).first()?;
            range.after = id.end.revision;
            Some((index, id, self.delta_bytes(index, id)))
        })
    }

    fn delta_bytes(&self, index: usize, id: DeltaId) -> u64 {
        self.findings.lock().deltas[index].get(&id).copied().unwrap_or(0)
    }

    /// Stops using a copy. Returns `false` for a delta that was merged or pruned since the listing, which is not a fault.
    pub(crate) fn note_fault(&self, index: usize, file: FileId, error: &io::Error) -> bool {
        self.findings.lock().unusable.insert((index, file));
        let is_missing = error.kind() == ErrorKind::NotFound;
        if is_missing && matches!(file, FileId::Delta(_)) {
            if let Ok(deltas) = self.sources[index].store.deltas() {
                self.findings.lock().set_deltas(index, &deltas);
            }
            return false;
        }
        let fault = self.fault(index, file, error);
        let mut findings = self.findings.lock();
        // Each further call to an unreachable source would wait for its own timeout.
        if !is_missing && StoreError::caused(error) && Refusal::of(error).is_none() {
            findings.offline.insert(index);
        }
        findings.faults.push(fault);
        true
    }

    /// Records that the deltas after a backup end at this revision.
    pub(crate) fn note_dead_end(&self, backup: BackupId, revision: i64) {
        self.findings.lock().dead_ends.insert(backup, revision);
    }

    fn fault(&self, index: usize, file: FileId, error: &io::Error) -> Fault {
        let is_damage = error.kind() == ErrorKind::InvalidData && !StoreError::caused(error);
        let reason =
            if is_damage { error.to_string() } else { format!("cannot read {file}: {error}") };
        Fault {
            location: self.sources[index].store.dir().to_owned(),
            file,
            is_damage,
            needs_key: error.kind() == NO_KEY,
            reason,
        }
    }
}

pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
    )
}
