//! What is known when a plan is made. Each fact is `Known` or `Unknown` with the reason; unknown is neither an error nor
//! a default.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use base::{ClusterId, Index, MemberId, Revision, Term};
use serde::{Deserialize, Serialize};
use spec::{DataPlace, Launch, Lineage, Relocation};

/// Something that was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fact<T> {
    /// It is so.
    Known(T),
    /// It could not be found out, and why.
    Unknown(String),
}

impl<T> Fact<T> {
    /// The value, if it is known.
    pub const fn known(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}

/// All facts of one look at the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// The agent that would carry out the plan.
    pub agent: Fact<AgentState>,
    /// Path of the running `etcd-manager`: the in-tree node lies beside it.
    pub manager: PathBuf,
    /// The nodes of the spec and any other that this agent has a record of, in any order.
    pub nodes: Vec<NodeObservation>,
    /// The members by a linearizable member list of a live quorum.
    pub members: Fact<Vec<Member>>,
    /// Why the agent that would carry out the plan could not change the members.
    pub missing_rights: Option<Fact<String>>,
}

impl Observation {
    /// The leader, by the newest word of any member.
    #[must_use]
    pub(crate) fn leader(&self) -> Option<MemberId> {
        let statuses = self.nodes.iter().filter_map(|node| node.status.known());
        statuses.filter(|status| status.leader.is_some()).max_by_key(|status| status.term)?.leader
    }

    /// What is known about a node.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeObservation> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

/// Whether an agent answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentState {
    /// It answers.
    Running,
    /// None runs for this state dir.
    Absent,
}

/// All facts about one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeObservation {
    /// The node.
    pub name: String,
    /// Its process, by its shim's record.
    pub process: Fact<Process>,
    /// Its data directory. While the process runs, what was found when it was last read.
    pub data_dir: Fact<DataDir>,
    /// The place where the spec wants its data, if that is another than the one that `data_dir` is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Fact<MoveTarget>>,
    /// What its disk allows; absent if its agent is of a build that does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
    /// Why it could not listen where the spec wants it; also absent if its agent is of a build that does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_listen: Option<String>,
    /// Why it could not be started with the certificates that the spec names for it; the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_certificates: Option<String>,
    /// Why the cluster would not let the manager change its members, while authentication is on; unknown until a new user was
    /// tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_rights: Option<Fact<String>>,
    /// Why the password of the manager's user cannot be had on its host, also while nobody asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_password: Option<String>,
    /// Whether authentication is on, or was when that last showed. Agents of earlier builds do not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_auth: bool,
    /// By a linearizable read through this node. A node whose process does not run is `Known(Unhealthy)`.
    pub health: Fact<Health>,
    /// By the node's own answer to Maintenance.Status.
    pub status: Fact<MemberStatus>,
    /// The version that it last said it is, also while it does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_version: Option<String>,
    /// Version of the program that the spec wants, by its own word; not asked while it runs already.
    #[serde(default = "program_not_asked")]
    pub program: Fact<String>,
    /// Whether that program is our own node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_program_ours: bool,
}

impl NodeObservation {
    /// Why it could not be started as the spec wants it, apart from its dirs.
    #[must_use]
    pub(crate) fn cannot_start(&self) -> Option<&String> {
        self.cannot_listen.as_ref().or(self.bad_certificates.as_ref())
    }

    /// Whether it is known to be healthy.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.health == Fact::Known(Health::Healthy)
    }
}

/// Nobody has asked a program for its version.
pub fn program_not_asked() -> Fact<String> {
    Fact::Unknown("it was not asked".to_owned())
}

/// The process of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Process {
    /// None runs: never started, ended on request, or ended and not to be restarted by itself.
    Stopped {
        /// How the last one ended, in words; absent if there was none.
        ended: Option<String>,
    },
    /// It runs and has not been ready since it was started, still within its ready timeout.
    Starting(RunningProcess),
    /// It runs and was ready at least once, or its ready timeout is over.
    Running(RunningProcess),
    /// It ended and its supervisor starts it again by itself after a pause.
    BackingOff {
        /// What it was started with.
        launch: Launch,
        /// How it ended.
        ended: String,
    },
    /// It ended too often; its supervisor gave up.
    CrashLoop {
        /// What it was started with.
        launch: Launch,
        /// How it ended and why, as far as is known.
        ended: String,
    },
    /// It left because it was removed from the cluster. It is never started again as that member.
    Removed,
    /// Its data directory or a port of it is held by a process that is not ours.
    Foreign {
        /// The owner, in words: pid and program.
        owner: String,
    },
}

impl Process {
    /// Whether something runs there.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        matches!(self, Self::Starting(_) | Self::Running(_) | Self::Foreign { .. })
    }
}

/// A process of ours that is alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningProcess {
    /// Its process id.
    pub pid: u32,
    /// What it was started with.
    pub launch: Launch,
    /// Whether another file lies at its binary's path since it was started.
    pub is_binary_replaced: bool,
    /// Whether its bundles of authorities hold something else since it was started, and it reads them only at its start.
    #[serde(default)]
    pub is_trust_replaced: bool,
}

