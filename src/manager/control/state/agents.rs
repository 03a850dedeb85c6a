//! Membership in the control state: the agents, their leader and their tasks, etcd members that
//! join and leave, and the pause flag.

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
    /// The member IDs of the voting agents.
    pub voters: Vec<u64>,
    /// The leader, according to the last committed election.
    #[serde(rename = "reign")]
    pub leader: Option<LeaderRecord>,
    /// The IDs of abandoned predecessors of this group. An agent that returns from one of them
    /// restarts as a new member.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former: BTreeSet<u64>,
}

/// An agent of the control group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentRecord {
    /// The agent's host in the spec; empty for an embedded agent.
    pub host: String,
    /// The agent's address, as `HOST:PORT`.
    pub address: String,
    /// Empty until the agent has announced itself.
    pub build: String,
    /// The highest entry version that the agent understands; 0 until it has announced itself.
    pub entry_version: u32,
}

/// The leader agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The agent's control member id.
    pub member: u64,
    /// The leader's raft term.
    pub term: u64,
}

/// An assigned task that has no recorded result yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    /// The task's sequence number.
    pub id: u64,
    /// The host whose agent executes the task; empty for an embedded agent.
    pub host: String,
    pub task: Task,
}

/// A [`Task::Convert`] that was assigned, whatever its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// The task's sequence number.
    #[serde(rename = "order")]
    pub task_number: u64,
    /// The spec revision at that time. Hashes are compared before that revision counts as reached.
    pub revision: u64,
    /// Whether no start has been assigned since. The last binary may not fit the data meanwhile.
    pub awaits_start: bool,
}

/// The result of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEnd {
    /// The task's sequence number.
    pub id: u64,
    /// Whether the task succeeded.
    pub done: bool,
    /// A description of the result.
    pub text: String,
}

impl GroupRecord {
    /// Returns the control member ID and record of the agent on `host`.
    #[must_use]
    pub fn of_host(&self, host: &str) -> Option<(u64, &AgentRecord)> {
        let mut agents = self.agents.iter();
        agents.find(|(_, agent)| agent.host == host).map(|(member, agent)| (*member, agent))
    }

    /// Whether every agent is known to understand entry `version`.
    #[must_use]
    pub fn understands(&self, version: u32) -> bool {
        self.lacking(version).is_empty()
    }

    /// Lists the host and build of each agent that does not understand entry `version`. Every
    /// agent counts as understanding [`ENTRY_VERSION_LEAST`], because an older one gets no entries.
    #[must_use]
    pub fn lacking(&self, version: u32) -> Vec<String> {
        let lacks = |agent: &&AgentRecord| agent.entry_version.max(ENTRY_VERSION_LEAST) < version;
        let name = |agent: &AgentRecord| match agent.build.as_str() {
            "" => format!("{} (build unknown)", agent.host),
            build => format!("{} ({build})", agent.host),
        };
        self.agents.values().filter(lacks).map(name).collect()
    }

    /// Whether this member has yet to announce [`ENTRY_VERSION_LEAST`]. After an upgrade its record is
    /// outdated, so only the agent itself can tell.
    #[must_use]
    pub fn may_be_too_old(&self, member: u64) -> bool {
        self.agents.get(&member).is_none_or(|agent| agent.entry_version < ENTRY_VERSION_LEAST)
    }

    /// Whether every agent has announced its entry version.
    #[must_use]
    pub(crate) fn is_reported(&self) -> bool {
        self.agents.values().all(|agent| agent.entry_version > 0)
    }
}

impl ControlState {
    /// Rejects a decision of a former leader, whose proposals may still be in flight.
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
                // Cancel pending tasks. Agents check here before they act, and report tasks that
                // are already running.
                self.tasks.clear();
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
            Entry::GroupAbandoned { group, .. } => {
                self.group.former.insert(*group);
            }
            Entry::EpochUsed { epoch } => self.recovery_epoch = self.recovery_epoch.max(*epoch),
            Entry::Task { node, host, task } => self.add_task(node, host, task),
            Entry::TaskDone { node, id, done, text, untouched } => {
                let end = TaskEnd { id: *id, done: *done, text: text.clone() };
                self.task_done(node, end, *untouched);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records a task's result. The result of a canceled task is ignored.
    fn task_done(&mut self, node: &str, end: TaskEnd, untouched: bool) {
        let Some(pending) = self.tasks.get(node).filter(|pending| pending.id == end.id) else {
            return;
        };
        let path = match &pending.task {
            Task::Move { relocation, .. } if end.done => Some(relocation.to.clone()),
            Task::Move { relocation, .. } if untouched => Some(relocation.from.clone()),
            _ => None,
        };
        if end.done
            && matches!(pending.task, Task::Stop { .. } | Task::Fence { .. } | Task::Archive { .. })
        {
            self.accounts.open_watches.remove(node);
        }
        self.tasks.remove(node);
        let record = self.node_mut(node);
        record.last_task = Some(end);
        if let Some(path) = path {
            record.set_paths(&path);
        }
    }

    fn add_task(&mut self, node: &str, host: &str, task: &Task) {
        self.task_number += 1;
        let record = TaskRecord { id: self.task_number, host: host.to_owned(), task: task.clone() };
        self.tasks.insert(node.to_owned(), record);
        let (task_number, revision) = (self.task_number, self.spec_revision());
        let record = self.node_mut(node);
        match task {
            Task::Convert { .. } => {
                record.conversion = Some(Conversion { task_number, revision, awaits_start: true });
            }
            Task::Start { data_dir, wal_dir, .. } => {
                if let Some(conversion) = &mut record.conversion {
                    conversion.awaits_start = false;
                }
                record.desired = Some(true);
                record.data_dir = Some(data_dir.clone());
                record.wal_dir.clone_from(wal_dir);
                record.moving = None;
                record.host = Some(host.to_owned()).filter(|host| !host.is_empty());
                self.note_drained_start(node, host);
            }
            Task::Stop { for_good: true } | Task::Archive { .. } => record.desired = Some(false),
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

    /// Updates the group after a raft membership change. `members` includes learners.
    pub(crate) fn group_changed(&mut self, voters: &[u64], members: &[u64]) {
        self.group.voters = voters.to_vec();
        self.group.agents.retain(|member, _| members.contains(member));
    }
}

impl ControlState {
    /// Nodes that the operator stopped or drained.
    #[must_use]
    pub fn stopped(&self) -> BTreeSet<String> {
        let stopped = self.nodes.iter().filter(|(_, node)| node.desired == Some(false));
        stopped.map(|(name, _)| name.clone()).chain(self.drained()).collect()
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

    /// Resets the node's record, but keeps `ended_run` so that old exits are not reported again.
    pub(crate) fn leave(&mut self, node: &str) -> Result<(), Rejected> {
        let lineage = self.formed_mut()?;
        lineage.joined.remove(node);
        lineage.left.insert(node.to_owned());
        self.retain_drained(|other| other != node);
        let record = self.node_mut(node);
        *record = NodeRecord { ended_run: record.ended_run, ..NodeRecord::default() };
        Ok(())
    }
}

/// The start time and reason of a pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Wall time, in milliseconds since 1970.
    pub since_ms: u64,
    /// The operator's reason; may be empty.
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
        // Pausing again changes the reason but keeps the start time.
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
            requester: None,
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
        let reported: Vec<&str> = state.events.iter().map(|event| event.what.as_str()).collect();
        assert_eq!(reported, ["paused", "paused", "resumed"]);
    }
}
