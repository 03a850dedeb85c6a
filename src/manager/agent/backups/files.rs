//! The task that runs this host's [`Reconciler`]. It passes on the settings, requests and results,
//! and starts the work that comes back. It waits for no directory, host or object store itself.

mod execute;
mod failover;
pub(super) mod measure;
mod saved;
mod setup;
mod space_report;
mod view;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use backup::{
    Depth, Keyring,
    reconcile::{Effect, HostListing, Outcome, Reconciler, Round as Work, Task},
};
use control::{BackupRecord, Entry};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use host::problem::ProblemCode;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

use self::{
    execute::Workers,
    failover::StandIns,
    saved::SavedFiles,
    setup::{Basis, Setup},
    view::Findings,
};
use super::{damage, error::BackupError};
use crate::{
    background::{Periodic, Round},
    cluster::{
        AgentContext,
        backup_files::{Repaired, Request, View},
    },
};

/// The interval at which the directories are checked and listed, because others may change them.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The result of a job.
enum Ended {
    Setup(Basis, Box<Result<Setup, BackupError>>),
    Task(Arc<Task>, Outcome),
    Host(String, io::Result<HostListing>),
    /// Whether the event was committed.
    Event(bool),
    Other,
}

/// Keeps the backup files where they belong, while backups are enabled.
#[derive(Default)]
pub(crate) struct Files(Option<Box<Driver>>);

impl Periodic for Files {
    const NAME: &'static str = "backup files";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = Duration::from_secs(60);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some(basis) = Basis::of(cluster) else {
            self.0 = None;
            drop(cluster.backups.files.take_requests());
            cluster.backups.files.publish(View::default());
            return Round::Done;
        };
        self.0.take_if(|it| it.basis.uuid != basis.uuid);
        let driver = self.0.get_or_insert_with(|| Box::new(Driver::new(cluster, basis.clone())));
        driver.turn(basis).await;
        let view = cluster.backups.files.view();
        let has_failure = view.uploads.iter().any(|it| it.failure.is_some())
            || view.problems.iter().any(|it| it.code == Self::PROBLEM);
        Round::Reported { is_failing: has_failure || view.dispute.is_some() }
    }

    async fn wake(&mut self, cluster: &AgentContext) {
        let mut states = cluster.control.watch();
        let Some(driver) = &mut self.0 else {
            tokio::select! {
                biased;
                Ok(()) = states.changed() => {}
                () = cluster.backups.files.requested() => {}
                () = tokio::time::sleep(cluster.cadence.pause(POLL_INTERVAL)) => {}
            }
            return;
        };
        if cluster.control.state().applied != driver.applied {
            return;
        }
        let deadline = driver.reconciler.deadline().filter(|_| driver.setup.is_some());
        let deadline = deadline.map_or(driver.tick, |it| driver.tick.min(driver.started + it));
        tokio::select! {
            biased;
            Some(ended) = driver.jobs.next() => driver.ended.push(ended),
            () = cluster.backups.files.requested() => {}
            Ok(()) = states.changed() => {}
            () = sleep_until(deadline) => {}
        }
    }
}

struct Driver {
    cluster: Arc<AgentContext>,
    basis: Basis,
    /// The index of the control state at the last turn.
    applied: u64,
    reconciler: Reconciler,
    started: Instant,
    /// When the directories are next checked.
    tick: Instant,
    /// The locations of `basis`; `None` until they have been checked.
    setup: Option<Result<Setup, BackupError>>,
    is_resolving: bool,
    /// The inputs after whose change the reconciler starts over.
    known: (Option<BackupRecord>, Keyring),
    jobs: FuturesUnordered<BoxFuture<'static, Ended>>,
    ended: Vec<Ended>,
    workers: Workers,
    stand_ins: StandIns,
    saved: SavedFiles,
    /// `Some(true)` while an event is being committed, `Some(false)` after that has failed.
    committing: Option<bool>,
    findings: Findings,
    waiting: Vec<(oneshot::Sender<Repaired>, Vec<String>)>,
}

impl Driver {
    fn new(cluster: &Arc<AgentContext>, basis: Basis) -> Self {
        let (saved, now) = (SavedFiles::load(cluster), Instant::now());
        let settings = basis.settings(cluster, None, &StandIns::default());
        Self {
            cluster: cluster.clone(),
            basis,
            applied: 0,
            reconciler: Reconciler::new(settings, saved.content()),
            started: now,
            tick: now,
            setup: None,
            is_resolving: false,
            known: Default::default(),
            jobs: FuturesUnordered::new(),
            ended: Vec::new(),
            workers: Workers::default(),
            stand_ins: StandIns::default(),
            saved,
            committing: None,
            findings: Findings::default(),
            waiting: Vec::new(),
        }
    }

