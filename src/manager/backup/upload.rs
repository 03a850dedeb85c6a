//! Copies a host's backups and deltas to an object store in short steps. The parts of a backup
//! can be sent concurrently with the deltas, and the caller can stop after any step.
//!
//! Nothing is deleted because a local directory lacks it. The retention rules are applied to the
//! store's own content.

mod directories;
mod job;
mod listing;
mod recheck;
#[cfg(test)]
mod tests;
mod transfer;
mod verifications;
mod withdrawal;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    path::PathBuf,
    time::Duration,
};

use bucket::Refusal;
use spec::BackupSpec;

pub use self::job::{PartJob, PartOutcome};
use self::{
    directories::{CALL_MAX, Directories, Listed},
    job::Work,
    listing::{Manifests, PendingListing},
    transfer::{Transfer, progress},
};
use crate::{
    chain::missing,
    delta::DeltaId,
    directory::Directory,
    id::BackupId,
    inventory::{FileId, Inventory},
    manifest::Manifest,
    retention::evaluate,
    store::{Backup, Store, deltas_in, ids},
};

/// The most deltas that one step sends or deletes.
const DELTAS_A_STEP: usize = 20;
/// A step waits this long for a listing that it has started, then continues without it.
const LISTING_WAIT: Duration = Duration::from_secs(1);

/// Uploads to one object store. It caches the store's content, because listings cost money and may
/// be stale.
#[derive(Debug)]
pub struct Uploader {
    store: Store,
    /// The retention rules; `None` if another host prunes.
    desired: Option<BackupSpec>,
    directories: Directories,
    /// The file that records the parts of the upload in progress.
    checkpoint: PathBuf,
    backups: BTreeMap<BackupId, Backup>,
    deltas: BTreeMap<DeltaId, u64>,
    /// Damaged deltas. They are deleted once their revisions have been sent again or pruned.
    quarantined: Vec<DeltaId>,
    /// The files of backups at the last listing; `None` until the first one has finished.
    backup_files: Option<BTreeMap<String, u64>>,
    /// Set if another listing must be started.
    next_listing: Option<Manifests>,
    listing: Option<PendingListing>,
    listing_wait: Duration,
    /// The backup to send next, and its directory.
    next: Option<(Store, Manifest)>,
    transfer: Option<Transfer>,
    /// The progress of the upload while a [`PartJob`] has it.
    running: Option<String>,
    /// Backups pruned from the store. They are not sent again while a directory still has them.
    pruned: BTreeSet<BackupId>,
    /// Deltas up to this state were pruned and are not sent again.
    pruned_deltas: Option<BackupId>,
    /// Deltas that a directory has set aside, and whose revisions have been removed from the store.
    withdrawn: BTreeSet<DeltaId>,
    /// A warning that the store keeps such a delta. Its removal is retried after the next listing.
    unwithdrawn: Option<String>,
    /// Backups that are marked as damaged in a directory and have already been examined.
    examined: BTreeSet<BackupId>,
    /// Deltas that cannot be read, with their directory.
    unreadable: BTreeSet<(PathBuf, DeltaId)>,
    /// The number of failed backup reads. Each failure rotates the order of the directories.
    read_failures: usize,
    /// Whether the store has changed since it was pruned.
    has_changed: bool,
    /// Why pruning failed. Uploads continue, and pruning is retried after the next listing.
    unpruned: Option<String>,
    /// How the store has refused the last deletion. If it is denied, pruning is left to lifecycle rules.
    deletion_refusal: Option<Refusal>,
    /// Why the last listing failed, or which objects it skipped.
    listing_warning: Option<String>,
}

/// The result of one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Step {
    /// Bytes sent or read back.
    pub bytes: u64,
    /// Whether the next step should run immediately.
    pub has_more: bool,
}

/// The known content of an object store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uploaded {
    /// The last backup.
    pub backup: Option<BackupId>,
    /// The last verified backup.
    pub verified: Option<BackupId>,
    /// The state that the last backup and the deltas lead to.
    pub restorable_to: Option<BackupId>,
    /// The progress of the current backup upload.
    pub progress: Option<String>,
    /// A warning about failed pruning, a missing key or skipped objects.
    pub warning: Option<String>,
    /// Whether pruning is left to the store's lifecycle rules.
    pub is_deletion_denied: bool,
}

