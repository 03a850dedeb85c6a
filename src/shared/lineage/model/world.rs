//! The modelled system: hosts with an agent and a node of the old generation, a simplified Raft,
//! and faults.
//!
//! Each step picks the hosts that take part, so the network may lose any message. Partitions,
//! unreachable hosts and crashed processes therefore need no state: each is a host that takes part
//! in nothing.

use std::collections::BTreeSet;

use base::Epoch;
use lineage::{Choice, Fence, Hold, Loss, RecordState};
use uuid::Uuid;

pub(crate) const CLUSTER: Uuid = Uuid::from_u128(0xc1);
/// The epoch of the initial generation.
pub(crate) const OLD: Epoch = Epoch::new(1);

/// A set of hosts, one bit each.
pub(crate) type Hosts = u8;

pub(crate) fn each(hosts: Hosts) -> impl Iterator<Item = usize> {
    (0..8).filter(move |host| hosts >> host & 1 == 1)
}

pub(crate) const fn only(host: usize) -> Hosts {
    1 << host
}

pub(crate) const fn quorum(voters: Hosts) -> u32 {
    voters.count_ones() / 2 + 1
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Write,
    /// A configuration change to these voters.
    Voters(Hosts),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    pub(crate) term: u8,
    pub(crate) kind: Kind,
}

/// A node's progress: its highest term, the highest index acknowledged in that term and in any
/// term, and its commit index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct LogExtent {
    pub(crate) term: u8,
    pub(crate) acknowledged: u8,
    pub(crate) highest: u8,
    pub(crate) commit: u8,
}

/// A configuration in the member record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Recorded {
    pub(crate) index: u8,
    pub(crate) term: u8,
    pub(crate) voters: Hosts,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Host {
    // The data disk.
    pub(crate) disk: bool,
    pub(crate) term: u8,
    pub(crate) commit: u8,
    pub(crate) log: Vec<Entry>,
    /// The directory was rebuilt from the image of a new generation.
    pub(crate) rebuilt: bool,
    /// The directory has the guard that keeps stock etcd from starting.
    pub(crate) guarded: bool,
    // The process.
    pub(crate) up: bool,
    pub(crate) leads: bool,
    // The member record, which is not on the data disk.
    pub(crate) record: RecordState,
    /// Whether the record was really rolled back. No agent can observe this.
    pub(crate) reverted: bool,
    pub(crate) fence: Fence,
    pub(crate) recorded: Vec<Recorded>,
    /// The high-water mark and the reservation, both without lag.
    pub(crate) extent: LogExtent,
    // The machine.
    /// Whether the host has rebooted since its node last acknowledged an entry.
    pub(crate) booted: bool,
    pub(crate) off: bool,
}

/// How many more faults of each kind may occur.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Budget {
    pub(crate) changes: u8,
    pub(crate) lost_disks: u8,
    pub(crate) restored_disks: u8,
    pub(crate) lost_agents: u8,
    pub(crate) restored_agents: u8,
    pub(crate) confirmed_off: u8,
    pub(crate) aborts: u8,
    pub(crate) reboots: u8,
}

