//! Keeps one file system within its budget. Only this deletes backups or deltas that the retention
//! keeps (R22). Pure.
//!
//! A shortage is measured, the off-host destinations are listed, their copies are read, and then the
//! files are deleted. Each of these steps may be slow, so a new measurement and decision follow it.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use super::{
    location::Location,
    off_host::OffHost,
    places::Places,
    removal::Removal,
    settings::{Context, Effect, Measurement, Volume},
    task::{Action, Finding, Kind, Task},
};
use crate::{
    budget::{Cost, Item, LastingSpace, Part, Point, history, relieve},
    id::BackupId,
    store_listing::Depth,
};

/// The intervals between measurements while little changes, with and without a shortage.
const MEASURE_SHORT: Duration = Duration::from_secs(10);
const MEASURE_IDLE: Duration = Duration::from_secs(60);
/// The pauses after a deletion, and after the other destinations were listed in vain.
const DELETION_PAUSE: Duration = Duration::from_secs(3);
const OFF_HOST_PAUSE: Duration = Duration::from_secs(30);
/// The longest wait for the listing of another destination.
const LISTING_MAX: Duration = Duration::from_secs(2 * 60);
/// A destination may hold the copies that would make room, so a shorter outage loses no history.
const OUTAGE_MIN: Duration = Duration::from_secs(10 * 60);
/// A deletion is void if this much space has become free since it was decided.
const FREED_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Measuring,
    /// Until this time, or until the free space differs much from this.
    Resting(Duration, u64),
    /// The off-host destinations are being listed since this time.
    Listing(Duration),
    /// These actions remain, each with its location.
    Acting(Vec<(PathBuf, Action)>),
}

#[derive(Debug, Default)]
pub(super) struct Space {
    phase: Phase,
    /// Whether files were deleted since the last rest.
    has_deleted: bool,
    lasting: LastingSpace,
    off_host: Option<OffHost>,
    /// Nothing is listed or deleted before this time.
    paused: Duration,
    /// Since when the current shortage has waited for a destination that does not answer.
    outage: Option<Duration>,
    is_short: bool,
}

/// Only a host's own disks rely on other directories, so no two rely on each other.
fn is_off_host(location: &Location, of: &Volume, context: &Context) -> bool {
    let dir = location.listed.store.dir();
    let mut others = context.settings.volumes.iter().filter(|it| of.is_on_host && !it.is_on_host);
    location.duty.is_some()
        && (location.is_store() || others.any(|it| it.directories.iter().any(|it| it == dir)))
}

impl Space {
    pub(super) fn measure_again(&mut self) {
        if matches!(self.phase, Phase::Resting(..)) {
            self.phase = Phase::Measuring;
        }
    }

    /// The rules may have changed, so nothing that was decided still holds.
    pub(super) fn start_over(&mut self) {
        self.paused = Duration::ZERO;
        if !matches!(&self.phase, Phase::Listing(_))
            && !matches!(&self.phase, Phase::Acting(all) if all.iter().all(|it| it.1.kind() == Kind::Confirm))
        {
            self.phase = Phase::Measuring;
        }
    }

    pub(super) fn actions(
        &mut self,
        volume: &Volume,
        places: &Places,
        context: &Context,
    ) -> Vec<(PathBuf, Action)> {
        let others = || places.own.iter().filter(|it| is_off_host(it, volume, context));
        match &mut self.phase {
            Phase::Resting(until, free)
                if !context.is_due(*until) && free.abs_diff(volume.free) <= *free / 64 =>
            {
                return Vec::new();
            }
            Phase::Listing(since) => {
                let has_answered = |it: &&Location| it.listings.has_ended_since(*since);
                if !others().all(|it| has_answered(&it)) && !context.is_due(*since + LISTING_MAX) {
                    return Vec::new();
                }
                let listings =
                    others().filter(has_answered).filter_map(|it| Some((**it.listing()?).clone()));
                let (directories, buckets) = (
                    others().filter(|it| !it.is_store()).count(),
                    context.settings.rules.stores.len(),
                );
                self.off_host = Some(OffHost::new(listings.collect(), directories, buckets));
            }
            Phase::Acting(actions) => {
                let usable = |dir: &PathBuf| {
                    places.own.iter().any(|it| it.duty.is_some() && it.listed.store.dir() == dir)
                };
                if actions.iter().all(|(dir, _)| usable(dir)) {
                    return actions.clone();
                }
                self.off_host = None;
            }
            _ => {}
        }
        self.phase = Phase::Measuring;
        // A deletion must be on record, and the retention applied, before anything else is chosen.
        let mut own = places
            .own
            .iter()
            .filter(|it| volume.directories.iter().any(|dir| dir == it.listed.store.dir()));
        let waits = own.any(|it| {
            let is_in_doubt =
                it.doubtful.contains_key(&Kind::Relieve) && it.work.has_failed(Kind::List);
            is_in_doubt || it.work.runs(Kind::Relieve) || !it.listings.is_fresh()
        });
        let first = volume.directories.first().filter(|_| !waits);
        Vec::from_iter(first.map(|dir| (dir.clone(), Action::Measure(volume.clone()))))
    }

