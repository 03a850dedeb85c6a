//! Keeps each file system with a backup directory within its budget. This is the only task that
//! deletes backups or deltas outside the configured retention (R22).

mod off_host;
mod removal;
mod report;
pub(super) mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use backup::{
    BackupId, Directory, Store,
    budget::{Cost, Item, LastingSpace, Part, Point, history, relieve},
};
use control::{BackupRecord, Entry};
use host::problem::{Problem, ProblemCode};
use spec::BackupSpec;
use tokio::time::{Duration, Instant};

use self::{
    off_host::OffHost,
    survey::{DeltaSizes, Survey, Volume},
};
use super::{
    deltas::saved::{STAGED, Saved},
    dirs::BackupDirs,
    error::BackupError,
};
use crate::{
    admission::Operation,
    background::{BULK_LIMIT, Periodic, Round},
    cluster::{AgentContext, lane::LaneWork},
};

/// The intervals between listings while little changes, with and without a shortage.
const SURVEY_SHORT: Duration = Duration::from_secs(10);
const SURVEY_IDLE: Duration = Duration::from_secs(60);
/// The pause after the other destinations were listed in vain.
const OFF_HOST_PAUSE: Duration = Duration::from_secs(30);
/// A destination may hold the copies that would make room, so a shorter outage loses no history.
const OUTAGE_MIN: Duration = Duration::from_secs(10 * 60);
/// The most events that wait for the agents' quorum.
const EVENTS_MAX: usize = 100;
const UNSENT: Saved<Vec<String>> = Saved::named("backups-events");

#[derive(Debug, Default)]
pub(crate) struct SpaceBudget {
    volumes: BTreeMap<PathBuf, Tracked>,
    /// The events that are not committed yet. `None` until those of an earlier process are loaded.
    events: Option<Vec<String>>,
}

/// The state of one file system.
#[derive(Debug, Default)]
struct Tracked {
    started: Option<Instant>,
    lasting: LastingSpace,
    sizes: DeltaSizes,
    /// When the next listing is due, unless the free space or these inputs change first.
    due: Option<(Instant, u64, (BackupRecord, BackupSpec))>,
    /// When the other destinations were last listed in vain, and the backups at that time.
    in_vain: Option<(Instant, BackupRecord)>,
    /// Since when the current shortage has waited for a destination that does not answer.
    outage: Option<Instant>,
    problems: Vec<Problem>,
    forecast: Option<String>,
    outgrown: Option<BackupId>,
    is_short: bool,
}

impl Periodic for SpaceBudget {
    const NAME: &'static str = "backup space";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = Duration::from_secs(3);
    const RETRY: Duration = SURVEY_SHORT;
    const LIMIT: Duration = BULK_LIMIT;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        // Directories that cannot be used are reported by the backup schedule.
        let Ok(dirs) = BackupDirs::polled(cluster).await else {
            self.suspend(cluster);
            return Round::Done;
        };
        let (volumes, mut round) = (survey::volumes(&dirs).await, Round::Done);
        self.volumes.retain(|path, _| volumes.iter().any(|it| it.path == *path));
        let events = self.events.get_or_insert_with(|| UNSENT.load(cluster).unwrap_or_default());
        for volume in &volumes {
            // Only a host's own disks rely on other directories, so no two rely on each other.
            let others = volumes.iter().filter(|it| volume.is_on_host && !it.is_on_host);
            let others = Vec::from_iter(others.flat_map(|it| it.stores.clone()));
            let tracked = self.volumes.entry(volume.path.clone()).or_default();
            if let Err(error) = tracked.round(&dirs, volume, &others, events).await {
                let path = volume.path.display();
                round = Round::Failed(format!("cannot manage the disk space of {path}: {error}"));
            }
        }
        self.publish(cluster);
        self.commit_events(cluster).await;
        round
    }

    fn suspend(&mut self, cluster: &AgentContext) {
        self.volumes.clear();
        self.publish(cluster);
    }
}

impl SpaceBudget {
    /// R22: the agents may have no quorum, so the events are also kept on disk until they are committed.
    async fn commit_events(&mut self, cluster: &AgentContext) {
        let Some(events) = self.events.as_mut().filter(|it| !it.is_empty()) else { return };
        events.truncate(EVENTS_MAX);
        UNSENT.store(cluster, Some(events.clone())).await;
        while let Some(text) = events.first()
            && cluster.control.commit(Entry::event(text.clone())).await.is_ok()
        {
            events.remove(0);
        }
        UNSENT.store(cluster, Some(events.clone())).await;
    }

