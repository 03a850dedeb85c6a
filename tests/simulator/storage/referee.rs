//! Checks each deletion by an agent against the files that exist at that moment (invariants 3 and 4).
//! It does not use the product's retention.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use backup::{Backup, BackupId, DeltaId, FileId, Revisions, Store};
use disk::sim::SimDisk;
use parking_lot::Mutex;

use super::{
    excuses::{Excuses, overlap},
    objects::{Memory, in_bucket, in_directory},
    settings::Settings,
};

const COPY_DELETED: &str = "local copy deleted";
const MERGED: &str = "deltas merged";
const TRIMMED: &str = "delta deleted for space";

/// It is called from within disk operations, so it has no access to the world.
#[derive(Debug)]
pub(crate) struct Referee {
    pub(crate) settings: Settings,
    /// The number of hosts, which is also the index of the bucket.
    hosts: usize,
    pub(crate) bucket: Arc<Memory>,
    findings: Mutex<Findings>,
    /// The files that each host has deleted for space, and that no event has named yet.
    unannounced: Mutex<Vec<(usize, FileId)>>,
    pub(crate) excuses: Mutex<Excuses>,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) violations: Vec<String>,
    pub(crate) notes: Vec<String>,
    /// The kind of each assertion, and whether it was excused.
    pub(crate) checks: Vec<(&'static str, bool)>,
    pub(crate) coverage: BTreeSet<&'static str>,
}

impl Referee {
    pub(crate) fn new(settings: Settings, hosts: usize, bucket: Arc<Memory>) -> Self {
        Self {
            hosts,
            settings,
            bucket,
            unannounced: Mutex::default(),
            findings: Mutex::default(),
            excuses: Mutex::default(),
        }
    }

    pub(crate) fn object(&self, violation: String) {
        self.findings.lock().violations.push(violation);
    }

    pub(crate) fn note_situation(&self, situation: &'static str) {
        self.findings.lock().coverage.insert(situation);
    }

    /// Counts an assertion that has an excuse, and returns whether it passes.
    #[expect(clippy::fn_params_excessive_bools, reason = "every assertion has these two parts")]
    fn holds(&self, kind: &'static str, is_true: bool, is_excused: bool) -> bool {
        self.findings.lock().checks.push((kind, !is_true && is_excused));
        is_true || is_excused
    }

    /// Called when a host has deleted a file for space.
    pub(crate) fn await_event(&self, host: usize, file: FileId) {
        let (FileId::Backup(end) | FileId::Delta(DeltaId { end, .. })) = file;
        // After a long jump of a clock, the retention deletes such files without an event.
        let may_expire =
            self.excuses.lock().may_expire_now(end.at_s * 1000, self.settings.keep_deltas);
        self.holds("event for a deletion", !may_expire, true);
        self.unannounced.lock().extend((!may_expire).then_some((host, file)));
    }

    /// Called when a host has committed an event about disk space.
    pub(crate) fn note_event(&self, host: usize, text: &str) {
        let ranges = Vec::from_iter(text.split("the deltas of revisions ").filter_map(|it| {
            let mut numbers = it.split([' ', ',', '.']).step_by(2).map(str::parse::<i64>);
            Some(numbers.next()?.ok()?..=numbers.next()?.ok()?)
        }));
        let is_named = |file: &FileId| match file {
            FileId::Backup(id) => text.contains(&id.to_string()),
            FileId::Delta(id) => {
                (id.after + 1..=id.end.revision).all(|at| ranges.iter().any(|it| it.contains(&at)))
            }
        };
        let is_shortened = text.contains("more that the agent's log names");
        self.unannounced.lock().retain(|it| it.0 != host || !is_shortened && !is_named(&it.1));
    }

    /// The first deletion for space that lacks its event.
    pub(crate) fn owed_event(&self) -> Option<String> {
        let (host, file) = *self.unannounced.lock().first()?;
        Some(format!("host {} has deleted {file} for space", host + 1))
    }

