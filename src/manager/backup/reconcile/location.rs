//! All that is known about one of this host's directories or object stores.
//!
//! Its inventory changes with the result of each action, and with each listing. A difference in a
//! listing that no action explains is the work of another writer, or a loss.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use spec::BackupSpec;

use super::{
    plan::Memory,
    reach::Reach,
    scrub::Scrub,
    settings::{Context, Duty},
    task::{Action, Kind, Slot, Task},
    work::{Listings, Work},
};
use crate::{
    budget::Budget,
    delta::DeltaId,
    id::BackupId,
    inventory::{Change, FileId, Inventory, ListedLocation},
    store::Store,
    store_listing::Depth,
};

/// How often an object store is listed at each depth. A standby probes it hourly.
const NAMES_EVERY: Duration = Duration::from_secs(60);
pub(super) const HOURLY: Duration = Duration::from_secs(60 * 60);
const ALL_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// How far a location is from its plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// It has all that it can get.
    Settled,
    Repairing,
    /// It may be about to get the latest backup.
    #[default]
    Fetching,
}

/// The state of the retention in a location.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Pruning {
    /// There are new files or rules. The passing of time alone deletes nothing.
    #[default]
    Due,
    Done,
}

#[derive(Debug)]
pub(super) struct Location {
    pub(super) listed: Arc<ListedLocation>,
    /// `None` while it cannot be used. Its inventory stays, to be compared with the next listing.
    pub(super) duty: Option<Duty>,
    /// The rules at its last listing; `None` until the first one.
    pub(super) listed_with: Option<BackupSpec>,
    /// When the first listing became due.
    pub(super) since: Duration,
    pub(super) listings: Listings,
    pub(super) listing_warning: Option<String>,
    /// The depth of the next listing, and when the deeper ones are due.
    depth: (Depth, Duration, Duration),
    /// The changes since the running listing started, which it may miss.
    journal: Vec<Change>,
    /// Deleting tasks that have failed. Any of their files may be gone.
    pub(super) doubtful: BTreeMap<Kind, Arc<Task>>,
    pub(super) work: Work,
    pub(super) memory: Memory,
    /// Whether an input of the plan has changed.
    pub(super) needs_plan: bool,
    pub(super) progress: Progress,
    pub(super) pruning: Pruning,
    /// When the skipped revisions are tried again, and the pause before that.
    pub(super) skipped_until: Option<(Duration, Duration)>,
    pub(super) scrub: Scrub,
    pub(super) unchecked: BTreeSet<FileId>,
    pub(super) unreadable: BTreeMap<FileId, String>,
    /// The backups that it has lost, and what has arrived since its last report.
    pub(super) lost: BTreeSet<BackupId>,
    pub(super) refilled: (Vec<BackupId>, Vec<DeltaId>),
    pub(super) budget: Budget,
    /// The bytes of older history that may be copied.
    pub(super) room: u64,
    /// When the last probe passed.
    pub(super) probed: Option<Duration>,
    pub(super) upload_progress: Option<String>,
    /// Whether pruning is left to the object store's lifecycle rules.
    pub(super) is_deletion_denied: bool,
    pub(super) reach: Reach,
}

impl Location {
    pub(super) fn new(store: Store) -> Self {
        Self {
            room: if store.is_object_store() { u64::MAX } else { 0 },
            listed: Arc::new(ListedLocation { store, inventory: Inventory::default() }),
            duty: None,
            listed_with: None,
            since: Duration::ZERO,
            listings: Listings::default(),
            listing_warning: None,
            depth: Default::default(),
            journal: Vec::new(),
            doubtful: BTreeMap::new(),
            work: Work::default(),
            memory: Memory::default(),
            needs_plan: true,
            progress: Progress::default(),
            pruning: Pruning::default(),
            skipped_until: None,
            scrub: Scrub::default(),
            unchecked: BTreeSet::new(),
            unreadable: BTreeMap::new(),
            lost: BTreeSet::new(),
            refilled: Default::default(),
            budget: Budget::default(),
            probed: None,
            upload_progress: None,
            is_deletion_denied: false,
            reach: Reach::default(),
        }
    }

    pub(super) fn is_store(&self) -> bool {
        self.listed.store.is_object_store()
    }

    pub(super) fn is_directory(&self) -> bool {
        !self.is_store() && self.duty.is_some()
    }

    /// Whether this host copies files to it. A stand-in finishes its transfer, so that no object is
    /// left without its manifest.
    pub(super) fn is_kept(&self) -> bool {
        match self.duty {
            Some(Duty::Owner) => true,
            Some(Duty::StandIn) if self.probed.is_some() => true,
            duty => duty.is_some() && !self.memory.sending.is_empty(),
        }
    }