    async fn turn(&mut self, basis: Basis) {
        let cluster = self.cluster.clone();
        self.applied = cluster.control.state().applied;
        while let Some(Some(ended)) = self.jobs.next().now_or_never() {
            self.ended.push(ended);
        }
        let is_tick = self.resolve(basis);
        // Nothing is decided under settings that may be outdated.
        let Some(setup) = &self.setup else { return };
        let setup = setup.as_ref().ok();
        self.stand_ins.follow(&cluster, &self.basis.rules.stores);
        let settings = self.basis.settings(&cluster, setup, &self.stand_ins);
        let latest = settings.latest.as_ref().map(|it| it.id);
        self.reconciler.observe(settings, self.started.elapsed(), cluster.now_ms());
        let known = (
            cluster.control.state().backup.clone(),
            setup.map_or_default(|it| it.dirs.keyring.clone()),
        );
        if std::mem::replace(&mut self.known, known) != self.known {
            self.reconciler.start_over();
        }
        if is_tick {
            self.committing.take_if(|is_running| !*is_running);
            self.reconciler.poll_directories();
        }
        self.deliver();
        let work = self.reconciler.plan();
        self.saved.store(&cluster, self.reconciler.saved(), self.basis.epoch).await;
        self.start(work);
        let Some(setup) = &self.setup else { return };
        let view = self.findings.view(&cluster, &self.reconciler, &self.basis, setup, latest);
        cluster.backups.files.publish(view);
        if self.reconciler.is_settled() && self.committing != Some(true) {
            for (sender, refilled) in self.waiting.drain(..) {
                drop(sender.send(Repaired { refilled, errors: self.reconciler.warnings() }));
            }
        }
    }

    /// Takes the result of the last check of the locations, and starts the next one if it is due.
    /// Returns whether the poll interval has passed.
    fn resolve(&mut self, basis: Basis) -> bool {
        let now = Instant::now();
        if self.basis != basis {
            (self.basis, self.setup) = (basis, None);
        }
        for ended in self.ended.extract_if(.., |it| matches!(it, Ended::Setup(..))) {
            self.is_resolving = false;
            if let Ended::Setup(basis, setup) = ended
                && basis == self.basis
                && !setup.as_ref().as_ref().is_ok_and(|it| it.dirs.spec != basis.rules)
            {
                if setup.as_ref().as_ref().is_ok_and(|it| it.has_new_credentials) {
                    self.reconciler.probe();
                    self.known = Default::default();
                }
                self.setup = Some(*setup);
            }
        }
        let is_tick = now >= self.tick;
        if is_tick {
            self.tick = now + self.cluster.cadence.pause(POLL_INTERVAL);
        }
        if (is_tick || self.setup.is_none()) && !std::mem::replace(&mut self.is_resolving, true) {
            let opened =
                self.setup.iter().flatten().next().map_or_else(BTreeMap::new, Setup::opened);
            let (cluster, basis) = (self.cluster.clone(), self.basis.clone());
            self.jobs.push(Box::pin(async move {
                Ended::Setup(basis, Box::new(Box::pin(Setup::resolve(&cluster, opened)).await))
            }));
        }
        is_tick
    }

    /// Gives the reconciler the results and the requests.
    fn deliver(&mut self) {
        let reconciler = &mut self.reconciler;
        for ended in self.ended.drain(..) {
            match ended {
                Ended::Task(task, outcome) => {
                    execute::log(&task, &outcome);
                    reconciler.finish(&task, outcome);
                }
                Ended::Host(host, answer) => reconciler.finish_host(&host, answer),
                Ended::Event(true) => {
                    self.committing = None;
                    reconciler.forget_event();
                }
                Ended::Event(false) => self.committing = Some(false),
                Ended::Setup(..) | Ended::Other => {}
            }
        }
        for request in self.cluster.backups.files.take_requests() {
            match request {
                Request::Poll => reconciler.poll_directories(),
                Request::Relist(depth) => reconciler.relist(depth),
                Request::Suspect(state) => reconciler.suspect(state),
                Request::Repair(sender) => {
                    reconciler.start_over();
                    reconciler.relist(Depth::All);
                    self.waiting.push((sender, Vec::new()));
                }
            }
        }
    }

    fn start(&mut self, Work { tasks, hosts, effects }: Work) {
        let cluster = self.cluster.clone();
        if let (None, Some(text)) = (self.committing, self.reconciler.next_event()) {
            let (entry, cluster) = (Entry::event(text.to_owned()), cluster.clone());
            self.committing = Some(true);
            self.jobs.push(Box::pin(async move {
                Ended::Event(cluster.control.commit(entry).await.is_ok())
            }));
        }
        for host in hosts {
            let (cluster, rate) = (cluster.clone(), self.basis.rules.copy_rate);
            let is_relay =
                Basis::latest(&cluster).is_some_and(|it| it.relay.as_ref() == Some(&host));
            self.jobs.push(Box::pin(async move {
                let answer = Box::pin(execute::list_host(&cluster, &host, rate, is_relay)).await;
                Ended::Host(host, answer)
            }));
        }
        let setup = self.setup.iter().flatten().next();
        for (task, setup) in tasks.into_iter().zip(std::iter::repeat(setup).map_while(|it| it)) {
            let running = self.workers.start(setup, task.clone());
            self.jobs.push(Box::pin(running.map(|outcome| Ended::Task(task, outcome))));
        }
        for effect in effects {
            if let Effect::Refilled { summary: Some(summary), .. } = &effect {
                self.waiting.iter_mut().for_each(|(_, refilled)| refilled.push(summary.clone()));
            }
            let dirs = setup.map(|it| it.dirs.clone());
            let job: BoxFuture<'static, ()> = match (effect, dirs) {
                (Effect::Refilled { at, backups, runs, .. }, Some(dirs)) => {
                    Box::pin(execute::follow_refill(dirs, at, backups, runs))
                }
                (Effect::Suspects(files), Some(dirs)) => Box::pin(async move {
                    drop(
                        Box::pin(damage::examine(&dirs, damage::suspects_among(files), true)).await,
                    );
                }),
                (effect, _) => {
                    self.findings.note(&cluster, effect, setup, &self.reconciler);
                    continue;
                }
            };
            self.jobs.push(Box::pin(job.map(|()| Ended::Other)));
        }
    }
}