impl Uploader {
    /// Creates an uploader for a [`Store::remote`]. `checkpoint` is a local file, used only by this
    /// uploader, from which an upload resumes after a restart. Without `desired`, it neither prunes
    /// nor merges.
    #[must_use]
    pub fn new(
        Directory(store): Directory,
        desired: Option<BackupSpec>,
        checkpoint: PathBuf,
    ) -> Self {
        Self {
            store,
            desired,
            directories: Directories::new(CALL_MAX),
            checkpoint,
            backups: BTreeMap::new(),
            deltas: BTreeMap::new(),
            quarantined: Vec::new(),
            backup_files: None,
            next_listing: Some(Manifests::Reread),
            listing: None,
            listing_wait: LISTING_WAIT,
            next: None,
            transfer: None,
            running: None,
            pruned: BTreeSet::new(),
            pruned_deltas: None,
            withdrawn: BTreeSet::new(),
            unwithdrawn: None,
            examined: BTreeSet::new(),
            unreadable: BTreeSet::new(),
            read_failures: 0,
            has_changed: true,
            unpruned: None,
            deletion_refusal: None,
            listing_warning: None,
        }
    }

    /// Makes the next step list the store again, in case another host has changed it.
    pub fn refresh(&mut self) {
        self.next_listing.get_or_insert(Manifests::Cached);
    }

    /// Like [`Uploader::refresh`], and also reads the manifests that appear unchanged.
    pub const fn reread(&mut self) {
        self.next_listing = Some(Manifests::Reread);
    }

    #[must_use]
    pub fn uploaded(&self) -> Uploaded {
        let (last, deltas) = (self.whole().next_back(), self.delta_ids());
        let unpruned = self.unpruned.as_ref().filter(|_| !self.is_deletion_denied());
        let unpruned = unpruned.map(|why| format!("cannot delete old backups: {why}"));
        let kept = self.backups.values().rev().filter_map(Backup::whole);
        Uploaded {
            backup: last.map(|it| it.id),
            verified: self.whole().rfind(|it| it.verified.is_some()).map(|it| it.id),
            restorable_to: last.map(|it| it.restorable_to(&deltas)),
            progress: self
                .transfer
                .as_ref()
                .map(|it| it.progress(&self.store.meter))
                .or_else(|| self.running.clone()),
            warning: self
                .store
                .keyring()
                .missing_key(kept)
                .or_else(|| self.directories.warning())
                .or_else(|| self.unwithdrawn.clone())
                .or(unpruned)
                .or_else(|| self.listing_warning.clone()),
            is_deletion_denied: self.is_deletion_denied(),
        }
    }

    /// The files of the store as they were last listed or written; `None` before the first listing.
    #[must_use]
    pub fn inventory(&self) -> Option<Inventory> {
        self.is_listed().then(|| Inventory {
            backups: self.backups.values().rev().cloned().collect(),
            deltas: self.deltas.clone().into_iter().collect(),
            quarantined: self.quarantined.clone(),
            ..Inventory::default()
        })
    }

    /// Sends some deltas and one part of a backup, the latest state first, and prunes. After an
    /// error, the next step resumes where this one failed.
    pub fn step(&mut self, dirs: &[Directory], now_s: u64) -> io::Result<Step> {
        let step = self.step_without_part(dirs, now_s)?;
        let Some(job) = self.next_part() else { return Ok(step) };
        Ok(Step { bytes: step.bytes + self.finish_part(job.run(now_s))?, has_more: true })
    }

    /// Like [`Uploader::step`], for a caller that runs [`Uploader::next_part`] concurrently.
    pub fn step_without_part(&mut self, dirs: &[Directory], now_s: u64) -> io::Result<Step> {
        self.try_step(dirs, now_s).inspect_err(|_| self.refresh())
    }

    #[must_use]
    pub const fn has_backup_to_send(&self) -> bool {
        self.next.is_some() || self.is_sending()
    }

    /// Whether the upload of a backup has started.
    #[must_use]
    pub const fn is_sending(&self) -> bool {
        self.transfer.is_some() || self.running.is_some()
    }

    /// The job to run after a successful step. No other follows until [`Uploader::finish_part`].
    pub fn next_part(&mut self) -> Option<PartJob> {
        let (progress, work) = match self.transfer.take() {
            Some(it) => (it.progress(&self.store.meter), Work::Continue(it.into())),
            None => self.next.take().map(|it| {
                (progress(&it.1, 0, "sent", &self.store.meter), Work::Begin(it.into()))
            })?,
        };
        self.running = Some(progress);
        let (directories, to) = (self.directories.clone(), self.store.clone());
        Some(PartJob { work, directories, to, checkpoint: self.checkpoint.clone() })
    }

