//! The model of the worker. Each action takes effect at one moment, and its result arrives later.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
};

use super::{
    files::{Truth, delta},
    world::World,
};
use crate::{
    Backup, Change, Conflict, Contradicted, Deletion, DeltaId, FileId, Inventory, ListedLocation,
    ScrubReport, Store,
    budget::Budget,
    reconcile::{
        Action, BackupCopy, Comparison, Duty, Finding, Kind, Measurement, Outcome, Stamp, Step,
        Task,
    },
};

pub(super) const BACKUP_BYTES: u64 = 4 << 20;
pub(super) const BUDGET: Budget = Budget {
    database: Some(BACKUP_BYTES),
    snapshot: BACKUP_BYTES,
    replayed: BACKUP_BYTES,
    backup: BACKUP_BYTES,
    has_scratch: false,
    verifies: true,
};

fn failure<T>(kind: ErrorKind) -> io::Result<T> {
    Err(kind.into())
}

impl World {
    pub(super) fn work(&mut self, host: usize, task: &Task) -> Outcome {
        let (at, mut outcome) = (self.place_of(&task.at.store), Outcome::default());
        if at != host && !self.is_up(at) || self.chance(self.trouble / 2) {
            outcome.error = Some(ErrorKind::ConnectionReset.into());
        } else {
            match self.act(at, task, &mut outcome) {
                Ok(finding) => outcome.finding = finding,
                Err(error) => outcome.error = Some(error),
            }
        }
        let (kind, Outcome { changes, error, .. }) = (task.action.kind(), &outcome);
        if !changes.is_empty() || error.is_some() || matches!(kind, Kind::Compare | Kind::Test) {
            let files = changes.iter().map(|change| match change {
                Change::Backup(it) => format!(" +backup {}", it.id.revision),
                Change::Delta(id, _) => format!(" +{}..{}", id.after, id.end.revision),
                Change::Deleted(FileId::Backup(id)) => format!(" -backup {}", id.revision),
                Change::Deleted(FileId::Delta(id)) | Change::Discarded(id) => {
                    format!(" -{}..{}", id.after, id.end.revision)
                }
            });
            self.note(format_args!(
                "h{host} {kind:?} in {at}:{} {error:?}",
                String::from_iter(files)
            ));
        }
        if outcome.changes.is_empty() {
            return outcome;
        }
        self.changes += 1;
        self.reached.extend(
            (at != host && self.hosts[host].duty == Duty::StandIn).then_some("stand-in uploads"),
        );
        if self.chance(self.trouble) {
            self.reached.insert("result lost");
            self.note("its result is lost");
            return failure(ErrorKind::TimedOut).into();
        }
        outcome
    }

