//! The part of the control state that concerns members: agents (who they are, who leads, what they are to do, whether they
//! are paused) and the members of etcd that come and go.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use spec::{Joined, Lineage};

use crate::{
    entry::{ENTRY_VERSION_LEAST, Entry, Envelope, Task},
    state::{BootstrapPhase, ControlState, NodeRecord, Rejected},
};

/// The agents of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// The agents by control member id.
    pub agents: BTreeMap<u64, AgentRecord>,
    /// Those of them that have a vote.
    pub voters: Vec<u64>,
    /// Who leads, by the newest election committed.
    #[serde(rename = "reign")]
    pub leader: Option<LeaderRecord>,
    /// Numbers of the groups that were given up before this one, since version 7: an agent of one of them that comes back begins
    /// anew.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former: BTreeSet<u64>,
}

/// An agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentRecord {
    /// Its host in the spec; empty for an embedded agent.
    pub host: String,
    /// Where other agents reach it: `HOST:PORT`.
    pub address: String,
    /// Its build; empty until it said so.
    pub build: String,
    /// Highest version of entries that it understands; 0 until it said so.
    pub entry_version: u32,
}

/// The agent that leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The agent's control member id.
    pub member: u64,
    /// The raft term in which it leads.
    pub term: u64,
}

/// An order that no outcome is known of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderRecord {
    /// Its number.
    pub id: u64,
    /// Host of the agent that carries it out; empty for an embedded one.
    pub host: String,
    /// What.
    pub task: Task,
}

/// How an order ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderEnd {
    /// Its number.
    pub id: u64,
    /// Whether it had its effect.
    pub done: bool,
    /// What came of it.
    pub text: String,
}

impl GroupRecord {
    /// The agent of a host, with its control member id.
    #[must_use]
    pub fn of_host(&self, host: &str) -> Option<(u64, &AgentRecord)> {
        let mut agents = self.agents.iter();
        agents.find(|(_, agent)| agent.host == host).map(|(member, agent)| (*member, agent))
    }

    /// Whether all agents understand entries of this version, as far as they have said.
    #[must_use]
    pub fn understands(&self, version: u32) -> bool {
        self.lacking(version).is_empty()
    }

    /// The agents that do not understand entries of this version: host and build. One that has not said yet what it
    /// understands has [`ENTRY_VERSION_LEAST`].
    #[must_use]
    pub fn lacking(&self, version: u32) -> Vec<String> {
        let lacks = |agent: &&AgentRecord| agent.entry_version.max(ENTRY_VERSION_LEAST) < version;
        let name = |agent: &AgentRecord| match agent.build.as_str() {
            "" => format!("{} (build unknown)", agent.host),
            build => format!("{} ({build})", agent.host),
        };
        self.agents.values().filter(lacks).map(name).collect()
    }

    /// Whether all agents have said what they are.
    #[must_use]
    pub(crate) fn is_told(&self) -> bool {
        self.agents.values().all(|agent| agent.entry_version > 0)
    }
}

impl ControlState {
    /// An agent that was deposed may still have proposals on their way: they have no effect.
    pub(crate) fn check_term(&self, envelope: &Envelope) -> Result<(), Rejected> {
        let actual = self.group.leader.map_or(0, |leader| leader.term);
        match envelope.leader_term {
            Some(term) if term != actual => Err(Rejected::Deposed { term, actual }),
            _ => Ok(()),
        }
    }

    pub(crate) fn apply_group_entry(&mut self, entry: &Entry) -> Result<(), Rejected> {
        match entry {
            Entry::LeaderElected { member, term } => {
                let actual = self.group.leader.map_or(0, |leader| leader.term);
                if *term <= actual {
                    return Err(Rejected::Deposed { term: *term, actual });
                }
                self.group.leader = Some(LeaderRecord { member: *member, term: *term });
                // Their agents look here before they act, and report what they have in hand.
                self.orders.clear();
            }
            Entry::Agent { member, host, address, build, entry_version } => {
                let record = AgentRecord {
                    host: host.clone(),
                    address: address.clone(),
                    build: build.clone(),
                    entry_version: *entry_version,
                };
                self.group.agents.insert(*member, record);
                self.lost.retain(|_, lost| lost != host);
            }
            Entry::GroupGivenUp { group, .. } => {
                self.group.former.insert(*group);
            }
            Entry::EpochUsed { epoch } => self.recovery_epoch = self.recovery_epoch.max(*epoch),
            Entry::Order { node, host, task } => self.order(node, host, task),
            Entry::OrderDone { node, id, done, text, untouched } => {
                let end = OrderEnd { id: *id, done: *done, text: text.clone() };
                self.order_done(node, end, *untouched);
            }
            _ => {}
        }
        Ok(())
    }

    /// Of a void order nothing is told.
    fn order_done(&mut self, node: &str, end: OrderEnd, untouched: bool) {
        let Some(order) = self.orders.get(node).filter(|order| order.id == end.id) else { return };
        let place = match &order.task {
            Task::Move { relocation, .. } if end.done => Some(relocation.to.clone()),
            Task::Move { relocation, .. } if untouched => Some(relocation.from.clone()),
            _ => None,
        };
        self.orders.remove(node);
        let record = self.node_mut(node);
        record.order = Some(end);
        if let Some(place) = place {
            record.set_place(&place);
        }
    }

