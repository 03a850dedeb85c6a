//! Replaces the agents' Raft group with one ordered log. Each agent learns of entries and
//! elections after its own delay, so it can act on stale state or wrongly believe that it leads.

use std::sync::Arc;

use bytes::Bytes;
use control::{AgentRecord, ControlState, ENTRY_VERSION, Entry, external::Committed};
use rand::RngExt as _;
use tokio::{sync::watch, time::Instant};

use super::World;
use crate::node::{Link, Node};

/// Several times the length of the longest ordinary run.
const ENTRIES_MAX: usize = 2000;

pub(crate) struct ControlLog {
    initial: Arc<ControlState>,
    entries: Vec<Committed>,
    pub(crate) leader: Option<usize>,
    term: u64,
    election: Option<Instant>,
    /// The probability that a commit is followed by a change of leader.
    pub(crate) churn_percent: u32,
    /// Signals that there may be something to deliver.
    pub(crate) changed: watch::Sender<()>,
}

impl ControlLog {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut state = ControlState::default();
        for (member, Node { host, .. }) in (1..).zip(nodes) {
            let record = AgentRecord {
                host: host.clone(),
                address: format!("{host}:2378"),
                build: control::build_name().to_owned(),
                entry_version: ENTRY_VERSION,
            };
            state.group.agents.insert(member, record);
            state.group.voters.push(member);
        }
        Self {
            initial: Arc::new(state),
            entries: Vec::new(),
            leader: None,
            term: 0,
            election: None,
            churn_percent: 0,
            changed: watch::Sender::new(()),
        }
    }

    pub(crate) fn state_at(&self, index: usize) -> &Arc<ControlState> {
        self.entries[..index].last().map_or(&self.initial, |entry| &entry.state)
    }

    pub(crate) fn state(&self) -> &Arc<ControlState> {
        self.state_at(self.entries.len())
    }
}

impl World {
    /// The connected agents, or none if they are a minority.
    fn agent_quorum(&self) -> Vec<usize> {
        let connected: Vec<usize> = self
            .agents
            .keys()
            .copied()
            .filter(|it| self.nodes[*it].link == Link::Connected)
            .collect();
        if connected.len() > self.nodes.len() / 2 { connected } else { Vec::new() }
    }

    pub(super) fn step_election(&mut self) {
        if self.log.leader.is_some_and(|leader| self.agent_quorum().contains(&leader)) {
            return;
        }
        self.log.leader = None;
        match self.log.election {
            None => self.log.election = Some(Instant::now() + self.duration(1500..3000)),
            Some(due) if due <= Instant::now() => self.elect(),
            Some(_) => {}
        }
    }

    pub(crate) fn elect(&mut self) {
        let mut candidates = self.agent_quorum();
        candidates.retain(|it| Some(*it) != self.log.leader);
        self.log.leader = (!candidates.is_empty())
            .then(|| candidates[self.rng.random_range(0..candidates.len())]);
        self.log.term += 1;
        self.log.election = None;
        self.log.changed.send_replace(());
    }

    /// The history of a life leaves out the steps of a change, and the details of an entry.
    fn note_entry(&mut self, from: usize, entry: &Entry) {
        let (agent, text) = (from + 1, format!("{entry:?}"));
        let is_step = ["Intent", "Outcome", "Task", "Member", "Node", "Lineage"]
            .iter()
            .any(|it| text.starts_with(it));
        match entry {
            _ if self.storage.is_none() => self.note(format_args!("agent {agent} commits {text}")),
            _ if is_step => {}
            Entry::Event { text, .. } => self.note(format_args!("agent {agent} reports: {text}")),
            // The size of an encrypted backup is random.
            _ => self.note(format_args!(
                "agent {agent} commits {:.150}",
                text.split(", bytes: ").next().unwrap_or_default()
            )),
        }
    }

    /// Commits a proposal, or drops it if it cannot reach a leader.
    pub(crate) fn propose(&mut self, from: usize, proposal: Bytes) {
        if !self.log.leader.is_some_and(|leader| self.can_reach(from, leader)) {
            return;
        }
        let committed = Committed::new(self.log.state(), proposal);
        if let Some(entry) = committed.accepted() {
            self.note_entry(from, entry);
            self.check_entry(entry);
            if let (Some(storage), Entry::Event { text, .. }) = (&self.storage, entry)
                && text.contains("disk space")
            {
                storage.referee.note_event(from, text);
            }
        }
        self.log.entries.push(committed);
        assert!(
            self.log.entries.len() < ENTRIES_MAX,
            "the agents keep committing without progress"
        );
        self.log.changed.send_replace(());
        if self.rng.random_ratio(self.log.churn_percent, 100) {
            self.elect();
        }
    }

    /// Brings an agent up to date, if it can reach the leader.
    pub(crate) fn deliver(&mut self, index: usize) {
        let leader = self.log.leader.filter(|leader| self.can_reach(index, *leader));
        let replica = &self.agents[&index].replica;
        replica.set_leader(leader.map(|it| it as u64 + 1), self.log.term);
        if leader.is_some() {
            let applied = std::mem::replace(&mut self.nodes[index].applied, self.log.entries.len());
            for entry in &self.log.entries[applied..] {
                replica.apply(entry);
            }
        }
    }
}
