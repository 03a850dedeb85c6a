//! Carries out the reconciler's actions in one location. It decides nothing, but declines a change
//! if the location is no longer as the plan assumed.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;

use super::{
    scrub::stamps,
    task::{Action, BackupCopy, Comparison, Finding, Kind, Outcome, Step, Task},
};
use crate::{
    catalog::{Catalog, RevisionRange},
    chain::missing,
    contradicted::{Contradicted, Reference},
    copy::{Limits, Stage, Transfer},
    deletion::Deletion,
    delta::DeltaId,
    directory::Directory,
    id::BackupId,
    inventory::{Change, FileId, Inventory, ListedLocation},
    polled::PolledDirectory,
    scratch::Scratch,
    store::{Store, if_found},
    store_listing::{Depth, relist},
};

/// The state that the actions in one location share. Those of different slots may run at once.
#[derive(Debug)]
pub struct Worker {
    /// Distinguishes the temporary files of hosts that share a directory.
    host: String,
    /// The local file from which an upload resumes after a restart.
    checkpoint: PathBuf,
    polled: Arc<Mutex<PolledDirectory>>,
    /// The files of an object store's backups, at its last listing. A directory has an entry once
    /// it has a backup.
    names: Mutex<Option<BTreeMap<String, u64>>>,
    transfers: Mutex<BTreeMap<Kind, Transfer>>,
}

/// What an action needs from the host.
#[derive(Debug)]
pub struct Surroundings {
    pub now: Instant,
    pub wall_ms: u64,
    /// Whether the cluster verifies its backups.
    pub verifies: bool,
    /// `max-copy-bytes-per-second`.
    pub copy_rate: Option<u64>,
    /// The recorder's last state. It must be read before the files, so that it is not ahead of them.
    pub recorded: Option<BackupId>,
    /// For [`Action::Test`].
    pub scratch: Option<Scratch>,
}

impl Worker {
    #[must_use]
    pub fn new(host: &str, checkpoint: PathBuf, polled: Arc<Mutex<PolledDirectory>>) -> Self {
        Self {
            host: host.to_owned(),
            checkpoint,
            polled,
            names: Mutex::default(),
            transfers: Mutex::default(),
        }
    }

    /// Blocks. [`Action::Probe`] and [`Action::Measure`] are left to the caller.
    #[must_use]
    pub fn run(&self, Directory(to): &Directory, task: &Task, at: &Surroundings) -> Outcome {
        let mut outcome = Outcome::default();
        if let Err(error) = self.try_run(to, task, at, &mut outcome) {
            outcome.error = Some(error);
        }
        outcome
    }

    fn try_run(
        &self,
        to: &Store,
        task: &Task,
        at: &Surroundings,
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        let (known, changes) = (&task.at.inventory, &mut outcome.changes);
        let listed = || ListedLocation { store: to.clone(), inventory: known.clone() };
        outcome.finding = match &task.action {
            Action::Probe | Action::Measure(_) => return Err(ErrorKind::Unsupported.into()),
            Action::List(depth) if to.is_object_store() => self.list_store(to, known, *depth)?,
            Action::List(_) => self.list_directory(to, at)?,
            Action::Check(files) => {
                Finding::Checked(Directory(listed()).scrub_all(files, at.wall_ms))
            }
            Action::Confirm { files, same_as } => {
                return confirm(listed(), files, same_as.as_ref(), at, outcome);
            }
            Action::Compare { range, purpose } => compare(task, *range, *purpose),
            Action::Test { backup, after } => {
                let (catalog, mut found) = (catalog(task, |_| true), Contradicted::default());
                let reference = Reference::unpack(
                    &catalog,
                    backup,
                    at.scratch.as_ref().ok_or(ErrorKind::InvalidInput)?,
                )?;
                let refill = |found| reference.refill(to, &catalog, at.recorded, &self.host, found);
                let mut tested = reference.test(to, *after, &mut found);
                if to.is_local() {
                    tested = tested.and_then(|()| refill(&mut found));
                }
                outcome.finding = Finding::Contradicted(found);
                return tested;
            }
            Action::Copy { transfer, step } => return self.copy(to, transfer, step, at, outcome),
            Action::CopyDeltas { runs, base } => {
                return self.copy_deltas(to, task, (runs, *base), outcome);
            }
            Action::Mark { id, snapshot, result } => {
                let is_same =
                    |it: &crate::Backup| it.whole().is_some_and(|it| it.snapshot == *snapshot);
                let Some(found) = to.find(*id)?.filter(is_same) else { return outdated(outcome) };
                if found.verified.is_none() {
                    to.note_verified(*id, result)?;
                }
                changes.push(Change::Backup(Box::new(found.with_result(result))));
                Finding::Nothing
            }
            Action::Prune(deletions) => return self.delete(to, known, deletions, at, outcome),
            Action::Relieve(removal) if to.disk.free_bytes(to.dir())? > removal.free_max => {
                Finding::Outdated
            }
            Action::Relieve(removal) => {
                return self.delete(
                    to,
                    &removal.listing.inventory,
                    &removal.deletions(),
                    at,
                    outcome,
                );
            }
            Action::Withdraw { wrong, stored, set_aside } => {
                listed().withdraw(*wrong, stored, set_aside.as_ref(), changes)?;
                Finding::Nothing
            }
            Action::Merge(ids) => {
                to.merge(ids, &self.host, changes)?.map_or(Finding::Nothing, Finding::Unmergeable)
            }
            Action::Discard(ids) => {
                ids.iter().try_for_each(|id| {
                    to.discard(*id).map(|()| changes.push(Change::Discarded(*id)))
                })?;
                Finding::Nothing
            }
        };
        Ok(())
    }

