//! Takes damaged files out of use, and refills a directory from the other copies in a catalog.

mod contradicted;

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind, Write as _},
    path::PathBuf,
};

use disk::{Cursor, Open};
use spec::BackupSpec;

pub use self::contradicted::Replaced;
use crate::{
    catalog::Catalog,
    chain::gaps,
    delta::{DeltaId, Position},
    directory::ListedDirectory,
    free_space::require_free_space,
    id::BackupId,
    inventory::{FileId, ListedLocation},
    manifest::{Manifest, Verified},
    packed_delta::PackedDelta,
    packing::Hashed,
    retention::{RetentionVerdict, evaluate},
    snapshot::damaged,
    store::{Backup, Store, if_found, set_aside_in},
};

/// Refills one directory.
#[derive(Debug, Clone, Copy)]
pub struct Refill<'a> {
    /// The directory to refill.
    pub target: &'a ListedDirectory,
    /// All copies. It may include the target.
    pub catalog: &'a Catalog,
    /// The directory's retention rules. Files that they would prune are not fetched.
    pub rules: &'a BackupSpec,
    /// The state that this host's recorder has stored. Later deltas are left to the recorder.
    pub recorded: Option<BackupId>,
    /// The disk space that copies of older history must leave free.
    pub floor: u64,
    /// Distinguishes the temporary files of hosts that share the directory.
    pub host: &'a str,
    /// The Unix time.
    pub now_s: u64,
}

/// The result of a refill.
#[derive(Debug, Default)]
pub struct Refilled {
    /// The backups that were copied.
    pub backups: Vec<BackupId>,
    /// The revisions that were copied, one entry for each hole.
    pub revisions: Vec<DeltaId>,
    /// Why other files could not be copied.
    pub errors: Vec<String>,
}

impl ListedLocation {
    /// Reads a listed file and verifies its checksums.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged, `InvalidInput` if its key is missing.
    pub fn check(&self, file: FileId) -> io::Result<()> {
        match file {
            FileId::Delta(id) => {
                self.store.time_spans(id).map(drop).map_err(|it| self.classify(file, it))
            }
            FileId::Backup(id) => {
                let backup = self.inventory.backups.iter().find(|backup| backup.id == id);
                let manifest = &backup.ok_or(ErrorKind::NotFound)?.manifest;
                self.store.check(manifest.as_ref().map_err(|why| damaged(why.clone()))?)
            }
        }
    }

    /// See [`ListedDirectory::scrub`].
    pub(crate) fn scrub(&self, file: FileId, now_ms: u64) -> io::Result<Option<String>> {
        let damage = match if_found(self.check(file)) {
            Err(error) if error.kind() == ErrorKind::InvalidData => error.to_string(),
            other => return other.map(|_| None),
        };
        match file {
            FileId::Delta(id) => drop(if_found(self.store.quarantine_delta(id))?),
            FileId::Backup(id) if self.store.find(id)?.is_some() => {
                self.store.note_verified(id, &Verified::damaged(now_ms, damage.clone()))?;
            }
            // It was pruned while it was being read.
            FileId::Backup(_) => return Ok(None),
        }
        Ok(Some(damage))
    }

    /// The revisions that no delta here has, from the first backup of each epoch up to `recorded`, or in other epochs up to the last state.
    #[must_use]
    pub fn gaps(&self, recorded: Option<BackupId>) -> Vec<DeltaId> {
        let inventory = &self.inventory;
        let deltas = inventory.deltas.iter().filter(|(_, bytes)| *bytes > 0).map(|(id, _)| *id);
        let backups: Vec<BackupId> = inventory.backups.iter().map(|backup| backup.id).collect();
        let lost = inventory.quarantined.iter().map(|id| id.end);
        let ends: Vec<BackupId> = lost.chain(recorded).collect();
        let mut gaps = gaps(&backups, &deltas.collect::<Vec<_>>(), &ends);
        // A backup can be ahead of the recorder, which still has those revisions in its buffer.
        for gap in &mut gaps {
            if let Some(recorded) = recorded.filter(|recorded| recorded.epoch == gap.end.epoch) {
                gap.end.revision = gap.end.revision.min(recorded.revision);
            }
        }
        gaps.retain(|gap| gap.after < gap.end.revision);
        gaps
    }
}

