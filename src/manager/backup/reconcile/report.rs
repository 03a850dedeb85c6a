//! What the reconciler knows, for `status` and for the other tasks. Pure.

use std::path::Path;

use bucket::Refusal;

use super::{
    Reconciler,
    location::{Location, Progress},
    settings::{Saved, Uploaded},
    task::{Action, Kind},
};
use crate::{
    budget::Budget, id::BackupId, inventory::ListedLocation, loss::some_of, store::Backup,
};

/// This many timeouts of a backup's upload are only a warning, because the link may just be slow.
const TIMEOUTS_TOLERATED: u32 = 2;

impl Reconciler {
    /// R22: a deletion for space has its record before it starts, in case the agent stops.
    #[must_use]
    pub fn saved(&self) -> Saved {
        let mut saved = self.context.saved.clone();
        for location in &self.places.own {
            let doubtful = location.doubtful.values();
            let doubtful =
                doubtful.filter(|_| !location.listings.is_fresh() || location.listing().is_none());
            for task in location.work.running.values().chain(doubtful) {
                if let Action::Relieve(removal) = &task.action {
                    saved.events.push(format!(
                        "{}: {}",
                        self.context.name(&task.at.store),
                        removal.interruption()
                    ));
                }
            }
        }
        saved
    }

    /// The event to commit next.
    #[must_use]
    pub fn next_event(&self) -> Option<&str> {
        self.context.saved.events.first().map(String::as_str)
    }

