//! Runs a reconciler and its workers in one thread and on simulated time, for tests.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use disk::RealDisk;
use spec::BackupSpec;

use super::{
    Action, Duty, Finding, HostListing, Measurement, Outcome, Reconciler, Saved, Settings,
    Surroundings, Task, Uploaded, Volume, Worker,
};
use crate::{Directory, ListedLocation, Scratch, Store, budget::Budget};

/// The rules of a `[backup]` section with these lines.
pub(crate) fn rules(lines: &str) -> BackupSpec {
    let text = format!(
        "[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n[backup]\n{lines}\n"
    );
    spec::parse("/c/c.toml".as_ref(), &text).unwrap().spec.backup.unwrap()
}

/// The settings of a host that owns these locations, and knows of no other host.
pub(super) fn settings(rules: BackupSpec, own: &[Store]) -> Settings {
    Settings {
        rules,
        host: None,
        epoch: 1,
        locations: own.iter().map(|it| (it.clone(), Duty::Owner)).collect(),
        volumes: Vec::new(),
        hosts: Vec::new(),
        latest: None,
        recorded: None,
        changes_directories: true,
    }
}

pub(crate) struct Driver {
    pub(crate) settings: Settings,
    pub(crate) reconciler: Reconciler,
    /// The wall clock at the start.
    pub(crate) start_ms: u64,
    /// Selects the tasks that hang.
    pub(super) holds: fn(&Task) -> bool,
    pub(crate) pending: Vec<Arc<Task>>,
    /// The directory of each other host.
    others: Vec<Store>,
    workers: BTreeMap<PathBuf, Worker>,
    now: Duration,
}

impl Driver {
    pub(crate) fn new(rules: BackupSpec, own: &[Store], others: &[Store]) -> Self {
        let hosts = (0..others.len()).map(|it| it.to_string()).collect();
        let settings = Settings { hosts, ..settings(rules, own) };
        Self {
            reconciler: Reconciler::new(settings.clone(), Saved::default()),
            settings,
            start_ms: 1_000_000_000,
            holds: |_| false,
            pending: Vec::new(),
            others: others.to_vec(),
            workers: BTreeMap::new(),
            now: Duration::ZERO,
        }
    }

    /// Refills `own` from the other hosts' directories, and keeps everything.
    pub(crate) fn refill(own: &Store, others: &[Store], recorded: i64) -> Self {
        let mut driver =
            Self::new(rules("to = '/b'\nkeep-last = 9"), std::slice::from_ref(own), others);
        driver.settings.recorded =
            Some((crate::BackupId { epoch: 1, revision: recorded, at_s: 0 }, 0));
        let directories = vec![own.dir().to_owned()];
        driver.settings.volumes = vec![Volume { directories, free: 1 << 40, ..Volume::default() }];
        driver.start_ms = 10_000;
        driver
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.start_ms + base::millis(self.now)
    }

    /// The state of the last location.
    pub(super) fn uploaded(&self) -> Uploaded {
        self.reconciler.uploaded(self.settings.locations.last().unwrap().0.dir())
    }

    pub(crate) fn events(&self) -> String {
        self.reconciler.saved().events.join("\n")
    }

    pub(crate) fn run(&mut self, seconds: u64) -> &mut Self {
        self.run_until(seconds, |_| false);
        self
    }

    /// Runs one task at a time. Returns whether `is_done` came to hold within this time.
    pub(crate) fn run_until(&mut self, seconds: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let (end, mut ended) = (self.now + Duration::from_secs(seconds), None);
        let mut polls = true;
        for _ in 0..5000 {
            self.reconciler.observe(self.settings.clone(), self.now, self.wall_ms());
            if let Some((task, outcome)) = ended.take() {
                self.reconciler.finish(&task, outcome);
            }
            if std::mem::take(&mut polls) {
                self.reconciler.poll_directories();
            }
            let round = self.reconciler.plan();
            self.pending.extend(round.tasks);
            for host in &round.hosts {
                let listed =
                    ListedLocation::list(self.others[host.parse::<usize>().unwrap()].clone());
                let listing = listed.map(|it| HostListing { locations: vec![it], is_busy: false });
                self.reconciler.finish_host(host, listing);
            }
            if is_done(self) {
                return true;
            }
            if let Some(next) = self.pending.iter().position(|it| !(self.holds)(it)) {
                let task = self.pending.remove(next);
                ended = Some((task.clone(), self.work(&task)));
            } else if round.hosts.is_empty() {
                if self.now >= end {
                    return false;
                }
                let poll = Duration::from_secs((self.now.as_secs() / 3 + 1) * 3);
                self.now = self.reconciler.deadline().unwrap_or(end).min(end).min(poll);
                polls = self.now == poll;
            }
        }
        panic!("the reconciler never rests: {:?}", self.pending.first().map(|it| &it.action));
    }

    pub(super) fn work(&mut self, task: &Task) -> Outcome {
        let store = &task.at.store;
        match &task.action {
            Action::Probe => return Outcome::default(),
            Action::Measure(volume) => return measure(store, volume).into(),
            _ => {}
        }
        #[expect(clippy::disallowed_methods, reason = "only large directories use this time")]
        let surroundings = Surroundings {
            now: Instant::now(),
            wall_ms: self.wall_ms(),
            verifies: self.settings.rules.verify,
            copy_rate: None,
            recorded: self.settings.recorded.map(|it| it.0),
            scratch: Scratch::new(Arc::new(RealDisk), std::env::temp_dir()).ok(),
        };
        let new = || Worker::new("h", "/scratch/checkpoint".into(), Arc::default());
        let worker = self.workers.entry(store.dir().to_owned()).or_insert_with(new);
        worker.run(&Directory(store.clone()), task, &surroundings)
    }
}

fn measure(store: &Store, volume: &Volume) -> std::io::Result<Finding> {
    let (listings, budget) = (vec![ListedLocation::list(store.clone())?], Budget::default());
    Ok(Finding::Measured(Measurement { listings, budget, free: volume.free, written: 0 }))
}