    pub(super) fn finish(
        &mut self,
        task: &Task,
        finding: &Finding,
        has_failed: bool,
        now: Duration,
    ) {
        let Phase::Acting(actions) = &mut self.phase else { return };
        let (dir, kind) = (task.at.store.dir(), task.action.kind());
        if actions.extract_if(.., |(at, it)| at == dir && it.kind() == kind).count() == 0 {
            return;
        }
        if let Some(off_host) = &mut self.off_host {
            off_host.note(dir, &task.action, finding, has_failed);
        }
        if kind == Kind::Relieve {
            (self.paused, self.has_deleted) = (now + DELETION_PAUSE, true);
        }
        if actions.is_empty() {
            self.phase = Phase::Measuring;
        }
    }

    /// Chooses the next step from a new measurement.
    pub(super) fn decide(
        &mut self,
        volume: &Volume,
        measured: Measurement,
        places: &mut Places,
        context: &mut Context,
    ) {
        let budget = measured.budget;
        let free = self.lasting.observe(
            context.now,
            measured.free,
            measured.own(),
            budget.for_everything(),
        );
        let staged = staged_from(volume, &measured, free, context);
        let is_short = free < budget.for_everything() && context.settings.changes_directories;
        let off_host = self.off_host.take();
        let (points, items) = if is_short {
            select(&measured, free, staged, off_host.as_ref(), context)
        } else {
            Default::default()
        };
        if items.is_empty() {
            for dir in &volume.directories {
                places.find(dir).map(|it| it.work.failures.remove(&Kind::Relieve));
            }
        }
        let Some(off_host) = off_host else {
            if items.is_empty() || context.now < self.paused {
                return self.rest(volume, measured, places, context);
            }
            let others = places.own.iter_mut().filter(|it| is_off_host(it, volume, context));
            others.for_each(|it| it.renew(Depth::Latest, context.now));
            self.phase = Phase::Listing(context.now);
            return;
        };
        let parts = || items.iter().map(|(at, part)| (&points[*at], *part));
        let mut copies = parts().filter(|(point, part)| point.cost(*part) == Cost::Copy);
        let loses = copies.clone().count() < items.len();
        let check = copies.find_map(|(point, part)| {
            off_host.check(&measured.listings[point.directory].store, point, part)
        });
        if let Some(check) = check {
            (self.phase, self.off_host) = (Phase::Acting(vec![check]), Some(off_host));
            return;
        }
        let may_wait = loses && off_host.is_incomplete && free >= budget.for_recording();
        if items.is_empty()
            || may_wait && context.now < *self.outage.get_or_insert(context.now) + OUTAGE_MIN
        {
            self.paused = context.now + OFF_HOST_PAUSE;
            return self.rest(volume, measured, places, context);
        }
        let removals =
            measured.listings.into_iter().enumerate().filter_map(|(directory, listing)| {
                let (own, others): (Vec<_>, Vec<_>) =
                    parts().partition(|(point, _)| point.directory == directory);
                let free_max = free
                    + FREED_MAX
                    + others.iter().map(|(point, part)| point.bytes(*part)).sum::<u64>();
                let holder =
                    |point, part| Some(off_host.holder(point, part)?.dir().display().to_string());
                let parts = Vec::from_iter(
                    own.into_iter().map(|(point, part)| (point.clone(), part, holder(point, part))),
                );
                parts.first()?;
                Some((
                    listing.store.dir().to_owned(),
                    Action::Relieve(Arc::new(Removal { listing, parts, free_max })),
                ))
            });
        self.phase = Phase::Acting(removals.collect());
    }