    fn order(&mut self, node: &str, host: &str, task: &Task) {
        self.order_number += 1;
        let record =
            OrderRecord { id: self.order_number, host: host.to_owned(), task: task.clone() };
        self.orders.insert(node.to_owned(), record);
        let record = self.node_mut(node);
        match task {
            Task::Start { data_dir, wal_dir, .. } => {
                record.wanted = Some(true);
                record.data_dir = Some(data_dir.clone());
                record.wal_dir.clone_from(wal_dir);
                record.moving = None;
                record.host = Some(host.to_owned()).filter(|host| !host.is_empty());
            }
            Task::Stop { for_good: true } | Task::Archive { .. } => record.wanted = Some(false),
            Task::Move { relocation, label } => {
                record.moving = Some((relocation.clone(), label.clone()));
            }
            Task::Stop { for_good: false }
            | Task::StartUnchecked
            | Task::MoveLeader { .. }
            | Task::Fence { .. }
            | Task::Accept { .. }
            | Task::Image { .. }
            | Task::Stage { .. }
            | Task::Install { .. }
            | Task::Hook(_) => {}
        }
    }

    /// A change of the group itself was applied: `voters` and `members` are what it is now.
    pub(crate) fn group_changed(&mut self, voters: &[u64], members: &[u64]) {
        self.group.voters = voters.to_vec();
        self.group.agents.retain(|member, _| members.contains(member));
    }
}

impl ControlState {
    /// Nodes that the operator stopped.
    #[must_use]
    pub fn stopped(&self) -> BTreeSet<String> {
        let stopped = self.nodes.iter().filter(|(_, node)| node.wanted == Some(false));
        stopped.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn formed_mut(&mut self) -> Result<&mut Lineage, Rejected> {
        let record = self.lineage.as_mut().filter(|record| record.phase == BootstrapPhase::Formed);
        record.map(|record| &mut record.lineage).ok_or(Rejected::NotFormed)
    }

    pub(crate) fn join(&mut self, entry: &Entry) -> Result<(), Rejected> {
        let Entry::Joined { node, member, incarnation, initial_cluster } = entry else {
            return Ok(());
        };
        let joined = Joined {
            member: member.get(),
            votes: false,
            incarnation: *incarnation,
            initial_cluster: initial_cluster.clone(),
        };
        self.formed_mut()?.joined.insert(node.clone(), joined);
        self.node_mut(node).member = None;
        Ok(())
    }

    /// What is known of the member goes; that the shim's past ends were read does not.
    pub(crate) fn leave(&mut self, node: &str) -> Result<(), Rejected> {
        let lineage = self.formed_mut()?;
        lineage.joined.remove(node);
        lineage.left.insert(node.to_owned());
        let record = self.node_mut(node);
        *record = NodeRecord { ended_run: record.ended_run, ..NodeRecord::default() };
        Ok(())
    }
}

/// Since when nothing is changed, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Wall time, in milliseconds since 1970.
    pub since_ms: u64,
    /// The operator's words; may be empty.
    pub reason: String,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = UNIX_EPOCH + Duration::from_millis(self.since_ms);
        write!(f, "paused since {}", humantime::format_rfc3339_seconds(since))?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, " ({})", self.reason) }
    }
}

impl ControlState {
    pub(crate) fn pause_or_resume(&mut self, envelope: &Envelope) {
        let Entry::Paused { reason } = &envelope.entry else {
            self.paused = None;
            self.log(envelope, "", "resumed".to_owned());
            return;
        };
        // Another reason for a pause does not begin it anew.
        let since_ms = self.paused.as_ref().map_or(envelope.at_ms, |pause| pause.since_ms);
        let pause = Pause { since_ms, reason: reason.clone() };
        self.log(envelope, "", pause.to_string());
        self.paused = Some(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::ENTRY_VERSION;

    fn at(at_ms: u64, entry: Entry) -> Envelope {
        Envelope {
            version: ENTRY_VERSION,
            proposal: at_ms,
            process_nonce: 1,
            leader_term: None,
            at_ms,
            entry,
        }
    }

    #[test]
    fn a_pause_is_kept_with_its_reason_and_time_until_it_is_resumed() {
        let mut state = ControlState::default();
        state.apply(&at(1_000, Entry::Paused { reason: String::new() })).unwrap();
        assert_eq!(state.paused.as_ref().unwrap().to_string(), "paused since 1970-01-01T00:00:01Z");
        state.apply(&at(5_000, Entry::Paused { reason: "moving racks".into() })).unwrap();
        let pause = state.paused.clone().unwrap();
        assert_eq!(pause.to_string(), "paused since 1970-01-01T00:00:01Z (moving racks)");
        let kept: ControlState =
            serde_json::from_str(&serde_json::to_string(&state).unwrap()).unwrap();
        assert_eq!(kept.paused, Some(pause), "a snapshot holds it");
        state.apply(&at(6_000, Entry::Resumed)).unwrap();
        assert_eq!(state.paused, None);
        let told: Vec<&str> = state.events.iter().map(|event| event.what.as_str()).collect();
        assert_eq!(told, ["paused", "paused", "resumed"]);
    }
}