impl RunningProcess {
    /// Where its data is.
    #[must_use]
    pub(crate) fn place(&self) -> Option<DataPlace> {
        let dir = |name: &str| self.launch.environment.get(name).map(Into::into);
        Some(DataPlace { data_dir: dir("ETCD_DATA_DIR")?, wal_dir: dir("ETCD_WAL_DIR") })
    }
}

/// A data directory as found. One that cannot be read is `Fact::Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "holds", rename_all = "kebab-case")]
pub enum DataDir {
    /// It does not exist or holds nothing.
    Empty,
    /// It holds a member.
    Formed {
        /// The cluster, by the metadata of its log.
        #[serde(with = "number")]
        cluster: ClusterId,
        /// The member.
        #[serde(with = "number")]
        member: MemberId,
    },
    /// It holds something else than a member (files that are not etcd's).
    Foreign,
    /// It holds a member whose log cannot be read or fails its checks.
    Damaged,
    /// It holds nothing, and its host's record knows of a log (R17).
    Emptied,
    /// It holds the member's own log, older than what its host's record says it acknowledged (R17).
    Stale,
    /// A recovery was promised that is neither opened nor given up: it is not run (R3).
    Fenced,
}

/// What the disk of a node's data allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Storage {
    /// Why its data cannot be put away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hindrance: Option<String>,
    /// Where a file system is mounted in it, which would go along.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mounted_inside: Option<PathBuf>,
    /// Why no member could begin there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<String>,
    /// Bytes free there; absent if that cannot be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
}

/// A place that data is to go to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveTarget {
    /// Nothing is there, and there is room.
    Free,
    /// It cannot go there, and why.
    Taken(String),
}

/// The answer to a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// It answered, is caught up, and has no alarm that stops it serving.
    Healthy,
    /// It did not answer, or answered with an error, or lags; in words.
    Unhealthy(String),
}

/// What a member does in raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Leads.
    Leader,
    /// A voter that does not lead.
    Follower,
    /// Has no vote.
    Learner,
}

/// A member's own account of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its id.
    #[serde(with = "number")]
    pub member: MemberId,
    /// Its cluster.
    #[serde(with = "number")]
    pub cluster: ClusterId,
    /// Its role.
    pub role: Role,
    /// The leader it knows.
    #[serde(default, with = "number_or_none")]
    pub leader: Option<MemberId>,
    /// Its raft term.
    pub term: Term,
    /// Its last raft index.
    pub index: Index,
    /// Its applied index.
    pub applied: Index,
    /// Revision of its store.
    pub revision: Revision,
    /// Size of its backend, in bytes.
    pub db_bytes: u64,
    /// Its version.
    pub version: String,
}

/// One entry of the member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    #[serde(with = "number")]
    pub id: MemberId,
    /// Its name; empty if it was added and never started.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its client URLs; empty until it has published itself, that is until it was started once.
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub learner: bool,
}

/// What the control group's log says about the past.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The lineage: `Known(None)` only if the records are readable and say that no cluster was ever prepared (R13).
    pub lineage: Fact<Option<Lineage>>,
    /// What is recorded of each node.
    pub nodes: BTreeMap<String, PastNode>,
    /// Nodes that the operator stopped; `apply` and `start` clear them first.
    pub stopped: BTreeSet<String>,
    /// Nodes on hosts that were confirmed to be off for good, and those hosts: nothing waits for them.
    pub lost: BTreeMap<String, String>,
    /// Nodes whose member was outvoted in a comparison of hashes. The next apply replaces them (R5).
    pub divergent: BTreeSet<String>,
    /// Whether a step was done for this very spec: it was judged as a whole before, and is not refused half-way.
    pub is_begun: bool,
}

/// What is recorded of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastNode {
    /// The member that its data directory was seen to hold, recorded when first seen. `Some` and an empty directory is a
    /// lost disk.
    pub formed: Option<(ClusterId, MemberId)>,
    /// The host it was last started on; none where all are on this machine.
    pub host: Option<String>,
    /// The data directory it was last started with.
    pub data_dir: PathBuf,
    /// The WAL directory it was last started with.
    pub wal_dir: Option<PathBuf>,
    /// That its data is being moved, and was not found to be there yet.
    pub moving: Option<Relocation>,
}

impl PastNode {
    /// Where its data was last.
    #[must_use]
    pub(crate) fn place(&self) -> DataPlace {
        DataPlace { data_dir: self.data_dir.clone(), wal_dir: self.wal_dir.clone() }
    }
}

/// Ids as agents tell them to each other: plain numbers, where people and the control log have hexadecimal text.
mod number {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<T: Copy + Into<u64>, S: Serializer>(
        id: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_u64((*id).into())
    }

    pub(crate) fn deserialize<'de, T: From<u64>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        u64::deserialize(from).map(T::from)
    }
}

mod number_or_none {
    use base::MemberId;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        id: &Option<MemberId>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        id.map(MemberId::get).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<MemberId>, D::Error> {
        Ok(Option::<u64>::deserialize(from)?.map(MemberId::from))
    }
}