    pub(crate) fn take_findings(&self) -> Findings {
        std::mem::take(&mut self.findings.lock())
    }

    /// Returns the file if it is deleted for space.
    pub(crate) fn check_local_deletion(
        &self,
        host: usize,
        disk: &Arc<SimDisk>,
        path: &Path,
    ) -> Option<FileId> {
        let (dir, name) = path.to_str()?.rsplit_once('/')?;
        let (file, situation) = self.check(host, &in_directory(disk.clone(), dir), name, None)?;
        matches!(situation, COPY_DELETED | TRIMMED).then_some(file)
    }

    /// `stale` is what the bucket's listings show, if that is not its content.
    pub(crate) fn check_bucket_deletion(&self, key: &str, stale: Option<Memory>) {
        let (dir, name) = key.rsplit_once('/').unwrap();
        let stale = stale.map(|it| in_bucket(Arc::new(it), dir));
        self.check(self.hosts, &in_bucket(self.bucket.clone(), dir), name, stale.as_ref());
    }

    fn check(
        &self,
        location: usize,
        store: &Store,
        name: &str,
        stale: Option<&Store>,
    ) -> Option<(FileId, &'static str)> {
        let shown =
            if store.is_local() { format!("host {}", location + 1) } else { "the bucket".into() };
        let (file, verdict) = if let Some(Ok(id)) = name.strip_suffix(".json").map(str::parse) {
            self.findings.lock().notes.push(format!("{shown} deletes backup {id}"));
            (FileId::Backup(id), self.check_backup(location, store, id, stale))
        } else {
            let id = name.parse().ok()?;
            (FileId::Delta(id), self.check_delta(location, store, id))
        };
        match verdict {
            Ok(MERGED) => self.note_situation(MERGED),
            Ok(situation) => {
                self.note_situation(situation);
                self.release(store, file);
            }
            Err(why) => self.object(format!("{why}: {shown} deletes {name}")),
        }
        Some((file, verdict.ok()?))
    }

    /// If a size limit deletes a file, it excuses the loss of the revisions up to the next backup.
    fn release(&self, store: &Store, file: FileId) {
        let may_trim = self.settings.has_small_disks && !self.settings.has_bucket();
        if !may_trim && self.settings.max_bytes.is_none() {
            return;
        }
        let (files, held) = (backup::ListedLocation::list(store.clone()), Revisions::of(file));
        let Ok(files) = files.map(|it| it.inventory) else { return };
        if may_trim || self.settings.max_bytes < Some(files.stored_bytes()) {
            let later = files.backups.iter().map(|it| it.id).filter(|it| it.epoch == held.epoch);
            let next = later.map(|it| it.revision).filter(|it| *it > held.last).min();
            let last = next.map_or(held.last, |it| it - 1);
            self.excuses.lock().released.push(Revisions { last, ..held });
        }
    }

    /// The number of backups from this state on that the agents may wrongly count in a location.
    fn damaged_backups(&self, location: usize, from: BackupId) -> usize {
        let excuses = self.excuses.lock();
        let backups = excuses.active().filter(|it| it.is_backup && it.location == location);
        let states = backups.map(|it| (it.revisions.epoch, it.revisions.last));
        states.filter(|it| *it >= (from.epoch, from.revision)).count()
    }