/// Ghost state: everything that the old generation committed, and which properties were violated or
/// reached.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Truth {
    pub(crate) committed: Vec<Entry>,
    pub(crate) opened: Vec<Choice>,
    /// The loss declared with each choice. Kept only if a test needs it.
    pub(crate) declared: Vec<(Choice, Loss)>,
    /// All logs, the image and the declared loss at the time when the first choice was opened.
    pub(crate) at_open: Option<AtOpen>,
    /// Two choices of one epoch were opened.
    pub(crate) epoch_twice: bool,
    /// The old generation committed a new entry after another was opened, or two generations were
    /// opened.
    pub(crate) split: bool,
    /// More was lost than was declared.
    pub(crate) lied: bool,
    /// With some set of backups and deltas, the image lacked a surviving write or was no history at all.
    pub(crate) wasted: bool,
    /// With some set of deltas, the tail of the seed's log was discarded.
    pub(crate) tail_discarded: bool,
    /// The old generation committed conflicting entries.
    pub(crate) raft_broke: bool,
    /// These three record that a recovery opened without loss, with a bounded loss, or by adoption.
    pub(crate) opened_without_loss: bool,
    pub(crate) opened_with_bound: bool,
    pub(crate) opened_by_adoption: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct AtOpen {
    pub(crate) logs: BTreeSet<Vec<Entry>>,
    pub(crate) image: Vec<Entry>,
    pub(crate) loss: Loss,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self {
            disk: true,
            term: 1,
            commit: 0,
            log: Vec::new(),
            rebuilt: false,
            guarded: false,
            up: true,
            leads: false,
            record: RecordState::Intact,
            reverted: false,
            fence: Fence::new(CLUSTER, OLD),
            recorded: Vec::new(),
            extent: LogExtent { term: 1, ..LogExtent::default() },
            booted: false,
            off: false,
        }
    }

    /// (last term, last index)
    pub(crate) fn last(&self) -> (u8, u8) {
        (self.log.last().map_or(0, |entry| entry.term), length(&self.log))
    }

    /// The voters as this node has applied them.
    pub(crate) fn applied_voters(&self, first: Hosts) -> Hosts {
        voters_at(&self.log, self.commit, first)
    }

    fn enter(&mut self, term: u8) {
        if term > self.term {
            self.term = term;
            self.extent.term = term;
            self.extent.acknowledged = 0;
        }
    }

    fn acknowledge(&mut self) {
        let end = length(&self.log);
        self.extent.acknowledged = self.extent.acknowledged.max(end);
        self.extent.highest = self.extent.highest.max(end);
        self.extent.commit = self.extent.commit.max(self.commit);
    }

    /// A node records configuration changes before it acknowledges them.
    fn record_changes(&mut self) {
        if self.record == RecordState::Absent {
            return;
        }
        for (at, entry) in self.log.iter().enumerate() {
            if let Kind::Voters(voters) = entry.kind {
                let index = u8::try_from(at + 1).expect("a short log");
                let change = Recorded { index, term: entry.term, voters };
                if !self.recorded.contains(&change) {
                    self.recorded.push(change);
                }
            }
        }
    }
}

pub(crate) fn length(log: &[Entry]) -> u8 {
    u8::try_from(log.len()).expect("a short log")
}

/// The voters after the first `applied` entries.
pub(crate) fn voters_at(log: &[Entry], applied: u8, first: Hosts) -> Hosts {
    let applied = &log[..usize::from(applied)];
    let changes = applied.iter().rev().find_map(|entry| match entry.kind {
        Kind::Voters(voters) => Some(voters),
        Kind::Write => None,
    });
    changes.unwrap_or(first)
}

/// The Raft group of the old generation.
#[derive(Debug)]
pub(crate) struct Raft<'a> {
    pub(crate) hosts: &'a mut Vec<Host>,
    pub(crate) truth: &'a mut Truth,
    pub(crate) first: Hosts,
}

impl Raft<'_> {
    /// Elects `leader` for the next term with the votes of `others`. Returns false if the election
    /// cannot succeed.
    pub(crate) fn elect(&mut self, leader: usize, others: Hosts, terms_max: u8) -> bool {
        let candidate = &self.hosts[leader];
        let voters = candidate.applied_voters(self.first);
        let requested = others | only(leader);
        let last = candidate.last();
        let term = each(requested).map(|host| self.hosts[host].term).max().unwrap_or(0) + 1;
        let granted =
            each(requested).all(|host| self.hosts[host].up && self.hosts[host].last() <= last);
        if !granted
            || requested & !voters != 0
            || requested.count_ones() < quorum(voters)
            || term > terms_max
        {
            return false;
        }
        for host in each(requested) {
            self.hosts[host].enter(term);
            self.hosts[host].leads = host == leader;
        }
        true
    }

    /// The leader appends an entry to its own log.
    pub(crate) fn append(&mut self, leader: usize, kind: Kind) {
        let host = &mut self.hosts[leader];
        host.log.push(Entry { term: host.term, kind });
        host.record_changes();
        host.acknowledge();
        self.commit(leader);
    }

    /// Whether the leader may append a change: none is pending, and nothing older is uncommitted.
    pub(crate) fn can_change(host: &Host) -> bool {
        host.leads
            && host.log[usize::from(host.commit)..]
                .iter()
                .all(|entry| entry.term == host.term && entry.kind == Kind::Write)
    }

    /// The follower copies and acknowledges the leader's log, and the leader advances its commit
    /// index.
    pub(crate) fn replicate(&mut self, leader: usize, follower: usize) {
        let (term, log, commit) = {
            let host = &self.hosts[leader];
            (host.term, host.log.clone(), host.commit)
        };
        let host = &mut self.hosts[follower];
        host.enter(term);
        host.leads = false;
        host.log = log;
        host.commit = host.commit.max(commit);
        host.record_changes();
        host.acknowledge();
        self.commit(leader);
    }

    /// Commits the entries of the leader's term that a quorum of its applied voters has
    /// acknowledged.
    fn commit(&mut self, leader: usize) {
        loop {
            let host = &self.hosts[leader];
            let voters = host.applied_voters(self.first);
            let term = host.term;
            let held = |index: u8| {
                let holds = |voter: &usize| {
                    let extent = &self.hosts[*voter].extent;
                    extent.term == term && extent.acknowledged >= index
                };
                let count = each(voters).filter(holds).count();
                u32::try_from(count).expect("a few hosts") >= quorum(voters)
            };
            let own_term = |index: &u8| host.log[usize::from(*index) - 1].term == term;
            let next = (host.commit + 1..=length(&host.log))
                .rev()
                .filter(own_term)
                .find(|index| held(*index));
            let Some(index) = next else { return };
            let host = &mut self.hosts[leader];
            host.commit = index;
            host.acknowledge();
            let log = host.log[..usize::from(index)].to_vec();
            self.truth.note(&log);
        }
    }
}

