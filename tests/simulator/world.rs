//! The true state of a simulation: the hosts, the etcd clusters and the control log. Hosts are
//! identified by their index.

mod control_log;
mod data;
mod safety;
mod supervisor;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    ops::Range,
    sync::Arc,
};

use agent::{StatusReport, assembly::AgentHandle};
use base::{Epoch, MemberId};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use spec::LeaderPreference;
use tokio::time::{Duration, Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use self::{control_log::ControlLog, safety::History};
use super::{
    etcd::Generation,
    executor::Spawner,
    node::{Link, Node},
    ports::{Connection, Port},
    replica::Replica,
    storage::{Storage, excuses::Tally, settings::Family},
};

pub(super) const TICK: Duration = Duration::from_millis(200);
pub(super) const STATE_DIR: &str = "/simulated/agent";
/// The index of the operator's machine.
pub(super) const WORKSTATION: usize = usize::MAX;
/// The spec's `[recovery] per-day`.
pub(super) const REPAIRS_PER_DAY: usize = 2;

pub(super) type SharedWorld = Arc<Mutex<World>>;

/// A running agent process.
pub(super) struct Agent {
    pub(super) handle: AgentHandle,
    pub(super) replica: Replica,
    pub(super) crashed: CancellationToken,
    /// By the called host and its port.
    pub(super) channels: BTreeMap<(usize, Port), Channel>,
}

/// The coverage label of a directory that was built while the nodes were stopped.
pub(super) const BUILT_LATE: &str = "data built after fencing";

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) spawner: Spawner,
    pub(super) started: Instant,
    /// Whether `[recovery] mode` is `auto`.
    pub(super) is_automatic: bool,
    pub(super) nodes: Vec<Node>,
    pub(super) agents: BTreeMap<usize, Agent>,
    pub(super) generations: BTreeMap<Epoch, Generation>,
    pub(super) log: ControlLog,
    pub(super) connections: Vec<Connection>,
    /// `None` if the cluster has no backups.
    pub(super) storage: Option<Storage>,
    history: History,
    pub(super) rounds_since_step: u32,
    /// The number of unfinished patch jobs.
    pub(super) patch_jobs: usize,
    pub(super) trace: Vec<String>,
    /// The advice that the operator has read, and the commands that followed.
    pub(super) advice: Vec<String>,
    pub(super) last_status: Option<StatusReport>,
    pub(super) coverage: BTreeSet<&'static str>,
    pub(super) tally: Tally,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for Node { name, process, disk, .. } in &self.nodes {
            let epoch = disk.member.map(|it| it.epoch.get());
            write!(f, "[{name}: {process:?}, data of epoch {epoch:?}]")?;
        }
        Ok(())
    }
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn delay(world: &SharedWorld, range_ms: Range<u64>) {
    let duration = world.lock().duration(range_ms);
    sleep(duration).await;
}

impl World {
    pub(super) fn new(seed: u64, spawner: Spawner, has_backups: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (other_count, rarity) = match Family::of(seed) {
            _ if !has_backups => (5, 6),
            Family::Hosts => (3, 1),
            Family::SmallDisks | Family::Mixed => (1, 2),
        };
        let count = if rng.random_ratio(1, rarity) { other_count } else { 3 };
        let mut nodes: Vec<Node> = (1..=count)
            .map(|n| Node {
                name: format!("n{n}"),
                host: format!("203.0.113.{n}"),
                ..Node::default()
            })
            .collect();
        if !has_backups && rng.random_ratio(1, 5) {
            for preference in [LeaderPreference::Avoid, LeaderPreference::Prefer] {
                let index = rng.random_range(0..nodes.len());
                nodes[index].preference = preference;
            }
        }
        Self {
            is_automatic: rng.random_ratio(3, 4),
            storage: has_backups.then(|| Storage::new(seed, &mut rng, &nodes)),
            connections: Vec::new(),
            rng,
            spawner,
            started: Instant::now(),
            log: ControlLog::new(&nodes),
            nodes,
            agents: BTreeMap::new(),
            generations: BTreeMap::new(),
            history: History::default(),
            rounds_since_step: 0,
            patch_jobs: 0,
            trace: Vec::new(),
            advice: Vec::new(),
            last_status: None,
            coverage: BTreeSet::new(),
            tally: Tally::new(),
        }
    }

