//! Checks each deletion by an agent against the files that exist at that moment (invariants 3 and 4).
//! It does not use the product's retention.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backup::{Backup, BackupId, DeltaId, Store};
use disk::sim::SimDisk;
use parking_lot::Mutex;

use super::{
    objects::{Memory, in_bucket, in_directory},
    settings::Settings,
};

const COPY_DELETED: &str = "local copy deleted";
const TRIMMED: &str = "delta deleted for space";

/// It is called from within disk operations, so it has no access to the world.
#[derive(Debug)]
pub(crate) struct Referee {
    pub(crate) settings: Settings,
    pub(crate) bucket: Arc<Memory>,
    findings: Mutex<Findings>,
    /// The hosts that have deleted files for space since their last event about that.
    unannounced: Mutex<BTreeSet<usize>>,
    /// Set once the agents may have a reason to withdraw deltas, or an outdated view of the files.
    is_disturbed: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) violations: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) coverage: BTreeSet<&'static str>,
}

impl Referee {
    pub(crate) fn new(settings: Settings, bucket: Arc<Memory>) -> Self {
        Self {
            settings,
            bucket,
            unannounced: Mutex::default(),
            findings: Mutex::default(),
            is_disturbed: false.into(),
        }
    }

    pub(crate) fn object(&self, violation: String) {
        self.findings.lock().violations.push(violation);
    }

    /// Called when files are damaged from outside, or a member becomes corrupt.
    pub(crate) fn note_disturbance(&self) {
        self.is_disturbed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_disturbed(&self) -> bool {
        self.is_disturbed.load(Ordering::Relaxed)
    }

    /// Called when a host has committed the event, or has crashed before it could.
    pub(crate) fn excuse_event(&self, host: usize) {
        self.unannounced.lock().remove(&host);
    }

    pub(crate) fn owes_event(&self) -> bool {
        !self.unannounced.lock().is_empty()
    }

    pub(crate) fn take_findings(&self) -> Findings {
        std::mem::take(&mut self.findings.lock())
    }

    pub(crate) fn check_local_deletion(&self, host: usize, disk: &Arc<SimDisk>, path: &Path) {
        let (dir, name) = path.to_str().unwrap().rsplit_once('/').unwrap();
        let store = in_directory(disk.clone(), dir);
        let situation = self.check(&format!("host {}", host + 1), &store, name, None);
        self.unannounced
            .lock()
            .extend(matches!(situation, Some(COPY_DELETED | TRIMMED)).then_some(host));
    }

    /// `stale` is what the bucket's listings show, if that is not its content.
    pub(crate) fn check_bucket_deletion(&self, key: &str, stale: Option<Memory>) {
        let (dir, name) = key.rsplit_once('/').unwrap();
        let stale = stale.map(|it| in_bucket(Arc::new(it), dir));
        self.check("the bucket", &in_bucket(self.bucket.clone(), dir), name, stale.as_ref());
    }

    fn check(
        &self,
        location: &str,
        store: &Store,
        name: &str,
        stale: Option<&Store>,
    ) -> Option<&'static str> {
        let verdict = if let Some(Ok(id)) = name.strip_suffix(".json").map(str::parse) {
            self.findings.lock().notes.push(format!("{location} deletes backup {id}"));
            self.check_backup(store, id, stale)
        } else if let Ok(id) = name.parse() {
            self.check_delta(store, id)
        } else {
            return None;
        };
        match verdict {
            Ok(situation) => drop(self.findings.lock().coverage.insert(situation)),
            Err(why) => self.object(format!("{why}: {location} deletes {name}")),
        }
        verdict.ok()
    }

    fn check_backup(
        &self,
        store: &Store,
        id: BackupId,
        stale: Option<&Store>,
    ) -> Result<&'static str, &'static str> {
        let backups = intact(store);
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
        if backup.verified.is_some() && later.iter().all(|it| it.verified.is_none()) {
            return Err("invariant 3: the last verified backup is deleted");
        }
        if later.len() < if is_short || self.is_disturbed() { 1 } else { self.settings.keep_last } {
            return Err("invariant 4: a backup within `keep-last` is deleted");
        }
        Ok(if store.is_local() { "backup pruned" } else { "backup pruned in the bucket" })
    }

    fn check_delta(&self, store: &Store, id: DeltaId) -> Result<&'static str, &'static str> {
        let others =
            store.deltas().unwrap_or_default().into_iter().map(|it| it.0).filter(|it| *it != id);
        let others = Vec::from_iter(others.filter(|it| it.end.epoch == id.end.epoch));
        let is_held =
            |revision| others.iter().any(|it| it.after < revision && revision <= it.end.revision);
        if (id.after + 1..=id.end.revision).all(is_held) {
            return Ok("deltas merged");
        }
        let backups = intact(store);
        let base = backups.iter().find(|it| it.verified.is_some()).or_else(|| backups.first());
        let is_needed =
            base.is_none_or(|it| (it.id.epoch, it.id.revision) < (id.end.epoch, id.end.revision));
        // In a bucket, a damaged or contradicted delta is deleted instead of renamed.
        if is_needed && (store.is_local() || !self.is_disturbed()) {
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
