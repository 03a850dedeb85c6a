//! Randomized tests with delayed, lost, duplicated and reordered messages, partitions, power
//! failures, reads and membership changes. Each run is reproducible from its seed.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use wire::raftpb::{ConfChangeType, MessageType};

use super::cluster::Cluster;
use crate::{owner::Owner, shared::Input};

/// Above this many messages in flight, the oldest are delivered first.
const WIRE_MAX: usize = 200;

struct Run {
    cluster: Cluster,
    random: StdRng,
    voters: u64,
    changes: bool,
    /// Whether members get reports of refused connections, true or not.
    refusals: bool,
    /// For each read context, the highest index applied anywhere when the read was requested.
    reads: BTreeMap<Bytes, u64>,
    answered: u64,
    next_member: u64,
}

impl Run {
    fn new(voters: u64, seed: u64, changes: bool) -> Self {
        let mut cluster = Cluster::new(voters, seed);
        cluster.pre_vote = !seed.is_multiple_of(3);
        for id in 1..=voters {
            cluster.crash(id, seed);
            cluster.start(id);
        }
        let random = StdRng::seed_from_u64(seed);
        Self {
            cluster,
            random,
            voters,
            changes,
            refusals: false,
            reads: BTreeMap::new(),
            answered: 0,
            next_member: voters + 1,
        }
    }

    fn any_member(&mut self) -> u64 {
        let ids = self.cluster.ids();
        ids[self.random.random_range(0..ids.len())]
    }

    fn is_up(&self, id: u64) -> bool {
        self.cluster.members[&id].owner.is_some()
    }

    fn step(&mut self) {
        let id = self.any_member();
        match self.random.random_range(0..1000) {
            0..120 => self.cluster.tick(id),
            120..200 => self.cluster.tick_all(),
            200..720 => self.deliver(),
            720..740 => drop(self.take_message()),
            740..760 => self.duplicate(),
            760..880 => _ = self.cluster.propose(id),
            880..890 => self.break_power(id),
            890..920 => self.repair(id),
            920..924 => {
                _ = self.cluster.cut.insert((id, self.random.random_range(1..=self.voters)));
            }
            924..926 => self.cluster.isolate(id),
            926..940 => self.cluster.cut.clear(),
            940..945 => self.cluster.input(id, Input::TransferLeader(1 + id % self.voters)),
            945..955 => self.cluster.snapshot(id, id),
            955..985 => self.read(id),
            985..988 => self.cluster.input(id, Input::Campaign),
            _ if self.changes => self.change_members(id),
            _ => self.deliver(),
        }
        if self.refusals {
            self.suspect(id);
        }
        while self.cluster.wire.len() > WIRE_MAX {
            self.cluster.deliver(0);
        }
        self.collect_reads();
    }

    /// Reports random refusals, and runs failovers much faster than the network.
    fn suspect(&mut self, id: u64) {
        if let Some(leader) = self.cluster.leader().filter(|_| self.random.random_bool(0.02)) {
            // The leader keeps running, and returns when the links are restored.
            self.cluster.isolate(leader);
            for follower in self.cluster.ids().into_iter().filter(|id| *id != leader) {
                self.cluster.input(follower, Input::Refusing(leader, true));
            }
        } else if self.random.random_bool(0.3) {
            let other = self.any_member();
            let is_refusing = self.cluster.leader() == Some(other);
            self.cluster.input(id, Input::Refusing(other, is_refusing));
        }
        for id in self.cluster.ids() {
            self.cluster.act(id, Owner::step_failover);
        }
    }

    fn has_replaced_a_suspect(&self) -> bool {
        self.cluster.members.values().any(|member| {
            let status = member.status.borrow();
            status.suspected_term.is_some() && status.has_responsive_leader()
        })
    }

    /// Delivers a few messages, mostly in order.
    fn deliver(&mut self) {
        for _ in 0..self.random.random_range(1..6) {
            if self.cluster.wire.is_empty() {
                return;
            }
            let reach = if self.random.random_bool(0.9) { 1 } else { self.cluster.wire.len() };
            let at = self.random.random_range(0..reach);
            self.cluster.deliver(at);
        }
    }

    fn take_message(&mut self) -> Option<wire::raftpb::Message> {
        if self.cluster.wire.is_empty() {
            return None;
        }
        let at = self.random.random_range(0..self.cluster.wire.len());
        // Never lose a snapshot silently: its sender must get a result.
        let is_snapshot = self.cluster.wire[at].r#type() == MessageType::MsgSnap;
        (!is_snapshot).then(|| self.cluster.wire.remove(at))
    }

