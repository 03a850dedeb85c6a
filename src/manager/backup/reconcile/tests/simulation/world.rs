//! The hosts, their reconcilers and the clock. It drives each reconciler as the agent does.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    sync::Arc,
    time::Duration,
};

use bucket::Bucket;
use disk::sim::SimDisk;
use spec::BackupSpec;

use super::files::{Files, state};
use crate::{
    FileId, Inventory, ListedLocation, Store,
    reconcile::{
        Duty, HostListing, Latest, Outcome, Reconciler, Saved, Settings, Task, Volume,
        driver::{rules, settings},
        tests::Memory,
    },
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Directories are also polled soon after each change from outside, so a long interval loses nothing.
const POLL: Duration = Duration::from_secs(30);

pub(super) enum Step {
    Run(Arc<Task>),
    Return(Arc<Task>, Box<Outcome>),
    ListHost(usize),
    ReturnHost(usize, Option<HostListing>),
}

pub(super) struct Host {
    pub(super) reconciler: Reconciler,
    pub(super) settings: Settings,
    pub(super) stored: Saved,
    pub(super) started: Duration,
    pub(super) poll: Duration,
    pub(super) duty: Duty,
    /// The recorder's last revision, and the time before which it has every write.
    pub(super) recorded: Option<(i64, u64)>,
    pub(super) events: Vec<String>,
    pub(super) deleted_for_space: Vec<FileId>,
}

pub(super) struct World {
    random: u64,
    pub(super) rules: BackupSpec,
    pub(super) hosts: Vec<Host>,
    /// The directory of each host, and then the bucket.
    pub(super) places: Vec<Files>,
    /// By time and sequence number, each with its host.
    pub(super) queue: BTreeMap<(Duration, u64), (usize, Step)>,
    pub(super) now: Duration,
    pub(super) ahead_ms: u64,
    /// The true time of each revision.
    pub(super) written_ms: Vec<u64>,
    pub(super) latest: Option<Latest>,
    /// The revision that a corrupt member has got wrong.
    pub(super) odd: Option<i64>,
    /// The percentage of tasks that fail, and of those that are slow.
    pub(super) trouble: u64,
    pub(super) bucket_hangs: bool,
    /// The names of files that were written while the clock was ahead have these times.
    pub(super) misdated: BTreeSet<u64>,
    pub(super) turns: u64,
    pub(super) changes: u64,
    pub(super) trace: Vec<String>,
    pub(super) reached: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let (disk, count) = (Arc::new(SimDisk::new()), if seed.is_multiple_of(5) { 1 } else { 3 });
        let bucket = Bucket::new("s3://b".parse().unwrap(), Arc::new(Memory::default()));
        let directories = (0..count)
            .map(|it| Store::new(disk.clone(), format!("/h{it}").as_ref(), "c", "0e88c01b"));
        let stores = directories.chain([Store::remote(disk.clone(), &bucket, "c", "0e88c01b")]);
        let rules = rules("to = 's3://b'");
        let hosts = (0..count).map(|index| {
            let settings = settings(rules.clone(), &[]);
            Host {
                reconciler: Reconciler::new(settings.clone(), Saved::default()),
                settings,
                stored: Saved::default(),
                started: Duration::ZERO,
                poll: Duration::ZERO,
                duty: if index == 0 { Duty::Owner } else { Duty::Standby },
                recorded: None,
                events: Vec::new(),
                deleted_for_space: Vec::new(),
            }
        });
        Self {
            random: seed,
            hosts: hosts.collect(),
            places: stores.map(Files::new).collect(),
            rules,
            queue: BTreeMap::new(),
            now: Duration::ZERO,
            ahead_ms: 0,
            written_ms: vec![0; 2],
            latest: None,
            odd: None,
            trouble: 0,
            bucket_hangs: false,
            misdated: BTreeSet::new(),
            turns: 0,
            changes: 0,
            trace: Vec::new(),
            reached: BTreeSet::new(),
        }
    }

    /// SplitMix64.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(super) fn index(&mut self, count: usize) -> usize {
        usize::try_from(self.below(count as u64)).unwrap()
    }

    pub(super) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.index(all.len())]
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(super) fn true_ms(&self) -> u64 {
        1_800_000_000_000 + base::millis(self.now)
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.true_ms() + self.ahead_ms
    }

    pub(super) fn revision(&self) -> i64 {
        i64::try_from(self.written_ms.len() - 1).unwrap()
    }

    pub(super) const fn bucket(&self) -> usize {
        self.hosts.len()
    }

    pub(super) fn place_of(&self, store: &Store) -> usize {
        self.places.iter().position(|it| it.store.dir() == store.dir()).unwrap()
    }

    pub(super) fn is_up(&self, place: usize) -> bool {
        self.places[place].down_until <= self.now
    }

    pub(super) fn note(&mut self, text: impl std::fmt::Display) {
        self.trace.push(format!("{:.3} {text}", self.now.as_secs_f64()));
    }

    fn delay(&mut self, host: usize, step: Step) {
        let limit = if self.chance(self.trouble) { 20_000 } else { 100 };
        let key = (self.now + Duration::from_millis(self.below(limit)), self.random);
        self.queue.insert(key, (host, step));
    }

    pub(super) fn inventory(&self, place: usize) -> Inventory {
        let recorded = self.hosts.get(place).and_then(|it| it.recorded).map(|it| state(it.0, 0));
        Inventory { recorded, ..self.places[place].listed.clone() }
    }

    /// Gives a host the present settings, and `input`.
    pub(super) fn turn(&mut self, index: usize, input: impl FnOnce(&mut Reconciler)) {
        let (own, bucket, host) =
            (&self.places[index], &self.places[self.bucket()], &self.hosts[index]);
        let directories = vec![own.store.dir().to_owned()];
        self.hosts[index].settings = Settings {
            locations: vec![(own.store.clone(), Duty::Owner), (bucket.store.clone(), host.duty)],
            volumes: vec![Volume {
                directories,
                free: own.free(),
                is_on_host: true,
                ..Volume::default()
            }],
            hosts: (0..self.hosts.len())
                .filter(|it| *it != index)
                .map(|it| it.to_string())
                .collect(),
            latest: self.latest.clone(),
            recorded: host.recorded.map(|(revision, until_ms)| (state(revision, 0), until_ms)),
            ..settings(self.rules.clone(), &[])
        };
        self.plan(index, input);
    }

    /// Returns the work that has started.
    pub(super) fn plan(
        &mut self,
        index: usize,
        input: impl FnOnce(&mut Reconciler),
    ) -> Vec<Arc<Task>> {
        let wall_ms = self.wall_ms();
        let host = &mut self.hosts[index];
        host.reconciler.observe(host.settings.clone(), self.now - host.started, wall_ms);
        input(&mut host.reconciler);
        let round = host.reconciler.plan();
        host.stored = host.reconciler.saved();
        while let Some(event) = self.hosts[index].reconciler.next_event().map(str::to_owned) {
            self.note(format_args!("h{index} event: {event}"));
            self.check_event(index, &event);
            self.hosts[index].events.push(event);
            self.hosts[index].reconciler.forget_event();
            self.hosts[index].stored = self.hosts[index].reconciler.saved();
        }
        round.tasks.iter().for_each(|task| self.delay(index, Step::Run(task.clone())));
        round.hosts.iter().for_each(|it| self.delay(index, Step::ListHost(it.parse().unwrap())));
        self.turns += 1;
        round.tasks
    }

    pub(super) fn advance(&mut self, time: Duration) {
        let (end, turns) = (self.now + time, self.turns);
        loop {
            assert!(self.turns < turns + 3000 + 20 * time.as_secs(), "a busy loop");
            let wakes = self.hosts.iter().enumerate().map(|(index, host)| {
                let deadline = host.reconciler.deadline().map(|it| host.started + it);
                (deadline.map_or(host.poll, |it| it.min(host.poll)), Some(index))
            });
            let next = wakes.chain(self.queue.keys().next().map(|it| (it.0, None))).min().unwrap();
            self.now = self.now.max(next.0.min(end));
            match next {
                (at, _) if at > end => return,
                (_, Some(index)) if self.hosts[index].poll <= self.now => {
                    self.hosts[index].poll = self.now + POLL;
                    self.turn(index, Reconciler::poll_directories);
                }
                (_, Some(index)) => self.turn(index, |_| ()),
                (_, None) => {
                    let (_, (index, step)) = self.queue.pop_first().unwrap();
                    self.take(index, step);
                }
            }
        }
    }

    fn take(&mut self, index: usize, step: Step) {
        match step {
            Step::Run(task) if self.bucket_hangs && task.at.store.is_object_store() => {
                let key = (self.now + POLL, self.below(u64::MAX));
                self.queue.insert(key, (index, Step::Run(task)));
            }
            Step::Run(task) => {
                let outcome = self.work(index, &task);
                self.delay(index, Step::Return(task, Box::new(outcome)));
            }
            Step::Return(task, outcome) => self.turn(index, |it| it.finish(&task, *outcome)),
            Step::ListHost(other) => {
                let store = self.places[other].store.clone();
                let inventory = self.inventory(other);
                let reconciler = &self.hosts[other].reconciler;
                let uploaded = reconciler.uploaded(self.places[self.bucket()].store.dir()).listing;
                let mut locations = vec![ListedLocation { store, inventory }];
                locations.extend(uploaded.map(|it| (*it).clone()));
                let listing = HostListing { locations, is_busy: reconciler.copied().is_some() };
                self.delay(index, Step::ReturnHost(other, self.is_up(other).then_some(listing)));
            }
            Step::ReturnHost(other, listing) => {
                let answer = listing.ok_or_else(|| ErrorKind::HostUnreachable.into());
                self.turn(index, |it| it.finish_host(&other.to_string(), answer));
            }
        }
    }
}