    fn check_backup(
        &self,
        location: usize,
        store: &Store,
        id: BackupId,
        stale: Option<&Store>,
    ) -> Result<&'static str, &'static str> {
        let (backups, verifies) = (intact(store), self.settings.verifies);
        // A stale listing hides that the snapshot is missing.
        let seemingly_intact = stale.map_or_default(intact);
        let later = Vec::from_iter(backups.iter().filter(|it| it.id > id));
        let Some(backup) = backups.iter().chain(&seemingly_intact).find(|it| it.id == id) else {
            return Err("invariant 4: a damaged backup is not left to the operator");
        };
        let in_bucket = || intact(&in_bucket(self.bucket.clone(), store.directory_name()));
        let is_short = self.settings.has_small_disks && store.is_local();
        if is_short
            && later.len() < self.settings.keep_last
            && in_bucket()
                .iter()
                .any(|it| it.id == id && it.verified.is_some() >= backup.verified.is_some())
        {
            return Ok(COPY_DELETED);
        }
        if backup.is_trusted(verifies) && later.iter().all(|it| !it.is_trusted(verifies)) {
            return Err("invariant 3: the last verified backup is deleted");
        }
        let required = if is_short { 1 } else { self.settings.keep_last };
        let damaged = self.damaged_backups(location, id);
        let may_count = !later.is_empty() && later.len() + damaged >= required;
        if !self.holds("`keep-last`", later.len() >= required, may_count) {
            return Err("invariant 4: a backup within `keep-last` is deleted");
        }
        let is_unlimited = !is_short && self.settings.max_bytes.is_none();
        if let Some(period) = self.settings.period.filter(|_| is_unlimited) {
            let periods = BTreeSet::from_iter(later.iter().map(|it| period.of(it.id.at_s)));
            let excuses = self.excuses.lock();
            let age_ms = excuses.now_ms.saturating_sub(id.at_s * 1000);
            let early_ms = excuses.jumps.iter().map(|it| it.ahead_ms).max().unwrap_or(0).max(0);
            let exceeds = |ms| self.settings.max_age.is_some_and(|it| ms + 1000 > base::millis(it));
            let is_free =
                periods.len() > 1 || periods.contains(&period.of(id.at_s)) || exceeds(age_ms);
            let is_excused = damaged > 0 || exceeds(age_ms + early_ms.unsigned_abs());
            if !self.holds("periodic retention", is_free, is_excused) {
                return Err("invariant 4: the latest backup of a period is deleted");
            }
        }
        Ok(if store.is_local() { "backup pruned" } else { "backup pruned in the bucket" })
    }

    fn check_delta(
        &self,
        location: usize,
        store: &Store,
        id: DeltaId,
    ) -> Result<&'static str, &'static str> {
        let others =
            store.deltas().unwrap_or_default().into_iter().map(|it| it.0).filter(|it| *it != id);
        let others = Vec::from_iter(others.filter(|it| it.end.epoch == id.end.epoch));
        let is_held =
            |revision| others.iter().any(|it| it.after < revision && revision <= it.end.revision);
        if (id.after + 1..=id.end.revision).all(is_held) {
            return Ok(MERGED);
        }
        let backups = intact(store);
        let base = backups.iter().find(|it| it.is_trusted(self.settings.verifies));
        let is_needed = !id.ends_by(base.or_else(|| backups.first()).map(|it| it.id));
        // In a bucket, a damaged or contradicted delta is deleted instead of renamed.
        let (revisions, name) = (Revisions::of(FileId::Delta(id)), id.to_string());
        let is_withdrawn = self.excuses.lock().active().any(|it| {
            it.location == location && it.name == name
                || it.is_corruption() && overlap(it.revisions, revisions)
        });
        let is_excused =
            !store.is_local() && (is_withdrawn || self.damaged_backups(location, id.end) > 0);
        if !self.holds("newest deltas", !is_needed, is_excused) {
            return Err("invariant 3: a delta after the last verified backup is deleted");
        }
        // On small disks, `keep-deltas` outlasts the life.
        let has_base =
            backups.iter().any(|it| it.id.epoch == id.end.epoch && it.id.revision <= id.after);
        Ok(if self.settings.has_small_disks && store.is_local() && has_base {
            TRIMMED
        } else {
            "delta pruned"
        })
    }
}

/// The latest first.
fn intact(store: &Store) -> Vec<Backup> {
    store.list().unwrap_or_default().into_iter().filter(|it| it.whole().is_some()).collect()
}