    /// Publishes the backup if this part was its last. Returns the bytes transferred.
    pub fn finish_part(&mut self, outcome: PartOutcome) -> io::Result<u64> {
        let PartOutcome { transfer, mut bytes } = outcome;
        self.running = None;
        match transfer {
            Some(it) if it.is_done() => bytes = self.publish(it.manifest()).and(bytes),
            // A later backup must not wait for one that the store refuses.
            Some(it) if it.cannot_start() => {}
            Some(it) => self.transfer = (!it.is_abandoned()).then_some(it),
            None => self.read_failures += usize::from(bytes.is_err()),
        }
        bytes.inspect_err(|_| self.refresh())
    }

    fn try_step(&mut self, dirs: &[Directory], now_s: u64) -> io::Result<Step> {
        self.update_listing()?;
        let in_turn = dirs.iter().cycle().skip(self.read_failures).take(dirs.len()).map(|it| &it.0);
        let dirs = self.directories.list(in_turn)?;
        let next = if self.has_backup_to_send() { None } else { self.next_backup(&dirs)? };
        self.send_verifications(&dirs, now_s)?;
        if self.is_listed() && self.unwithdrawn.is_none() {
            self.withdraw_deltas(&dirs)?;
        }
        let mut step = self.send_deltas(&dirs)?;
        // Prune only after the deltas are sent, because a backup may be kept just as their base.
        let is_idle = self.listing.is_none() && !self.is_sending() && !step.has_more;
        if self.has_changed && self.unpruned.is_none() && is_idle {
            let error = self.prune(now_s).err();
            if let Some(error) = &error {
                self.deletion_refusal = Refusal::of(error);
            }
            self.unpruned = error.map(|error| error.to_string());
            step.has_more = self.has_changed;
        }
        if let Some((dir, manifest)) = next {
            self.next = Some((dir.clone(), manifest));
        }
        Ok(step)
    }

    /// Starts a listing if one is due, and updates the cache if one has finished.
    fn update_listing(&mut self) -> io::Result<()> {
        let was_stale = self.next_listing.is_some();
        let (listing, wait) = match self.listing.take() {
            Some(listing) => (listing, Duration::ZERO),
            None if was_stale => {
                let is_cached = self.next_listing.take() == Some(Manifests::Cached);
                let files = self.backup_files.clone().filter(|_| is_cached).unwrap_or_default();
                let (backups, deltas) = (self.backups.clone(), self.deltas.clone());
                (
                    PendingListing::start(self.store.clone(), backups, deltas, files)?,
                    self.listing_wait,
                )
            }
            None => return Ok(()),
        };
        let Some(result) = listing.poll(wait, &self.backups, &self.deltas) else {
            self.listing = Some(listing);
            return if was_stale { self.check_reachable() } else { Ok(()) };
        };
        let content = result.inspect_err(|error| {
            self.listing_warning = Some(format!("cannot list the backups: {error}"));
        })?;
        (self.backups, self.deltas) = (content.backups, content.deltas);
        (self.quarantined, self.listing_warning) = (content.quarantined, content.warning);
        self.backup_files = Some(content.backup_files);
        self.unreadable.clear();
        (self.has_changed, self.unpruned, self.unwithdrawn) = (true, None, None);
        Ok(())
    }

    /// Distinguishes an outage from a long listing, by asking for a backup that cannot exist.
    fn check_reachable(&self) -> io::Result<()> {
        match self.store.find(BackupId { epoch: 0, revision: 0, at_s: 0 }) {
            Err(error) if Refusal::of(&error).is_none() => Err(error),
            _ => Ok(()),
        }
    }

    const fn is_listed(&self) -> bool {
        self.backup_files.is_some()
    }

    fn is_deletion_denied(&self) -> bool {
        self.deletion_refusal == Some(Refusal::Denied)
    }

    fn whole(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.values().filter(|it| it.whole().is_some())
    }

    fn delta_ids(&self) -> Vec<DeltaId> {
        self.deltas.keys().copied().collect()
    }

    /// The latest backup that is intact in a directory but not in the store.
    fn next_backup<'a>(
        &mut self,
        dirs: &[Listed<'a>],
    ) -> io::Result<Option<(&'a Store, Manifest)>> {
        let all: BTreeSet<BackupId> = dirs.iter().flat_map(|(_, files)| ids(files)).collect();
        self.pruned.retain(|id| all.contains(id));
        for id in all.into_iter().rev().filter(|id| !self.pruned.contains(id)) {
            if self.backups.get(&id).and_then(Backup::whole).is_some() {
                continue;
            }
            let copy = dirs.iter().find_map(|(dir, _)| {
                let manifest = self.directories.backup(dir, id)?.whole()?.clone();
                self.store.accepts_copy(&manifest).then_some((*dir, manifest))
            });
            if copy.is_none() {
                continue;
            }
            // The listing may have been stale.
            let found = match self.store.find(id) {
                Err(error) if Refusal::of(&error) == Some(Refusal::Archived) => continue,
                // Sending it again either replaces the object or reports the missing permission.
                Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => None,
                found => found?,
            };
            let is_intact = found.as_ref().is_some_and(|it| it.whole().is_some());
            self.backups.extend(found.map(|it| (id, it)));
            if !is_intact {
                return Ok(copy);
            }
        }
        Ok(None)
    }