    fn list_store(&self, to: &Store, known: &Inventory, depth: Depth) -> io::Result<Finding> {
        let mut names = self.names.lock().clone().unwrap_or_default();
        let (inventory, warning) = relist(to, known, depth, &mut names)?;
        *self.names.lock() = Some(names);
        Ok(Finding::Listing { inventory, stamps: BTreeMap::new(), warning })
    }

    fn list_directory(&self, to: &Store, at: &Surroundings) -> io::Result<Finding> {
        let (listed, modified) = self.polled.lock().poll(to.clone(), at.now)?;
        // A directory that is no longer mounted would look empty.
        if to.exists()? && self.names.lock().is_none() {
            if self.transfers.lock().is_empty() {
                // A crash may have left them. The next copy reports one that cannot be removed.
                for kind in [Kind::Backup, Kind::History] {
                    to.disk.remove_file(&self.working_file(to, kind)).unwrap_or_default();
                }
            }
            // Another host may have written the backup to a shared directory.
            if listed.inventory.latest().is_some() && to.remember().is_ok() {
                *self.names.lock() = Some(BTreeMap::new());
            }
        }
        let stamps = stamps(&listed, modified)?;
        Ok(Finding::Listing {
            inventory: Inventory { recorded: at.recorded, ..listed.inventory },
            stamps,
            warning: None,
        })
    }

    /// The name is not that of a backup's file, so taking and pruning backups leave it alone.
    fn working_file(&self, to: &Store, kind: Kind) -> PathBuf {
        match kind {
            _ if to.is_object_store() => self.checkpoint.clone(),
            Kind::Backup => to.dir().join(format!("copy.part-{}", self.host)),
            _ => to.dir().join(format!("refill.part-{}", self.host)),
        }
    }

    fn copy(
        &self,
        to: &Store,
        copy: &BackupCopy,
        step: &Step,
        at: &Surroundings,
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        let BackupCopy { kind, from, manifest, floor } = copy;
        // A step that hangs must not hold the lock.
        let started = self.transfers.lock().remove(kind).filter(|it| it.is_of(from, manifest));
        let mut transfer = started.unwrap_or_else(|| {
            let limits = Limits { floor: *floor, rate: at.copy_rate };
            Transfer::new(
                from.clone(),
                &Directory(to.clone()),
                manifest.clone(),
                self.working_file(to, *kind),
                limits,
            )
        });
        let sent = match step {
            Step::Abandon => return transfer.abandon(),
            Step::Install(verified) => {
                let installed = transfer.install(verified.as_ref())?;
                outcome.changes.push(Change::Backup(Box::new(installed)));
                return Ok(());
            }
            Step::Send => transfer.step(),
        };
        match transfer.stage() {
            Stage::New => {}
            Stage::Archived => outcome.finding = Finding::Archived,
            Stage::Present(backup) => outcome.changes.push(Change::Backup(backup)),
            stage => {
                let is_complete = matches!(stage, Stage::Complete);
                outcome.finding = Finding::Sending { progress: transfer.progress(), is_complete };
                self.transfers.lock().insert(*kind, transfer);
            }
        }
        if sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidData) {
            outcome.suspects.push((from.dir().to_owned(), FileId::Backup(manifest.id)));
        }
        outcome.bytes = sent?;
        Ok(())
    }

    fn copy_deltas(
        &self,
        to: &Store,
        task: &Task,
        (runs, base): (&[DeltaId], BackupId),
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        // An emptied object store must not seem to be up to date until its next listing.
        if to.is_object_store() && to.lacks_manifest(base) {
            return outdated(outcome);
        }
        let mut catalog = sources(task.sources.iter().map(|it| (**it).clone()));
        // A slow object store must not delay what a host can supply.
        catalog.spare_object_stores();
        let mut copied = Vec::new();
        let written =
            runs.iter().try_for_each(|run| to.copy_deltas(&catalog, *run, &self.host, &mut copied));
        // Each is read back.
        outcome.bytes = copied.iter().map(|(_, bytes)| 2 * bytes).sum();
        outcome.changes.extend(copied.iter().map(|(id, bytes)| Change::Delta(*id, *bytes)));
        let faults = catalog.faults().into_iter().filter(|it| it.is_damage);
        outcome.suspects.extend(faults.map(|it| (it.location, it.file)));
        written?;
        let left = missing(runs, &Vec::from_iter(copied.iter().map(|(id, _)| *id)));
        let runs = Vec::from_iter(left.into_iter().map(|(run, after)| DeltaId { after, ..run }));
        let conflict = runs
            .iter()
            .find_map(|it| catalog.first_conflict(it.end.epoch, it.after, it.end.revision));
        if !runs.is_empty() {
            outcome.finding = Finding::Skipped { runs, conflict };
        }
        Ok(())
    }

    fn delete(
        &self,
        to: &Store,
        planned: &Inventory,
        deletions: &[Deletion],
        at: &Surroundings,
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        // An object store may take minutes to list, so only the guard reads it again.
        if !to.is_object_store()
            && !self.polled.lock().poll(to.clone(), at.now)?.0.inventory.has_all_of(planned)
        {
            return outdated(outcome);
        }
        let listed = planned.backups.iter().rev().map(|it| it.id);
        to.delete_among(listed, deletions, at.verifies, |it| {
            outcome.changes.push(Change::Deleted(it.file));
        })?;
        match self.names.lock().clone() {
            _ if deletions.iter().all(|it| matches!(it.file, FileId::Delta(_))) => Ok(()),
            Some(names) if to.is_object_store() => to.clear_among(&names),
            _ => to.clear(),
        }
    }
}

