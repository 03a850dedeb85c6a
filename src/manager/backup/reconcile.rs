//! Decides which backup files belong where on one host: it copies, refills, uploads, checks, merges
//! and prunes them, keeps the disks within their budgets, and finds what was lost.
//!
//! The [`Reconciler`] owns the listings, and is pure. Its caller passes in the [`Settings`] and the
//! time, gives each [`Task`] to the [`Worker`] of its location, and returns the [`Outcome`]. Between
//! two results, nothing happens before [`Reconciler::deadline`]. See docs/internals/architecture.md.

mod disputes;
#[cfg(test)]
pub(crate) mod driver;
mod location;
mod losses;
mod off_host;
mod places;
mod plan;
mod reach;
mod removal;
mod report;
mod results;
mod scrub;
mod settings;
mod space;
mod task;
#[cfg(test)]
mod tests;
mod work;
mod worker;

use std::{cell::Cell, collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use self::{
    disputes::Disputes,
    location::{Location, Progress, Pruning},
    losses::Losses,
    places::Places,
    plan::Situation,
    settings::Context,
    space::Space,
};
pub use self::{
    places::HostListing,
    removal::Removal,
    scrub::Stamp,
    settings::{Duty, Effect, Latest, LostHistory, Measurement, Saved, Settings, Uploaded, Volume},
    task::{Action, BackupCopy, Comparison, Finding, Kind, Outcome, Slot, Step, Task},
    worker::{Surroundings, Worker},
};
use crate::{id::BackupId, store_listing::Depth};

/// An object store's first listing may take minutes. Uploads wait for it only this long.
const LISTING_WAIT: Duration = Duration::from_secs(1);

/// The state of one host's backup files.
#[derive(Debug)]
pub struct Reconciler {
    context: Context,
    places: Places,
    /// By the first directory of each file system.
    spaces: BTreeMap<PathBuf, Space>,
    losses: Losses,
    disputes: Disputes,
    /// When this host learnt of the latest backup.
    latest_since: Duration,
}

/// The work to start now.
#[derive(Debug, Default)]
pub struct Round {
    /// For [`Reconciler::finish`].
    pub tasks: Vec<Arc<Task>>,
    /// The hosts to list, for [`Reconciler::finish_host`].
    pub hosts: Vec<String>,
    pub effects: Vec<Effect>,
}

impl Reconciler {
    /// `saved` is what an earlier process has left.
    #[must_use]
    pub fn new(settings: Settings, saved: Saved) -> Self {
        let (deadline, effects) = (Cell::new(None), Vec::new());
        Self {
            context: Context {
                settings,
                now: Duration::ZERO,
                wall_ms: 0,
                deadline,
                saved,
                effects,
            },
            places: Places::default(),
            spaces: BTreeMap::new(),
            losses: Losses::default(),
            disputes: Disputes::default(),
            latest_since: Duration::ZERO,
        }
    }

    /// Begins a turn, which [`Self::plan`] ends. `now` is the monotonic time since [`Self::new`].
    pub fn observe(&mut self, settings: Settings, now: Duration, wall_ms: u64) {
        let context = &mut self.context;
        (context.now, context.wall_ms) = (now.max(context.now + Duration::from_nanos(1)), wall_ms);
        let earlier = std::mem::replace(&mut context.settings, settings);
        let settings = &context.settings;
        if earlier.epoch != settings.epoch {
            let Saved { trimmed, staged, suspect, .. } = &mut context.saved;
            (*trimmed, *staged, *suspect) = Default::default();
            self.disputes = Disputes::default();
        }
        if earlier.latest != settings.latest {
            self.latest_since = context.now;
        }
        let has_changed =
            (&earlier.rules, &earlier.latest, earlier.epoch, earlier.changes_directories)
                != (
                    &settings.rules,
                    &settings.latest,
                    settings.epoch,
                    settings.changes_directories,
                );
        self.places.configure(context);
        if has_changed {
            self.start_over();
        }
    }

    /// Lists everything again, applies the retention, and repeats what has failed. This follows a
    /// new backup or verification, for which a command may be waiting.
    pub fn start_over(&mut self) {
        self.relist(Depth::Latest);
        self.spaces.values_mut().for_each(Space::start_over);
        for location in &mut self.places.own {
            location.work.retry();
            (location.pruning, location.skipped_until) = (Pruning::Due, None);
            let memory = &mut location.memory;
            (memory.declined, memory.pruned, memory.skipped) = Default::default();
        }
    }

    /// Lists everything again, because something else has changed or checked files.
    pub fn relist(&mut self, depth: Depth) {
        let now = self.context.now;
        self.places.renew_hosts(now);
        self.places.own.iter_mut().filter(|it| it.is_kept()).for_each(|it| it.renew(depth, now));
    }

    /// Lists the directories, which may have new files. The caller does this every few seconds too.
    pub fn poll_directories(&mut self) {
        let directories = self.places.own.iter_mut().filter(|it| it.is_directory());
        directories.for_each(|it| it.listings.schedule(self.context.now));
    }

    /// Probes the object stores again, because their credentials have changed.
    pub fn probe(&mut self) {
        self.places.own.iter_mut().for_each(|it| it.probed = None);
    }

    /// Notes that the deltas up to this state may come from an outvoted member.
    pub fn suspect(&mut self, state: BackupId) {
        self.disputes.suspect(state, &mut self.context);
    }

    pub fn finish_host(&mut self, host: &str, answer: io::Result<HostListing>) {
        self.places.note_host(host, answer, self.context.now);
    }

    /// Notes that the first of the saved events is committed.
    pub fn forget_event(&mut self) {
        let events = &mut self.context.saved.events;
        events.drain(..events.len().min(1));
    }

    /// Ends a turn. The caller must store [`Self::saved`] before it starts the tasks.
    pub fn plan(&mut self) -> Round {
        self.context.deadline.set(None);
        let mut others = Vec::new();
        if self.context.settings.changes_directories {
            self.losses.step(&mut self.places, &mut self.context);
            others = self.disputes.step(&mut self.places, &mut self.context);
            others.extend(self.budget_actions());
        }
        let mut round = Round::default();
        for index in 0..self.places.own.len() {
            let dir = self.places.own[index].listed.store.dir().to_owned();
            let others = others.extract_if(.., |(at, _)| *at == dir).map(|(_, action)| action);
            round.tasks.extend(self.start_in(index, others.collect()));
        }
        if self.context.settings.changes_directories {
            round.hosts = self.places.hosts_to_list(&self.context);
        }
        round.effects = std::mem::take(&mut self.context.effects);
        round
    }

    /// The time of the next turn, unless a task ends first.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        self.context.deadline.get()
    }

    fn budget_actions(&mut self) -> Vec<(PathBuf, Action)> {
        let volumes = &self.context.settings.volumes;
        self.spaces.retain(|path, _| volumes.iter().any(|it| it.directories.first() == Some(path)));
        let actions = volumes.iter().filter_map(|volume| {
            let space = self.spaces.entry(volume.directories.first()?.clone()).or_default();
            Some(space.actions(volume, &self.places, &self.context))
        });
        actions.flatten().collect()
    }

    /// Starts what is due in one location. `others` come from the budget and the comparisons.
    fn start_in(&mut self, index: usize, others: Vec<Action>) -> Vec<Arc<Task>> {
        let (location, context) = (&mut self.places.own[index], &self.context);
        if location.duty.is_none() {
            return Vec::new();
        }
        location.needs_plan |= location.work.end_pauses(context);
        if let Some((until, _)) = location.skipped_until
            && !location.memory.skipped.is_empty()
            && context.is_due(until)
        {
            (location.memory.skipped, location.needs_plan) = (Vec::new(), true);
        }
        if location.is_store() {
            location.reach.observe(location.listed.inventory.latest_state(), context);
        }
        let mut actions = Vec::from_iter(location.observation(context));
        let is_ready = if location.is_store() {
            location.listed_with.is_some() || context.is_due(location.since + LISTING_WAIT)
        } else {
            context.settings.changes_directories
        };
        let sources = self.places.sources(&self.places.own[index]);
        let location = &self.places.own[index];
        if is_ready && location.is_kept() {
            let unchecked = Vec::from_iter(location.unchecked.iter().copied());
            actions.extend((!unchecked.is_empty()).then_some(Action::Check(unchecked)));
            if location.needs_plan {
                actions.extend(self.plan_files(index, &sources));
            }
        }
        let (location, now) = (&mut self.places.own[index], self.context.now);
        actions
            .into_iter()
            .chain(others)
            .filter_map(|it| location.start(it, &sources, now))
            .collect()
    }

    /// The planned actions for which a location's knowledge is recent enough.
    fn plan_files(&mut self, index: usize, sources: &[Arc<crate::ListedLocation>]) -> Vec<Action> {
        let (context, knows_hosts) = (&self.context, self.places.knows_hosts());
        let location = &self.places.own[index];
        let latest = context.settings.latest.as_ref().map(|it| it.id);
        let (is_store, is_owner) = (location.is_store(), location.duty == Some(Duty::Owner));
        let lacks_latest = !is_store && location.listed.inventory.latest().map(|it| it.id) < latest;
        let awaits_relay = lacks_latest && self.places.awaits_relay(self.latest_since, context);
        let location = &mut self.places.own[index];
        let is_fresh = location.listings.is_fresh() && location.listing().is_some();
        let may_delete = is_fresh && is_owner;
        let prunes = may_delete
            && location.pruning == Pruning::Due
            && !location.work.pauses.contains_key(&Kind::Prune);
        let situation = Situation {
            own: &location.listed,
            is_listed: location.listed_with.is_some(),
            sources,
            rules: &context.rules_for(&location.listed.store),
            memory: &location.memory,
            prunes,
            room: location.room,
            floor: location.budget.for_member(),
            now_s: context.now_s(),
        };
        let mut actions = situation.plan();
        let is_informed = is_fresh && knows_hosts || location.work.has_failed(Kind::List);
        let is_fetching = awaits_relay || lacks_latest && !is_informed;
        note_plan(location, &actions, prunes);
        location.progress = location.progress.max(match (is_fetching, is_informed) {
            (true, _) => Progress::Fetching,
            (false, false) => Progress::Repairing,
            (false, true) => Progress::Settled,
        });
        let finishes_only =
            !is_owner && (location.duty, location.probed.is_some()) != (Some(Duty::StandIn), true);
        actions.retain(|action| match action.kind() {
            kind if location.memory.sending.contains_key(&kind) => true,
            _ if finishes_only => false,
            // A merged delta is only one more copy where nothing is deleted, and may hide a wrong one.
            Kind::Merge => {
                may_delete && !location.is_deletion_denied && !self.disputes.is_testing(context)
            }
            Kind::Discard => may_delete,
            _ if is_store => true,
            Kind::Backup => is_fresh && !awaits_relay,
            // A delta is compared with all other copies before it spreads.
            Kind::Deltas | Kind::History => is_fresh && knows_hosts,
            _ => is_fresh,
        });
        self.report_refill(index);
        actions
    }

    /// Reports the files that a directory has got, once it expects no more.
    fn report_refill(&mut self, index: usize) {
        let location = &mut self.places.own[index];
        if location.progress != Progress::Settled || location.refilled == Default::default() {
            return;
        }
        let (backups, runs) = std::mem::take(&mut location.refilled);
        let runs = crate::chain::runs(&runs);
        let lost =
            backups.iter().filter(|id| location.lost.remove(id)).map(|id| format!("backup {id}"));
        let revisions =
            runs.iter().map(|it| format!("revisions {} to {}", it.after + 1, it.end.revision));
        let (lost, store) = (Vec::from_iter(lost.chain(revisions)), &location.listed.store);
        let summary = (!lost.is_empty()).then(|| {
            format!(
                "{}: refilled {} from other copies",
                self.context.name(store),
                crate::some_of(&lost)
            )
        });
        summary.iter().for_each(|text| self.context.announce(text.clone()));
        let at = store.dir().to_owned();
        self.context.effects.push(Effect::Refilled { at, backups, runs, summary });
    }
}

/// Forgets the failures of actions that are no longer needed, and notes which copies remain.
fn note_plan(location: &mut Location, actions: &[Action], prunes: bool) {
    let wants = |kind| actions.iter().any(|it| it.kind() == kind);
    let Location { work, .. } = location;
    work.failures.retain(|kind, _| match kind {
        Kind::Prune => !prunes || wants(*kind),
        Kind::Backup | Kind::History | Kind::Deltas | Kind::Mark => wants(*kind),
        Kind::Withdraw | Kind::Merge | Kind::Discard => wants(*kind),
        _ => true,
    });
    let expects = |kind| wants(kind) && !work.keeps_failing(kind);
    location.progress = if expects(Kind::Backup) {
        Progress::Fetching
    } else if expects(Kind::History) || expects(Kind::Deltas) {
        Progress::Repairing
    } else {
        Progress::Settled
    };
    if prunes && !wants(Kind::Prune) {
        location.pruning = Pruning::Done;
    }
    location.needs_plan = false;
}