    /// Publishes a measurement that no deletion follows.
    fn rest(
        &mut self,
        volume: &Volume,
        measured: Measurement,
        places: &mut Places,
        context: &mut Context,
    ) {
        let Measurement { budget, free, .. } = measured;
        let was_short = std::mem::replace(&mut self.is_short, free < budget.for_work());
        let has_improved = std::mem::take(&mut self.has_deleted) || was_short && !self.is_short;
        for dir in &volume.directories {
            let Some(location) = places.find(dir) else { continue };
            (location.budget, location.room) = (budget, free.saturating_sub(budget.for_refill()));
            location.needs_plan = true;
            if has_improved {
                location.work.pauses.retain(|kind, _| *kind == Kind::Relieve);
            }
        }
        context.effects.extend(has_improved.then_some(Effect::Relieved));
        let is_calm = free >= budget.for_everything();
        self.outage.take_if(|_| is_calm);
        let until = context.now + if is_calm { MEASURE_IDLE } else { MEASURE_SHORT };
        let until = if self.paused > context.now { until.min(self.paused) } else { until };
        self.phase = Phase::Resting(until, volume.free);
        context.effects.push(Effect::Measured(volume.clone(), measured));
    }
}

/// Without `fit-disk`, a full directory keeps the backups that it has, and only stages new ones for
/// upload. Returns the first backup that did not fit.
fn staged_from(
    volume: &Volume,
    measured: &Measurement,
    lasting_free: u64,
    context: &mut Context,
) -> Option<BackupId> {
    let (staged, rules) = (&mut context.saved.staged, &context.settings.rules);
    let (path, needed) = (volume.directories.first()?, measured.budget.for_work());
    if rules.fit_disk || rules.stores.is_empty() || measured.free >= needed {
        staged.remove(path);
    } else if lasting_free < needed
        && let Some(latest) = measured.listings[0].inventory.backups.first()
    {
        staged.entry(path.clone()).or_insert(latest.id);
    }
    staged.get(path).copied()
}

/// Selects the items to delete. Without `off_host`, everything is assumed to be held elsewhere, which
/// shows whether it is worth listing the other destinations.
fn select(
    measured: &Measurement,
    free: u64,
    staged: Option<BackupId>,
    off_host: Option<&OffHost>,
    context: &Context,
) -> (Vec<Point>, BTreeSet<Item>) {
    let (mut rules, budget) = (context.settings.rules.for_dirs(), measured.budget);
    // On a host that has no space for the cluster's latest backup, the last ones are not the latest.
    let own = measured.listings[0].inventory.backups.first().map(|it| it.id);
    let latest = context.settings.latest.as_ref();
    if latest.is_some_and(|it| Some(it.id) > own && free < budget.for_member() + it.bytes) {
        rules.keep.last = 1;
    }
    let listings = measured.listings.iter().enumerate();
    let mut points = Vec::from_iter(
        listings.flat_map(|(at, it)| history(at, &it.inventory, &rules, context.now_s())),
    );
    for point in &mut points {
        match off_host {
            Some(off_host) => off_host.price(point),
            None => [&mut point.backup_cost, &mut point.delta_cost]
                .into_iter()
                .filter(|cost| **cost != Cost::Essential)
                .for_each(|cost| *cost = Cost::Copy),
        }
        if !rules.fit_disk {
            if point.cost(Part::Backup) != Cost::Copy || staged.is_none_or(|first| point.id < first)
            {
                point.backup_cost = Cost::Essential;
            }
            if budget.database.is_none() && point.delta_cost != Cost::Copy {
                point.delta_cost = Cost::Essential;
            }
        }
    }
    let items = relieve(&budget, free, &points);
    (points, items)
}