#[expect(clippy::unnecessary_wraps, reason = "it ends an action")]
fn outdated(outcome: &mut Outcome) -> io::Result<()> {
    outcome.finding = Finding::Outdated;
    Ok(())
}

fn sources(all: impl Iterator<Item = ListedLocation>) -> Catalog {
    let mut all = Vec::from_iter(all);
    ListedLocation::merge_shared(&mut all);
    Catalog::new(all)
}

/// The task's location, and those of its sources for which `includes` holds.
fn catalog(task: &Task, includes: impl Fn(&Store) -> bool) -> Catalog {
    let others = task.sources.iter().filter(|it| includes(&it.store));
    let mut all = Vec::from_iter(std::iter::once(&task.at).chain(others).map(|it| (**it).clone()));
    all.sort_by_key(|it| it.store.is_object_store());
    sources(all.into_iter())
}

fn compare(task: &Task, range: RevisionRange, purpose: Comparison) -> Finding {
    // Hosts return digests, but the deltas of an object store must be downloaded.
    let catalog = catalog(task, |it| purpose != Comparison::Routine || !it.is_object_store());
    let conflict = catalog.first_conflict(range.epoch, range.after, range.until);
    Finding::Compared { is_complete: conflict.is_some() || catalog.faults().is_empty(), conflict }
}

/// Reads the files up to the first that fails. A damaged one is taken out of use, so that it is
/// copied again.
fn confirm(
    mut listed: ListedLocation,
    files: &[FileId],
    same_as: Option<&(Store, Vec<DeltaId>)>,
    at: &Surroundings,
    outcome: &mut Outcome,
) -> io::Result<()> {
    for &file in files {
        outcome.finding = Finding::Unconfirmed { file, damage: None };
        // The listing may have a cached manifest.
        if let FileId::Backup(id) = file {
            let Some(found) = listed.store.find(id)?.filter(|it| it.whole().is_some()) else {
                return Ok(());
            };
            listed.inventory.apply(&Change::Backup(Box::new(found)));
        }
        match if_found(listed.check(file)) {
            Ok(Some(())) => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let marked = listed.scrub(file, at.wall_ms);
                let damage = marked.unwrap_or_else(|cause| {
                    Some(format!("{error}, and cannot be marked as such: {cause}"))
                });
                outcome.finding = Finding::Unconfirmed { file, damage };
                return Ok(());
            }
            other => return other.map(drop),
        }
    }
    // The destination may have got its deltas from a corrupt member's host. The local ones are then
    // no copies, and may be the only correct ones.
    for (local, run) in
        same_as.iter().flat_map(|(local, runs)| runs.iter().map(move |run| (local, run)))
    {
        let range =
            RevisionRange { epoch: run.end.epoch, after: run.after, until: run.end.revision };
        if let Some(own) = local.digest(range)?
            && listed.store.digest(range)? != Some(own)
        {
            return Ok(());
        }
    }
    outcome.finding = Finding::Nothing;
    Ok(())
}