impl Refill<'_> {
    /// Runs all stages of a refill, as the agent does.
    #[cfg(test)]
    pub(crate) fn run(&self) -> Refilled {
        let mut refilled = Refilled::default();
        for id in self.missing_backups() {
            match self.download(id).and_then(|manifest| self.install(&manifest)) {
                Ok(()) => refilled.backups.push(id),
                Err(error) => refilled.errors.push(format!("cannot copy backup {id}: {error}")),
            }
        }
        self.copy_deltas(refilled)
    }

    /// Copies missing and damaged deltas from other sources, and adds the outcome to `refilled`.
    #[must_use]
    pub fn copy_deltas(&self, mut refilled: Refilled) -> Refilled {
        if let Err(error) = self.refill_deltas(&mut refilled) {
            refilled.errors.push(format!("cannot copy deltas: {error}"));
        }
        refilled
    }

    /// Whether any file can be refilled, based on the listings.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let mut gaps = self.target.gaps(self.recorded).into_iter();
        !self.missing_backups().is_empty()
            || !self.target.inventory.quarantined.is_empty()
            || gaps.any(|gap| !self.available(self.target, gap).is_empty())
    }

    /// The backups that another source has intact and the retention rules would keep here, the latest first.
    #[must_use]
    pub fn missing_backups(&self) -> Vec<BackupId> {
        let own = &self.target.inventory;
        let mut all: Vec<Backup> =
            own.backups.iter().filter(|backup| backup.whole().is_some()).cloned().collect();
        let mut missing = BTreeSet::new();
        for route in self.catalog.routes() {
            let id = route.manifest.id;
            let may_spread = self.target.store.accepts_copy(route.manifest)
                || own.backups.iter().any(|backup| backup.id == id);
            if may_spread && all.iter().all(|backup| backup.id != id) {
                let verified = route.is_verified.then(|| Verified::recorded(0, Default::default()));
                all.push(Backup { verified, ..Backup::unverified(route.manifest.clone()) });
                missing.insert(id);
            }
        }
        let evaluated = evaluate(&all, &own.deltas, self.rules, self.now_s).backups.into_iter();
        let kept = evaluated.filter(|(_, verdict)| matches!(verdict, RetentionVerdict::Keep(_)));
        let (latest, base) = (all.iter().map(|it| it.id).max(), self.base(&all));
        let mut room = self.room();
        let desired = kept.map(|(backup, _)| backup).filter(|it| missing.contains(&it.id));
        let fitting = desired.filter(|backup| {
            let replaces = own.backups.iter().any(|it| it.id == backup.id);
            let fits = backup.bytes <= room;
            room = room.saturating_sub(backup.bytes);
            fits || replaces || [latest, base].contains(&Some(backup.id))
        });
        fitting.map(|backup| backup.id).collect()
    }

    /// The backup from which the latest state is restored. It and its deltas come before older history.
    fn base(&self, backups: &[Backup]) -> Option<BackupId> {
        backups.iter().filter(|it| it.is_trusted(self.rules.verify)).map(|it| it.id).max()
    }

    /// The bytes of older history that may be copied.
    fn room(&self) -> u64 {
        let Store { disk, .. } = &self.target.store;
        let free = self.target.store.dir().ancestors().find_map(|dir| disk.free_bytes(dir).ok());
        free.unwrap_or(0).saturating_sub(self.floor)
    }

    /// The name is not that of a backup's file, so taking and pruning backups leave it alone.
    fn download_path(&self) -> PathBuf {
        self.target.store.dir().join(format!("refill.part-{}", self.host))
    }

    /// Removes a download that was not installed.
    pub fn discard_download(&self) -> io::Result<()> {
        if_found(self.target.store.disk.remove_file(&self.download_path())).map(drop)
    }

    /// Copies a snapshot to a temporary file. Backups may be taken and pruned meanwhile.
    pub fn download(&self, id: BackupId) -> io::Result<Manifest> {
        let (to, part) = (&self.target.store, self.download_path());
        to.create()?;
        self.discard_download()?;
        let bytes = self.catalog.route_of(id).map_or(0, |route| route.manifest.stored.bytes);
        require_free_space(&*to.disk, to.dir(), bytes)?;
        let copied = self.catalog.read_backup(id, |from, manifest| {
            let file = to.disk.open(&part, Open::Create)?;
            file.set_len(0)?;
            let mut written = Hashed::new(Cursor::new(file));
            let mut buffered = io::BufWriter::with_capacity(1 << 20, &mut written);
            io::copy(&mut from.reader(&manifest.file_name())?, &mut buffered)?;
            buffered.flush()?;
            drop(buffered);
            if written.content() != manifest.stored {
                return Err(damaged(format!(
                    "{id} is damaged: the file's checksum does not match its manifest"
                )));
            }
            to.disk.open(&part, Open::Write)?.sync()?;
            Ok(manifest.clone())
        });
        copied.inspect_err(|_| self.discard_download().unwrap_or_default())
    }

    /// Turns the download into a backup, unless an intact copy has arrived since the target's damage or
    /// loss was noticed. No other task may write a backup meanwhile.
    pub fn install(&self, manifest: &Manifest) -> io::Result<()> {
        let (to, id) = (&self.target.store, manifest.id);
        if to.find(id)?.is_some_and(|it| it.whole().is_some()) {
            return self.discard_download();
        }
        to.finish(&self.download_path(), manifest)?;
        match self.verification_of(manifest) {
            Some(verified) => to.note_verified(id, verified),
            None => to.forget_verified(id),
        }
    }

    /// A verification holds for every copy of the same snapshot.
    fn verification_of(&self, manifest: &Manifest) -> Option<&Verified> {
        let is_same = |backup: &&Backup| {
            backup.id == manifest.id
                && backup.manifest.as_ref().is_ok_and(|it| it.snapshot == manifest.snapshot)
        };
        self.catalog.listed_backups().filter(is_same).find_map(|backup| backup.verified.as_ref())
    }

    fn refill_deltas(&self, refilled: &mut Refilled) -> io::Result<()> {
        let target = ListedLocation::list(self.target.store.clone())?;
        // Deltas that were set aside did not lead to the next backup. Other copies of them are no better.
        let rejected: Vec<DeltaId> = set_aside_in(&target.store.files()?).collect();
        for gap in target.gaps(self.recorded).into_iter().rev() {
            if rejected.iter().any(|id| id.overlaps(&gap)) {
                continue;
            }
            for run in self.available(&target, gap) {
                let copied = self.copy_revisions(run)?;
                refilled.revisions.extend(copied);
                let conflict =
                    self.catalog.first_conflict(run.end.epoch, run.after, run.end.revision);
                refilled.errors.extend(conflict.map(|it| it.to_string()));
            }
        }
        self.clear_quarantine()
    }

    /// The parts of a hole that other sources have and that the retention rules would keep.
    fn available(&self, target: &ListedLocation, gap: DeltaId) -> Vec<DeltaId> {
        let offered = self.catalog.sources().iter().flat_map(|source| &source.inventory.deltas);
        let mut offered: Vec<(DeltaId, u64)> =
            offered.filter(|(id, _)| id.overlaps(&gap)).copied().collect();
        offered.sort_by_key(|(id, _)| (id.after, std::cmp::Reverse(id.end.revision)));
        let (mut reached, mut chunks) = (gap.after, Vec::new());
        for (id, bytes) in offered {
            let revision = id.end.revision.min(gap.end.revision);
            if revision > reached {
                let end = BackupId { revision, ..id.end };
                chunks.push((DeltaId { end, after: id.after.max(reached), ..id }, bytes));
                reached = revision;
            }
        }
        let mut all = [&target.inventory.deltas[..], &chunks].concat();
        all.sort_unstable();
        let pruned = evaluate(&target.inventory.backups, &all, self.rules, self.now_s).deltas;
        chunks.retain(|(it, _)| pruned.iter().all(|(id, _)| id != it));
        if chunks.iter().map(|(_, bytes)| bytes).sum::<u64>() > self.room() {
            let base = self.base(&target.inventory.backups);
            let replaces =
                |id: &DeltaId| target.inventory.quarantined.iter().any(|it| it.overlaps(id));
            chunks.retain(|(id, _)| !id.ends_by(base) || replaces(id));
        }
        let mut runs: Vec<DeltaId> = Vec::new();
        for (chunk, _) in chunks {
            match runs.last_mut() {
                Some(run) if run.end.revision == chunk.after => run.end = chunk.end,
                _ => runs.push(chunk),
            }
        }
        runs
    }

    /// Copies a run of revisions, skipping those that are disputed or have no readable copy. Returns the parts that were copied.
    fn copy_revisions(&self, run: DeltaId) -> io::Result<Vec<DeltaId>> {
        let (to, epoch) = (&self.target.store, run.end.epoch);
        let (mut after, mut copied) = (run.after, Vec::<DeltaId>::new());
        while after < run.end.revision {
            let conflict = self.catalog.first_conflict(epoch, after, run.end.revision);
            let until = conflict.as_ref().map_or(run.end.revision, |it| it.revision - 1);
            if let Some(conflict) = conflict.filter(|_| until == after) {
                after = conflict.last_shared();
                continue;
            }
            // Whether a delta continues this history is checked whenever a chain is read.
            let from = Position { revision: after, puts: 0 };
            let read = self
                .catalog
                .read_next(epoch, from, until, |store, id| store.load_delta(id).map(Some));
            let Ok(Some(delta)) = read.and_then(|it| it.between(after, until)) else {
                after = self.catalog.next_delta_start(epoch, after).unwrap_or(run.end.revision);
                continue;
            };
            let id = write(to, &delta, self.host)?;
            match copied.last_mut() {
                Some(last) if last.end.revision == id.after => last.end = id.end,
                _ => copied.push(id),
            }
            after = id.end.revision;
        }
        Ok(copied)
    }

    /// Deletes the damaged deltas that have been replaced, or that no backup here precedes any more.
    fn clear_quarantine(&self) -> io::Result<()> {
        let target = ListedLocation::list(self.target.store.clone())?;
        let gaps = target.gaps(None);
        let oldest_s = self.now_s.saturating_sub(self.rules.keep.deltas.as_secs());
        let is_needed =
            |id: &DeltaId| id.end.at_s >= oldest_s && gaps.iter().any(|gap| gap.overlaps(id));
        let mut obsolete = target.inventory.quarantined.iter().filter(|id| !is_needed(id));
        obsolete.try_for_each(|id| target.store.remove_quarantined(*id))
    }
}

fn write(to: &Store, delta: &PackedDelta, host: &str) -> io::Result<DeltaId> {
    require_free_space(&*to.disk, to.dir(), delta.bytes())?;
    to.write_packed(delta, host).map(|(id, _)| id)
}