    fn publish(&mut self, manifest: &Manifest) -> io::Result<()> {
        let id = manifest.id;
        self.store.publish(manifest)?;
        if self.backups.get(&id).is_some_and(|damaged| damaged.fault.is_some()) {
            self.store.forget_verified(id)?;
        }
        self.backups.insert(id, Backup::unverified(manifest.clone()));
        self.has_changed = true;
        Ok(())
    }

    /// Sends the missing deltas. They are matched by revision, because each host splits its deltas
    /// differently. They are encrypted again with the current keys.
    fn send_deltas(&mut self, dirs: &[Listed<'_>]) -> io::Result<Step> {
        let mut step = Step::default();
        let backups: Vec<BackupId> = self.whole().map(|it| it.id).collect();
        let base = |id: &DeltaId| {
            backups.iter().rposition(|it| it.epoch == id.end.epoch && it.revision < id.end.revision)
        };
        // Before the first listing any delta may be a duplicate, so send only those that the latest
        // state needs.
        let first_base = if self.is_listed() { 0 } else { backups.len().saturating_sub(1) };
        for (dir, files) in dirs {
            let local: Vec<DeltaId> = deltas_in(files).into_keys().collect();
            let mut due = missing(&local, &self.delta_ids());
            due.retain(|(id, _)| {
                base(id) >= Some(first_base)
                    && Some(id.end) > self.pruned_deltas
                    && !self.unreadable.contains(&(dir.dir().to_owned(), *id))
            });
            due.sort_by_key(|(id, _)| std::cmp::Reverse(base(id)));
            step.has_more |= due.len() > DELTAS_A_STEP;
            for (id, after) in due.into_iter().take(DELTAS_A_STEP) {
                let bytes = files.get(&id.to_string()).copied().unwrap_or_default();
                let read = self.directories.call(dir, bytes, move |dir| dir.load_delta(id));
                if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut) {
                    break;
                }
                let read = read.and_then(|it| it.between(after, i64::MAX));
                let Ok(Some(delta)) = read else {
                    self.unreadable.insert((dir.dir().to_owned(), id));
                    continue;
                };
                let (new, bytes) = self.store.write_packed(&delta, "")?;
                self.deltas.insert(new, bytes);
                (step.bytes, self.has_changed) = (step.bytes + 2 * bytes, true);
            }
        }
        Ok(step)
    }

    /// Applies the retention rules, and merges small deltas.
    fn prune(&mut self, now_s: u64) -> io::Result<()> {
        let Some(desired) = &self.desired else {
            self.has_changed = false;
            return Ok(());
        };
        let backups: Vec<Backup> = self.backups.values().cloned().collect();
        let deltas: Vec<_> = self.deltas.clone().into_iter().collect();
        let mut evaluated = evaluate(&backups, &deltas, desired, now_s);
        let has_more = evaluated.deltas.len() > DELTAS_A_STEP;
        evaluated.deltas.truncate(DELTAS_A_STEP);
        // A listing can take minutes, and the deltas must not wait for it.
        let (listed, due) = (backups.iter().map(|it| it.id), Vec::from_iter(evaluated.deletions()));
        self.store.delete_among(listed, &due, desired.verify, |deletion| {
            self.deletion_refusal = None;
            match deletion.file {
                FileId::Backup(id) => {
                    self.backups.remove(&id);
                    self.pruned.insert(id);
                }
                FileId::Delta(id) => {
                    self.deltas.remove(&id);
                    self.pruned_deltas = self.pruned_deltas.max(Some(id.end));
                }
            }
        })?;
        if self.backups.len() < backups.len()
            && let Some(files) = &self.backup_files
        {
            self.store.clear_among(files)?;
        }
        self.has_changed = has_more;
        let kept = self.delta_ids();
        for id in self.quarantined.clone() {
            if missing(&[id], &kept).is_empty() || Some(id.end) <= self.pruned_deltas {
                self.store.remove_quarantined(id)?;
                self.quarantined.retain(|it| *it != id);
            }
        }
        // Without deletion a merged delta would only be one more copy.
        if self.is_deletion_denied() {
            return Ok(());
        }
        match self.store.merge_among(&mut self.deltas, "") {
            Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => Err(error),
            // As in a directory, the deltas stay unmerged if one cannot be read.
            _ => Ok(()),
        }
    }
}