    fn publish(&self, cluster: &AgentContext) {
        let (mut state, all) = (cluster.backups.space.lock(), self.volumes.values());
        state.problems = all.clone().flat_map(|it| it.problems.clone()).collect();
        state.forecasts = all.clone().filter_map(|it| it.forecast.clone()).collect();
        state.outgrown = all.filter_map(|it| it.outgrown).max().map(|id| id.to_string());
    }
}

/// The space that copies of older history must leave free in a directory.
pub(super) async fn refill_floor(dirs: &BackupDirs, store: &Store) -> u64 {
    if let Some(budget) = dirs.cluster.backups.space.lock().budgets.get(store.dir()) {
        return budget.for_refill();
    }
    let mut volumes = survey::volumes(dirs).await.into_iter();
    let own = volumes.find(|it| it.stores.iter().any(|it| it.dir() == store.dir()));
    let Some(volume) = own else { return u64::MAX };
    volume.survey(dirs, &DeltaSizes::default()).await.map_or(u64::MAX, |it| it.budget.for_refill())
}

impl Tracked {
    async fn round(
        &mut self,
        dirs: &BackupDirs,
        volume: &Volume,
        others: &[Directory],
        events: &mut Vec<String>,
    ) -> Result<(), BackupError> {
        let inputs = (record(dirs), dirs.spec.clone());
        if self.due.as_ref().is_some_and(|(at, free, known)| {
            Instant::now() < *at && free.abs_diff(volume.free) <= free / 64 && *known == inputs
        }) {
            return Ok(());
        }
        let survey = Box::pin(self.make_room(dirs, volume, others, events)).await?;
        let Survey { budget, free, written, .. } = survey;
        let has_off_host = !others.is_empty() || !dirs.spec.stores.is_empty();
        (self.problems, self.forecast) = report::assess(dirs, volume, &survey, has_off_host);
        // More backups would only take more space while the last one is not verified.
        let latest = survey.listings[0].inventory.backups.first();
        let latest = latest.filter(|it| it.is_trusted(dirs.spec.verify));
        self.outgrown = latest.filter(|_| budget.needs_early_backup(free, written)).map(|it| it.id);
        let was_short = std::mem::replace(&mut self.is_short, free < budget.for_work());
        let mut state = dirs.cluster.backups.space.lock();
        state.has_improved |= was_short && !self.is_short;
        for store in &volume.stores {
            state.roomy.remove(store.dir());
            state.roomy.extend(
                (free > budget.for_refill() + budget.backup).then(|| store.dir().to_owned()),
            );
        }
        self.outage.take_if(|_| free >= budget.for_everything());
        let is_calm = free >= budget.for_everything() && self.problems.is_empty();
        let pause = if is_calm { SURVEY_IDLE } else { SURVEY_SHORT };
        self.due = Some((Instant::now() + pause, volume.free, inputs));
        Ok(())
    }