    /// Whether the directories have all files that they can get.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_settled = |it: &Location| it.progress == Progress::Settled && !it.needs_plan;
        !self.context.settings.changes_directories || self.places.directories().all(is_settled)
    }

    /// Whether a directory may be about to get the latest backup.
    #[must_use]
    pub fn is_fetching(&self) -> bool {
        self.places.directories().any(|it| it.progress == Progress::Fetching)
    }

    /// The latest backup that is being copied to a directory.
    #[must_use]
    pub fn copied(&self) -> Option<BackupId> {
        let copies =
            self.places.directories().filter_map(|it| it.memory.sending.get(&Kind::Backup));
        copies.map(|(copy, _)| copy.manifest.id).max()
    }

    /// Why no directory has the latest backup.
    #[must_use]
    pub fn uncopied(&self) -> Option<String> {
        let faults = self.places.directories().map(|it| self.copy_failure(it));
        faults.collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    fn copy_failure(&self, location: &Location) -> Option<String> {
        let latest = self.context.settings.latest.as_ref()?;
        if location.listed.inventory.latest().is_some_and(|it| it.id >= latest.id) {
            return None;
        }
        let own =
            location.work.failures.get(&Kind::Backup).filter(|it| it.count > 1).map(|it| &it.text);
        let origin = self.places.hosts.iter().find(|it| it.name == latest.host);
        let cause = own.or_else(|| {
            origin?.failure.as_ref().filter(|_| location.progress != Progress::Fetching)
        })?;
        Some(format!(
            "cannot copy backup {} to {}: {cause}",
            latest.id,
            location.listed.store.dir().display()
        ))
    }

    /// Whether the latest backup was encrypted to other keys than the present ones, or to none.
    #[must_use]
    pub fn has_other_keys(&self) -> bool {
        let (all, latest) = (self.places.all(), self.context.settings.latest.as_ref());
        let copies = all.iter().flat_map(|it| &it.inventory.backups).filter_map(Backup::whole);
        let copy = copies.into_iter().find(|it| Some(it.id) == latest.map(|it| it.id));
        let own = self.places.directories().next().map(|it| it.listed.store.keyring());
        copy.zip(own).is_some_and(|(copy, own)| copy.recipients != own.recipients())
    }

    /// The budgets of the directories' file systems.
    pub fn budgets(&self) -> impl Iterator<Item = (&Path, Budget)> {
        self.places.directories().map(|it| (it.listed.store.dir(), it.budget))
    }

    /// The state that a new backup must reach, to show which of the suspect deltas are wrong.
    #[must_use]
    pub fn awaited_backup(&self) -> Option<BackupId> {
        self.context.saved.suspect.filter(|_| self.disputes.is_testing(&self.context))
    }

    /// A disagreement between deltas, or why it could not be examined.
    #[must_use]
    pub fn dispute(&self) -> Option<String> {
        let failure = self.places.own.iter().find_map(|it| it.work.failures.get(&Kind::Test));
        let failure = failure.filter(|_| self.context.saved.suspect.is_some());
        let failure = failure.map(|it| {
            format!("cannot compare the deltas with the latest verified backup: {}", it.text)
        });
        failure.or_else(|| self.disputes.warning(&self.context))
    }

    /// The failures in the directories.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for location in self.places.directories() {
            let dir = location.listed.store.dir().display();
            let not_copied = self.copy_failure(location);
            let failures = location.work.failures.iter().filter_map(|(kind, failure)| {
                let is_shown = match kind {
                    Kind::Backup => failure.count > 1 && not_copied.is_none(),
                    Kind::History | Kind::Deltas => failure.count > 1,
                    // These are reported elsewhere, or cost only space.
                    Kind::Confirm | Kind::Compare | Kind::Test | Kind::Merge => false,
                    _ => true,
                };
                is_shown.then(|| format!("cannot {}: {}", kind.verb(), failure.text))
            });
            let unreadable = location.unreadable.values().take(1).cloned();
            warnings.extend(failures.chain(unreadable).map(|why| format!("{dir}: {why}")));
            warnings.extend(not_copied);
        }
        let first = self.places.directories().next().map(|it| it.listed.store.keyring());
        let kept = self.places.directories().flat_map(|it| &it.listed.inventory.backups);
        warnings
            .extend(first.and_then(|keyring| keyring.missing_key(kept.filter_map(Backup::whole))));
        warnings
    }

    /// The state of the object store at this location.
    #[must_use]
    pub fn uploaded(&self, dir: &Path) -> Uploaded {
        let Some(location) = self.places.own.iter().find(|it| it.listed.store.dir() == dir) else {
            return Uploaded::default();
        };
        let failure_of = |kind| location.work.failures.get(&kind);
        if !location.is_kept() {
            return Uploaded {
                failure: failure_of(Kind::Probe).map(|it| it.text.clone()),
                ..Uploaded::default()
            };
        }
        let stalled =
            failure_of(Kind::Backup).filter(|it| (1..=TIMEOUTS_TOLERATED).contains(&it.timeouts));
        let locked = failure_of(Kind::Withdraw).filter(|it| it.refusal == Some(Refusal::Denied));
        let failures = [Kind::List, Kind::Deltas, Kind::Mark].map(failure_of).into_iter();
        let failures = failures.chain([
            failure_of(Kind::Withdraw).filter(|_| locked.is_none()),
            failure_of(Kind::Backup).filter(|_| stalled.is_none()),
        ]);
        let failure = failures
            .flatten()
            .next()
            .map(|it| it.text.clone())
            .or_else(|| self.unreadable_sources());
        let ListedLocation { store, inventory } = &*location.listed;
        let unpruned = failure_of(Kind::Prune).filter(|_| !location.is_deletion_denied);
        let wrong = location.doubtful.get(&Kind::Withdraw).map(|it| it.action.deletes());
        let warnings = [
            stalled.map(|it| format!("the upload of a backup has stalled and is being retried: {}", it.text)),
            store.keyring().missing_key(inventory.backups.iter().filter_map(Backup::whole)),
            locked.map(|it| format!(
                "cannot remove {}, which failed verification: {}. Do not restore a state between that delta and the next backup from this store",
                some_of(&wrong.unwrap_or_default()),
                it.text
            )),
            unpruned.map(|it| format!("cannot delete old backups: {}", it.text)),
            location.listing_warning.clone(),
        ];
        let backup = inventory.latest().map(|it| it.id);
        let until_ms = inventory.latest_state().and_then(|stored| {
            // The time of a delta is rounded up, and that of a backup down.
            let named_ms = stored.at_s.saturating_sub(u64::from(Some(stored) != backup)) * 1000;
            location.reach.until_ms(stored, named_ms, &self.context)
        });
        Uploaded {
            // It may lack deltas that it cannot get again, so no rebuild counts on it.
            listing: location.listing().filter(|_| failure_of(Kind::Deltas).is_none()).cloned(),
            backup,
            verified: inventory
                .backups
                .iter()
                .find(|it| it.whole().is_some() && it.verified.is_some())
                .map(|it| it.id),
            until_ms,
            progress: location.upload_progress.clone(),
            failure,
            warning: warnings.into_iter().flatten().next(),
            is_deletion_denied: location.is_deletion_denied,
        }
    }

    /// Set if no directory can be listed, so that another host should upload.
    fn unreadable_sources(&self) -> Option<String> {
        let failures = self.places.directories().map(|it| it.work.failures.get(&Kind::List));
        let first = failures.collect::<Option<Vec<_>>>()?.into_iter().next()?;
        Some(format!("cannot read the local backups: {}", first.text))
    }
}