    fn act(&mut self, at: usize, task: &Task, outcome: &mut Outcome) -> io::Result<Finding> {
        let changes = &mut outcome.changes;
        match &task.action {
            Action::List(_) => return Ok(self.list(at, &task.at.inventory)),
            Action::Probe => {}
            Action::Measure(_) => return Ok(self.measure(at)),
            Action::Check(files) => {
                let damage =
                    Vec::from_iter(files.iter().filter_map(|it| self.places[at].scrub(*it)));
                self.reached.extend(damage.first().map(|_| "damage found"));
                return Ok(Finding::Checked(ScrubReport { damage, ..ScrubReport::default() }));
            }
            Action::Confirm { files, same_as } => {
                return Ok(self.confirm(at, files, same_as.as_ref()));
            }
            Action::Compare { range, purpose } => {
                let mut all = self.sources(task);
                all.retain(|it| *purpose != Comparison::Routine || *it != self.bucket());
                all.push(at);
                let conflict = self.conflict(&all, range.after, range.until);
                let is_complete =
                    conflict.is_some() || self.sources(task).len() == task.sources.len();
                return Ok(Finding::Compared { conflict, is_complete });
            }
            Action::Test { backup, after } => {
                return Ok(self.test(at, task, *after, backup.id.revision));
            }
            Action::Copy { transfer, step } => return self.copy(at, transfer, step, outcome),
            Action::CopyDeltas { base, .. }
                if at == self.bucket() && self.places[at].backup(*base).is_none() =>
            {
                return Ok(Finding::Outdated);
            }
            Action::CopyDeltas { runs, .. } => return self.copy_deltas(at, task, runs, outcome),
            Action::Mark { id, result, .. } => {
                let Some(found) = self.places[at].backup(*id) else { return Ok(Finding::Outdated) };
                changes.push(
                    self.places[at].apply(Change::Backup(Box::new(found.with_result(result)))),
                );
            }
            Action::Prune(deletions) => {
                return self.delete(at, task, &task.at.inventory, deletions, changes);
            }
            Action::Relieve(removal) if self.places[at].free() > removal.free_max => {
                return Ok(Finding::Outdated);
            }
            Action::Relieve(removal) => {
                return self.delete(
                    at,
                    task,
                    &removal.listing.inventory,
                    &removal.deletions(),
                    changes,
                );
            }
            Action::Withdraw { wrong, stored, set_aside } => {
                self.withdraw(at, *wrong, stored, set_aside.is_some(), changes);
            }
            Action::Merge(ids) => return self.merge(at, ids, changes),
            Action::Discard(ids) => {
                changes.extend(ids.iter().map(|id| self.places[at].apply(Change::Discarded(*id))));
            }
        }
        Ok(Finding::Nothing)
    }

    fn measure(&self, at: usize) -> Finding {
        let (store, free) = (self.places[at].store.clone(), self.places[at].free());
        let listings = vec![ListedLocation { store, inventory: self.inventory(at) }];
        Finding::Measured(Measurement { listings, budget: BUDGET, free, written: 0 })
    }

    fn sources(&self, task: &Task) -> Vec<usize> {
        let all = task.sources.iter().map(|it| self.place_of(&it.store));
        all.filter(|it| self.is_up(*it) || task.at.store.is_object_store()).collect()
    }

    /// A stale listing of the bucket lacks the last file, unless the caller knows to look for it.
    fn list(&mut self, at: usize, known: &Inventory) -> Finding {
        let (mut inventory, mut stamps) = (self.inventory(at), BTreeMap::new());
        if at < self.bucket() {
            stamps.extend(inventory.usable_files().into_iter().map(|file| {
                let is_rotten = self.places[at].truth(file) == Some(Truth::Rotten);
                (file, Stamp { bytes: u64::from(is_rotten), modified: None })
            }));
        } else if self.chance(self.trouble) {
            inventory.deltas.pop_if(|last| !known.deltas.contains(last));
        }
        Finding::Listing { inventory, stamps, warning: None }
    }

    fn confirm(
        &mut self,
        at: usize,
        files: &[FileId],
        same_as: Option<&(Store, Vec<DeltaId>)>,
    ) -> Finding {
        let differs = same_as.is_some_and(|(local, runs)| {
            let both = [at, self.place_of(local)];
            runs.iter().any(|it| self.conflict(&both, it.after, it.end.revision).is_some())
        });
        let failed = files
            .iter()
            .find(|it| matches!(self.places[at].truth(**it), None | Some(Truth::Rotten)));
        if let Some(&file) = failed.or_else(|| files.last().filter(|_| differs)) {
            return Finding::Unconfirmed { file, damage: self.places[at].scrub(file) };
        }
        self.reached.insert("off-host copy confirmed");
        Finding::Nothing
    }

    fn conflict(&self, places: &[usize], after: i64, until: i64) -> Option<Conflict> {
        let revision = self.odd.filter(|it| (after + 1..=until).contains(it))?;
        let copy = |truth| {
            places.iter().map(|at| &self.places[*at]).find_map(|files| {
                let (id, ..) = files.deltas_with(revision).find(|it| it.2 == truth)?;
                Some((files.store.dir().to_owned(), id))
            })
        };
        Some(Conflict { revision, files: [copy(Truth::Intact)?, copy(Truth::Wrong)?] })
    }