impl Truth {
    fn note(&mut self, log: &[Entry]) {
        let shorter = log.len().min(self.committed.len());
        self.raft_broke |= log[..shorter] != self.committed[..shorter];
        if log.len() > self.committed.len() {
            self.committed = log.to_vec();
            self.note_late();
        }
    }

    /// Checks entries committed after the opening. A leader that was not fenced may still hold
    /// acknowledgements from before the promises. Such entries must be in the image or within the
    /// declared loss, and no new entry may be committed.
    pub(crate) fn note_late(&mut self) {
        let Some(AtOpen { logs, image, loss }) = &self.at_open else { return };
        let kept = image.iter().zip(&self.committed).take_while(|(one, other)| one == other);
        let lost = u64::try_from(self.committed.len() - kept.count()).expect("a short log");
        self.lied |= match loss {
            Loss::None => lost > 0,
            Loss::AtMost { entries, .. } => lost > *entries,
            Loss::Unknown => false,
        };
        self.split |= !logs.iter().any(|log| log.starts_with(&self.committed))
            && !image.starts_with(&self.committed);
    }
}

/// Faults.
impl Host {
    pub(crate) fn lose_disk(&mut self) {
        self.disk = false;
        self.rebuilt = false;
        self.guarded = false;
        self.log.clear();
        self.term = 0;
        self.commit = 0;
        self.up = false;
        self.leads = false;
    }

    /// Rolls the data disk back by one entry. The node stays down.
    pub(crate) fn restore_disk(&mut self) {
        self.log.pop();
        self.term = self.last().0.max(1);
        self.commit = self.commit.min(length(&self.log));
        self.booted = true;
        self.up = false;
        self.leads = false;
    }

    /// Erases the member record. A running node keeps running (R14); a fenced one does not start
    /// without a record (R13).
    pub(crate) fn lose_agent(&mut self) {
        self.record = RecordState::Absent;
        self.fence = Fence::new(CLUSTER, OLD);
        self.recorded.clear();
    }

    /// Rolls the member record back to its initial state.
    pub(crate) fn restore_agent(&mut self, record: RecordState, starts: bool) {
        self.record = record;
        self.reverted = true;
        self.fence = Fence::new(CLUSTER, OLD);
        self.recorded.clear();
        self.booted = true;
        self.up = starts && self.disk && !self.rebuilt;
        self.leads = false;
    }

    /// Reboots the host, which leaves its record unchanged but unproven.
    pub(crate) fn reboot(&mut self) {
        self.record = RecordState::Unproven;
        self.booted = true;
        self.up = false;
        self.leads = false;
    }

    /// Starts the node after a reboot, which proves its record. Returns false if it cannot start.
    pub(crate) fn start_after_reboot(&mut self) -> bool {
        let starts = self.disk && !self.rebuilt && self.fence.hold == Hold::Free;
        if starts {
            (self.record, self.booted, self.up) = (RecordState::Intact, false, true);
        }
        starts
    }

    /// An init script starts stock etcd, which reads no fence. Returns false if it cannot start.
    pub(crate) fn start_by_script(&mut self) -> bool {
        let starts = self.disk && !self.rebuilt && !self.guarded && !self.up;
        self.up |= starts;
        starts
    }

    /// Powers the host off. It is wiped before it boots again.
    pub(crate) fn turn_off(&mut self) {
        self.lose_disk();
        self.lose_agent();
        self.off = true;
    }
}

/// The committed voters, as `etcdctl member list` would show them.
pub(crate) fn newest(truth: &Truth, first: Hosts) -> Recorded {
    let mut newest = Recorded { index: 0, term: 0, voters: first };
    for (at, entry) in truth.committed.iter().enumerate() {
        if let Kind::Voters(voters) = entry.kind {
            newest = Recorded { index: length(&truth.committed[..=at]), term: entry.term, voters };
        }
    }
    newest
}