    /// Deletes what the budget selects, and returns the final state. Other destinations are read
    /// without the lock, so each reading is followed by a new decision.
    async fn make_room(
        &mut self,
        dirs: &BackupDirs,
        volume: &Volume,
        others: &[Directory],
        events: &mut Vec<String>,
    ) -> Result<Survey, BackupError> {
        let (shared, mut off_host) = (&dirs.cluster.backups, None::<OffHost>);
        loop {
            let guard = shared.lane.enter(LaneWork::Upkeep).await;
            let survey = volume.survey(dirs, &self.sizes).await?;
            let budget = survey.budget;
            shared
                .space
                .lock()
                .budgets
                .extend(volume.stores.iter().map(|it| (it.dir().to_owned(), budget)));
            let now = self.started.get_or_insert_with(Instant::now).elapsed();
            let free = self.lasting.observe(now, survey.free, survey.own, budget.for_everything());
            let staged = staged_from(dirs, volume, &survey, free).await;
            if free >= budget.for_everything() || !is_current(dirs) {
                return Ok(survey);
            }
            let (points, items) = decide(dirs, &survey, free, staged, off_host.as_ref());
            let is_paused = |(at, known): &(Instant, _)| {
                at.elapsed() < OFF_HOST_PAUSE && *known == record(dirs)
            };
            if items.is_empty() || self.in_vain.as_ref().is_some_and(is_paused) {
                if off_host.is_some() {
                    self.in_vain = Some((Instant::now(), record(dirs)));
                }
                return Ok(survey);
            }
            let Some(off_host) = &mut off_host else {
                drop(guard);
                off_host = Some(OffHost::list(dirs, others).await);
                continue;
            };
            let mut copies = Vec::from_iter(items.iter().map(|(at, part)| (&points[*at], *part)));
            copies.retain(|(point, part)| point.cost(*part) == Cost::Copy);
            if off_host.has_confirmed(&copies) {
                let loses = copies.len() < items.len();
                let may_wait = loses && off_host.is_incomplete && free >= budget.for_recording();
                if may_wait && self.outage.get_or_insert_with(Instant::now).elapsed() < OUTAGE_MIN {
                    self.in_vain = Some((Instant::now(), record(dirs)));
                    return Ok(survey);
                }
                removal::remove(dirs, &survey.listings, (&points, &items), off_host, events)
                    .await?;
                shared.space.lock().has_improved = true;
                return volume.survey(dirs, &self.sizes).await;
            }
            drop(guard);
            let confirmed = off_host.confirm(dirs, &survey.listings, &copies, budget.snapshot);
            if let Some(damage) = confirmed.await {
                events.push(damage);
                *shared.store_checks.lock() += 1;
            }
        }
    }
}

fn record(dirs: &BackupDirs) -> BackupRecord {
    dirs.cluster.control.state().backup.clone().unwrap_or_default()
}

/// Whether the settings still hold, and no recovery has started that may read the files.
fn is_current(dirs: &BackupDirs) -> bool {
    let spec = dirs.cluster.spec().ok().flatten();
    dirs.cluster.admit(Operation::DataUpkeep).is_ok()
        && spec.is_some_and(|it| it.backup.as_ref() == Some(&dirs.spec))
}

/// Without `fit-disk`, a full directory keeps the backups that it has, and only stages new ones for
/// upload. Returns the first backup that did not fit.
async fn staged_from(
    dirs: &BackupDirs,
    volume: &Volume,
    survey: &Survey,
    lasting_free: u64,
) -> Option<BackupId> {
    let mut staged = STAGED.load(&dirs.cluster).unwrap_or_default();
    let needed = survey.budget.for_work();
    if dirs.spec.fit_disk || dirs.spec.stores.is_empty() || survey.free >= needed {
        staged.remove(&volume.path);
    } else if lasting_free < needed
        && let Some(latest) = survey.listings[0].inventory.backups.first()
    {
        staged.entry(volume.path.clone()).or_insert(latest.id);
    }
    let first = staged.get(&volume.path).copied();
    STAGED.store(&dirs.cluster, Some(staged).filter(|it| !it.is_empty())).await;
    first
}

/// Selects the items to delete. Without `off_host`, everything is assumed to be held elsewhere, which
/// shows whether it is worth listing the other destinations.
fn decide(
    dirs: &BackupDirs,
    survey: &Survey,
    free: u64,
    staged: Option<BackupId>,
    off_host: Option<&OffHost>,
) -> (Vec<Point>, BTreeSet<Item>) {
    let (mut rules, now_s) = (dirs.spec.for_dirs(), dirs.cluster.now_ms() / 1000);
    // On a host that has no space for the cluster's latest backup, the last ones are not the latest.
    let own = survey.listings[0].inventory.backups.first().map(|it| it.id);
    if record(dirs).taken.is_some_and(|(it, _)| {
        it.id.parse().ok() > own && free < survey.budget.for_member() + it.bytes
    }) {
        rules.keep.last = 1;
    }
    let listings = survey.listings.iter().enumerate();
    let mut points =
        Vec::from_iter(listings.flat_map(|(at, it)| history(at, &it.inventory, &rules, now_s)));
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
            if survey.budget.database.is_none() && point.delta_cost != Cost::Copy {
                point.delta_cost = Cost::Essential;
            }
        }
    }
    let items = relieve(&survey.budget, free, &points);
    (points, items)
}