    fn test(&mut self, at: usize, task: &Task, after: i64, until: i64) -> Finding {
        let mut found = Contradicted::default();
        let Some(odd) = self.odd.filter(|it| (after + 1..=until).contains(it)) else {
            return Finding::Contradicted(found);
        };
        let wrong = self.places[at].deltas_with(odd).filter(|it| it.2 == Truth::Wrong);
        found.deltas = wrong.map(|it| (it.0, odd)).collect();
        for &(id, _) in found.deltas.iter().filter(|_| task.at.store.is_local()) {
            self.reached.insert("wrong delta set aside");
            self.places[at].apply(Change::Deleted(FileId::Delta(id)));
            self.places[at].listed.set_aside.push(id);
            self.places[at].disturbed = Some(self.now);
            for revision in id.after + 1..=id.end.revision {
                let sources = self.sources(task);
                let mut copies =
                    sources.iter().flat_map(|it| self.places[*it].deltas_with(revision));
                let Some((from, ..)) = copies.find(|it| it.2 == Truth::Intact) else { continue };
                drop(copies);
                self.places[at].add_delta(
                    delta(revision - 1, revision, from.end.at_s),
                    1,
                    Truth::Intact,
                );
            }
        }
        Finding::Contradicted(found)
    }

    fn copy(
        &mut self,
        at: usize,
        copy: &BackupCopy,
        step: &Step,
        outcome: &mut Outcome,
    ) -> io::Result<Finding> {
        let (from, id) = (self.place_of(&copy.from), copy.manifest.id);
        match (step, self.places[at].backup(id)) {
            (Step::Abandon, _) => {}
            (_, Some(present)) => outcome.changes.push(Change::Backup(Box::new(present))),
            (Step::Install(verified), None) => {
                let new = Backup {
                    verified: verified.clone(),
                    ..Backup::unverified(copy.manifest.clone())
                };
                outcome.changes.push(self.places[at].add_backup(new));
            }
            _ if !self.is_up(from) && at < self.bucket() => {
                return failure(ErrorKind::HostUnreachable);
            }
            _ if self.places[at].free() < copy.floor + BACKUP_BYTES => {
                return failure(ErrorKind::StorageFull);
            }
            _ => match self.places[from].truth(FileId::Backup(id)) {
                None => return failure(ErrorKind::NotFound),
                Some(Truth::Rotten) => {
                    outcome.suspects.push((copy.from.dir().to_owned(), FileId::Backup(id)));
                    return failure(ErrorKind::InvalidData);
                }
                _ => {
                    return Ok(Finding::Sending {
                        progress: String::new(),
                        is_complete: self.chance(60),
                    });
                }
            },
        }
        Ok(Finding::Nothing)
    }

    fn copy_deltas(
        &mut self,
        at: usize,
        task: &Task,
        runs: &[DeltaId],
        outcome: &mut Outcome,
    ) -> io::Result<Finding> {
        let (sources, mut skipped, mut conflict) = (self.sources(task), Vec::new(), None);
        for run in runs {
            let mut after = run.after;
            while after < run.end.revision {
                let dispute = self.conflict(&sources, after, run.end.revision);
                let until = dispute.as_ref().map_or(run.end.revision, |it| it.revision - 1);
                let mut found = None;
                for files in sources.iter().map(|it| &self.places[*it]) {
                    for (id, bytes, truth) in files.deltas_with(after + 1) {
                        if truth != Truth::Rotten {
                            found.get_or_insert((id, bytes, truth));
                        } else if found.is_none() {
                            outcome
                                .suspects
                                .push((files.store.dir().to_owned(), FileId::Delta(id)));
                        }
                    }
                }
                let Some((from, bytes, truth)) = found.filter(|_| after < until) else {
                    skipped.push(delta(after, after + 1, run.end.at_s));
                    (after, conflict) = (after + 1, conflict.or(dispute));
                    continue;
                };
                if self.chance(self.trouble / 2) {
                    return failure(ErrorKind::ConnectionReset);
                }
                let id = delta(after, from.end.revision.min(until), from.end.at_s);
                let truth = if self.odd.is_some_and(|it| id.contains(1, it)) {
                    truth
                } else {
                    Truth::Intact
                };
                outcome.changes.push(self.places[at].add_delta(id, bytes, truth));
                after = id.end.revision;
            }
        }
        Ok(if skipped.is_empty() {
            Finding::Nothing
        } else {
            Finding::Skipped { runs: crate::runs(&skipped), conflict }
        })
    }