    /// Replaces all hosts with empty ones, and returns the lost clusters. The bucket remains.
    pub(super) fn replace_hosts(&mut self) -> BTreeMap<Epoch, Generation> {
        for node in &mut self.nodes {
            *node = Node { name: node.name.clone(), host: node.host.clone(), ..Node::default() };
        }
        self.spawner.set_slow(false);
        self.storage = self.storage.as_ref().map(|it| it.on_new_hosts(&self.nodes));
        (self.log, self.history) = (ControlLog::new(&self.nodes), History::default());
        std::mem::take(&mut self.generations)
    }

    pub(super) fn note(&mut self, text: impl Display) {
        self.trace.push(format!("{:8} ms  {text}", self.started.elapsed().as_millis()));
    }

    pub(super) fn note_advice(&mut self, text: String) {
        if self.advice.last() != Some(&text) {
            self.note(format_args!("the operator {text}"));
            self.advice.push(text);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        let state = self.log.state();
        state.goal.is_none() && state.recovery.is_none()
    }

    pub(super) fn duration(&mut self, range_ms: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range_ms))
    }

    pub(super) fn index_of(&self, host: &str) -> usize {
        self.nodes.iter().position(|node| node.host == host).expect("a simulated host")
    }

    pub(super) fn can_reach(&self, from: usize, to: usize) -> bool {
        let is_connected = |it: usize| it == WORKSTATION || self.nodes[it].link == Link::Connected;
        from == to || is_connected(from) && is_connected(to)
    }

    /// The newest generation.
    pub(super) fn etcd(&self) -> &Generation {
        self.generations.values().next_back().expect("a cluster was bootstrapped")
    }

    /// The generation for which a node answers linearizable reads.
    pub(super) fn serving(&self, index: usize) -> Option<&Generation> {
        let stored = self.nodes[index].active_member()?;
        self.generations.get(&stored.epoch).filter(|it| it.leader.is_some())
    }

    pub(super) fn has_preference(&self) -> bool {
        self.nodes.iter().any(|it| it.preference != LeaderPreference::Any)
    }

    pub(super) fn is_etcd_leader(&self, index: usize) -> bool {
        self.serving(index).and_then(|it| it.leader).is_some_and(|id| self.nodes[index].holds(id))
    }

    pub(super) fn move_leader(&mut self, from: usize, to: MemberId) -> Result<(), host::BoxError> {
        let etcd = self.serving(from).filter(|_| self.is_etcd_leader(from));
        let epoch = etcd.ok_or("etcdserver: not leader")?.epoch;
        self.generations.get_mut(&epoch).unwrap().leader = Some(to);
        Ok(())
    }

    pub(super) fn crash_agent(&mut self, index: usize) {
        if let Some(agent) = self.agents.remove(&index) {
            agent.crashed.cancel();
        }
    }

    /// Advances everything that is faked. Called every [`TICK`], and after each change.
    pub(super) fn step(&mut self) {
        let states = |world: &Self| -> Vec<_> {
            world
                .nodes
                .iter()
                .enumerate()
                .map(|(index, node)| (node.process, world.serving(index).is_some()))
                .collect()
        };
        let before = states(self);
        self.rounds_since_step = 0;
        self.step_election();
        for index in 0..self.nodes.len() {
            self.follow_fence(index);
            self.supervise(index);
        }
        for generation in self.generations.values_mut() {
            generation.step(&mut self.nodes);
        }
        self.check_generations();
        self.break_connections();
        let after = states(self);
        for (node, (_, serves)) in self.nodes.iter_mut().zip(&after) {
            if !serves {
                node.last_unhealthy = Some(Instant::now());
            }
        }
        for (index, agent) in &self.agents {
            if before[*index] != after[*index] {
                agent.handle.host().touch();
            }
        }
        self.step_storage();
    }
}