    /// Duplicates a message. Proposals are exempt, because they would be logged twice.
    fn duplicate(&mut self) {
        if let Some(message) = self.take_message() {
            if message.r#type() != MessageType::MsgProp {
                self.cluster.wire.push(message.clone());
            }
            self.cluster.wire.push(message);
        }
    }

    fn break_power(&mut self, id: u64) {
        if !self.is_up(id) {
            return;
        }
        if self.random.random_bool(0.5) {
            let operations = self.random.random_range(0..12);
            self.cluster.members[&id].disk.power_off_after(operations);
        } else {
            let seed = self.random.random();
            self.cluster.crash(id, seed);
        }
    }

    fn repair(&mut self, id: u64) {
        if !self.is_up(id) {
            let seed = self.random.random();
            self.cluster.crash(id, seed);
            self.cluster.start(id);
        }
    }

    fn read(&mut self, id: u64) {
        if self.is_up(id) {
            let number = u64::try_from(self.reads.len()).expect("few");
            let context = Bytes::copy_from_slice(&(id << 32 | number).to_be_bytes());
            self.reads.insert(context.clone(), self.cluster.history.committed());
            self.cluster.input(id, Input::ReadIndex(context));
        }
    }

    fn collect_reads(&mut self) {
        for member in self.cluster.members.values() {
            for read in member.outside.lock().reads.drain(..) {
                let acknowledged = self.reads[&read.context];
                assert!(read.index.get() >= acknowledged, "a read misses an acknowledged write");
                self.answered += 1;
            }
        }
    }

    fn change_members(&mut self, at: u64) {
        let known = self.cluster.members[&at].machine().members;
        let learner = known.iter().find(|member| *member.1).map(|member| *member.0);
        match (self.random.random_range(0..4), learner) {
            (0, _) if self.next_member <= self.voters + 3 => {
                let id = self.next_member;
                self.next_member += 1;
                self.cluster.propose_change(at, ConfChangeType::ConfChangeAddLearnerNode, id);
                self.cluster.join(id);
            }
            (1, Some(id)) => self.cluster.propose_change(at, ConfChangeType::ConfChangeAddNode, id),
            (2, _) if known.len() > 2 => {
                let id = self.any_member();
                self.cluster.propose_change(at, ConfChangeType::ConfChangeRemoveNode, id);
            }
            _ => self.cluster.propose_change(at, ConfChangeType::ConfChangeUpdateNode, at),
        }
    }

    /// Repairs all faults, and asserts that the members converge.
    fn finish(mut self) -> (u64, usize) {
        for id in self.cluster.ids() {
            let seed = self.random.random();
            self.cluster.crash(id, seed);
            self.cluster.start(id);
        }
        self.cluster.cut.clear();
        if self.changes {
            self.drop_strangers();
        }
        self.collect_reads();
        let machine = self.cluster.heal_and_agree();
        let mut committed = 0;
        for index in 1..=self.cluster.history.committed() {
            let entry = self.cluster.history.entry(index).expect("applied somewhere");
            let bytes = entry.data.as_ref().map_or(0, Bytes::len);
            committed += usize::from(entry.r#type == 0 && bytes == 8);
        }
        assert_eq!(machine.values.len(), committed, "every state holds all that was committed");
        (self.answered, committed)
    }

    /// Drops members that were removed or never added, because they do not converge.
    fn drop_strangers(&mut self) {
        self.cluster.propose_until_applied();
        let newest = self.cluster.members.values().map(super::cluster::Member::machine);
        let newest = newest.max_by_key(|machine| machine.index).expect("a member");
        self.cluster.members.retain(|id, _| newest.members.contains_key(id));
    }
}

fn run(voters: u64, seed: u64, changes: bool) -> (u64, usize) {
    let mut run = Run::new(voters, seed, changes);
    for _ in 0..800 {
        run.step();
    }
    run.finish()
}

/// Runs a range of seeds. Each is printed first, so a failure's output shows its seed.
fn run_seeds(voters: u64, seeds: std::ops::Range<u64>, changes: bool) {
    let (mut answered, mut committed) = (0, 0);
    for seed in seeds {
        println!("voters {voters} seed {seed} changes {changes}");
        let (reads, entries) = run(voters, seed, changes);
        answered += reads;
        committed += entries;
    }
    println!("{committed} entries committed, {answered} reads answered");
    assert!(committed > 0 && answered > 0, "the runs did something");
}

#[test]
fn three_members_keep_rafts_safety_properties() {
    run_seeds(3, 0..120, false);
}

#[test]
fn five_members_keep_rafts_safety_properties() {
    run_seeds(5, 1000..1060, false);
}

#[test]
fn membership_changes_keep_rafts_safety_properties() {
    // Regression seed: a removed leader whose final messages were lost.
    run_seeds(3, 30_350..30_351, true);
    run_seeds(3, 2000..2100, true);
}

#[test]
fn false_reports_of_a_dead_leader_keep_rafts_safety_properties() {
    let (mut answered, mut committed, mut replaced) = (0, 0, 0);
    for seed in 4000..4030 {
        println!("seed {seed}");
        let mut run = Run::new(if seed % 4 == 0 { 5 } else { 3 }, seed, seed % 4 == 1);
        run.refusals = true;
        for _ in 0..800 {
            run.step();
            replaced += usize::from(run.has_replaced_a_suspect());
        }
        let (reads, entries) = run.finish();
        answered += reads;
        committed += entries;
    }
    let counts = [committed > 0, answered > 0, replaced > 0];
    assert_eq!(counts, [true; 3], "entries were committed, reads answered and leaders replaced");
}

#[test]
fn a_run_is_reproducible_from_its_seed() {
    assert_eq!(run(3, 77, true), run(3, 77, true));
}