    fn delete(
        &mut self,
        at: usize,
        task: &Task,
        planned: &Inventory,
        deletions: &[Deletion],
        changes: &mut Vec<Change>,
    ) -> io::Result<Finding> {
        self.check_plan(planned, deletions);
        if at < self.bucket() && !self.places[at].listed.has_all_of(planned) {
            return Ok(Finding::Outdated);
        }
        if !self.may_delete(&self.places[at].listed, deletions) {
            assert!(
                self.places[at].disturbed.is_some(),
                "only the guard has stopped {deletions:?}"
            );
            return failure(ErrorKind::Other);
        }
        for &Deletion { file, .. } in deletions {
            if !changes.is_empty() && self.chance(self.trouble) {
                self.reached.insert("deletion fails halfway");
                return failure(ErrorKind::Other);
            }
            let is_for_space = task.action.kind() == Kind::Relieve;
            if is_for_space && self.places[at].truth(file).is_some() {
                self.hosts[at].deleted_for_space.push(file);
            }
            self.reached.insert(match file {
                _ if is_for_space => "deleted for space",
                FileId::Backup(_) => "backup pruned",
                FileId::Delta(_) => "delta pruned",
            });
            changes.push(self.places[at].apply(Change::Deleted(file)));
        }
        Ok(Finding::Nothing)
    }

    fn withdraw(
        &mut self,
        at: usize,
        wrong: DeltaId,
        stored: &[DeltaId],
        compares: bool,
        changes: &mut Vec<Change>,
    ) {
        let (files, odd) = (&mut self.places[at], self.odd.unwrap());
        let is_correct = |id: &DeltaId| {
            id.contains(1, odd) && files.truth(FileId::Delta(*id)) == Some(Truth::Intact)
        };
        if compares && stored.iter().any(is_correct) {
            return;
        }
        for &id in stored {
            let before = delta(id.after, wrong.after, id.end.at_s);
            for part in [before, DeltaId { after: wrong.end.revision, ..id }] {
                changes.extend(
                    (part.after < part.end.revision)
                        .then(|| files.add_delta(part, 1, Truth::Intact)),
                );
            }
            changes.push(files.apply(Change::Deleted(FileId::Delta(id))));
        }
        files.disturbed = Some(self.now);
        self.reached.insert("wrong delta withdrawn");
    }

    fn merge(
        &mut self,
        at: usize,
        ids: &[DeltaId],
        changes: &mut Vec<Change>,
    ) -> io::Result<Finding> {
        let mut truth = Truth::Intact;
        for &id in ids {
            match self.places[at].truth(FileId::Delta(id)) {
                None => return failure(ErrorKind::NotFound),
                Some(Truth::Rotten) => return Ok(Finding::Unmergeable(id)),
                Some(Truth::Wrong) => truth = Truth::Wrong,
                Some(Truth::Intact) => {}
            }
        }
        let into =
            DeltaId { after: ids.iter().map(|it| it.after).min().unwrap(), ..ids[ids.len() - 1] };
        changes.push(self.places[at].add_delta(into, 1 << 20, truth));
        let replaced = ids.iter().filter(|id| **id != into);
        changes
            .extend(replaced.map(|id| self.places[at].apply(Change::Deleted(FileId::Delta(*id)))));
        self.reached.insert("deltas merged");
        Ok(Finding::Nothing)
    }
}