    /// The listing, unless the last attempt has failed.
    pub(super) fn listing(&self) -> Option<&Arc<ListedLocation>> {
        let is_known = self.listed_with.is_some() && !self.work.has_failed(Kind::List);
        (self.duty.is_some() && is_known).then_some(&self.listed)
    }

    /// Starts to keep the location. Another host may have written to an object store meanwhile.
    pub(super) fn take_over(&mut self, now: Duration) {
        if self.is_store() {
            Arc::make_mut(&mut self.listed).inventory = Inventory::default();
            (self.listed_with, self.since) = (None, now);
            self.work.failures.clear();
        }
        self.renew(Depth::All, now);
    }

    /// Lists the location again, before anything is deleted there.
    pub(super) fn renew(&mut self, depth: Depth, now: Duration) {
        self.listings.renew(now);
        self.work.pauses.remove(&Kind::List);
        (self.depth.0, self.needs_plan) = (self.depth.0.max(depth), true);
    }

    /// The listing or probe that is due.
    pub(super) fn observation(&self, context: &Context) -> Option<Action> {
        let (asked, latest_due, all_due) = self.depth;
        if self.listings.is_due(context) {
            let routine = [(Depth::Latest, latest_due), (Depth::All, all_due)].into_iter();
            let routine = routine.filter(|(_, due)| *due <= context.now).map(|(depth, _)| depth);
            return Some(Action::List(routine.fold(asked, Depth::max)));
        }
        let is_due = || self.probed.is_none_or(|at| context.is_due(at + HOURLY));
        (self.duty != Some(Duty::Owner) && is_due()).then_some(Action::Probe)
    }

    /// Starts an action, unless its slot is taken or its kind is paused.
    pub(super) fn start(
        &mut self,
        action: Action,
        sources: &[Arc<ListedLocation>],
        now: Duration,
    ) -> Option<Arc<Task>> {
        let slot = action.slot(&self.listed.store);
        if self.work.running.contains_key(&slot) || self.work.pauses.contains_key(&action.kind()) {
            return None;
        }
        if let Action::List(depth) = action {
            self.listings.start();
            self.journal.clear();
            let (_, latest_due, all_due) = self.depth;
            self.depth = match depth {
                Depth::Names => (depth, latest_due, all_due),
                Depth::Latest => (Depth::Names, now + HOURLY, all_due),
                Depth::All => (Depth::Names, now + HOURLY, now + ALL_EVERY),
            };
        }
        // A file that changes while it is being read needs another check.
        if matches!(action, Action::Check(_)) {
            self.unchecked.clear();
        }
        if let Action::Copy { transfer, .. } = &action {
            self.memory
                .sending
                .entry(transfer.kind)
                .or_insert_with(|| ((**transfer).clone(), false));
            self.upload_progress
                .get_or_insert_with(|| format!("{}: starting", transfer.manifest.id));
        }
        let (at, sources) = (self.listed.clone(), sources.to_vec());
        let task = Arc::new(Task { action, at, sources, started: now });
        self.work.running.insert(slot, task.clone());
        Some(task)
    }

    /// Notes the end of a listing, and schedules the next one.
    pub(super) fn end_listing(&mut self, task: &Task, depth: Depth, now: Duration) {
        let was_fresh = self.listings.is_fresh();
        self.listings.end(task.started);
        self.needs_plan |= !was_fresh;
        if self.work.has_failed(Kind::List) {
            (self.depth.0, self.needs_plan) = (self.depth.0.max(depth), true);
        }
        if self.is_kept() && self.work.has_failed(Kind::List) {
            self.listings.schedule(now);
        } else if self.is_kept() && self.is_store() {
            self.listings.schedule(now + NAMES_EVERY);
        }
    }

    pub(super) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            Arc::make_mut(&mut self.listed).inventory.apply(change);
            self.journal
                .extend(self.work.running.contains_key(&Slot::Listing).then(|| change.clone()));
        }
    }

    /// Adds to a listing what the running tasks and those since its start have done.
    pub(super) fn complete(&mut self, listing: &mut Inventory) {
        self.journal.drain(..).for_each(|change| listing.apply(&change));
        // The result of a running task decides what has become of its files.
        let deleted = self.work.running.values().flat_map(|task| task.action.deletes());
        let known = deleted.filter_map(|file| self.listed.inventory.entry(file));
        known.for_each(|entry| listing.apply(&entry));
    }
}
